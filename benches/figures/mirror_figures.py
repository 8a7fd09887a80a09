#!/usr/bin/env python3
"""Measures `prkdb mirror run` beside MirrorMaker 2. Both copy one topic of Apache Kafka into a new node. Needs a JDK with Maven.

usage: mirror_figures.py PRKDB-BINARY [RECORDS [ROUNDS]]     default: 10000000 3

Kafka's producer writes records of 100 bytes into 6 partitions, in batches of its default size. The time of a side runs from the
first record at the target to the last, so it omits the start of the process. Its CPU time covers the same period. A second
topic has 1,000 partitions, and shows the mirror's peak memory.
"""

import json
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from comparison import programs, servers
from comparison.programs import CACHE, JARS, PROJECT, Failure
from lib.nodes import cpu_seconds, memory_mib

PARTITIONS, MANY_PARTITIONS, RECORD_BYTES = 6, 1000, 100
POMS = {
    JARS: programs.CLIENTS / "pom.xml",
    CACHE / "tools": PROJECT / "tests/kafka/clients/pom.xml",
    CACHE / "mirror-maker": PROJECT / "tests/kafka/clients/mirror-pom.xml",
}
POLL_SECONDS = 0.05


@dataclass(frozen=True)
class Copy:
    """The cost of one copy. The CPU times are scaled to all records."""

    records_per_second: float
    cpu_seconds: float
    node_cpu_seconds: float
    peak_mib: float


def tool(name: str, broker: str, line: str) -> str:
    """Runs one of Kafka's tools, and returns its output."""
    java = ["java", "-cp", CACHE / "tools/*", f"org.apache.kafka.tools.{name}"]
    return programs.run(*java, "--bootstrap-server", broker, *line.split())


def fill(broker: str, topic: str, partitions: int, records: int) -> int:
    """Creates and fills a topic that Kafka does not sync. Returns its records, because the producer ignores failures."""
    tool("TopicCommand", broker, f"--create --topic {topic} --partitions {partitions} --config flush.messages={2**62}")
    tool("ProducerPerformance", broker, f"--topic {topic} --num-records {records} --record-size {RECORD_BYTES} --throughput -1")
    ends = tool("GetOffsetShell", broker, f"--topic {topic}").splitlines()
    return sum(int(line.rpartition(":")[2]) for line in ends if line.startswith(f"{topic}:"))


def mirror_maker(home: Path, broker: str, listener: str, topic: str) -> list[str]:
    """Returns the command of MirrorMaker with the settings of the guide, and with a task for each partition."""
    guide = (PROJECT / "docs/guide/move-from-kafka.md").read_text()
    settings = guide.partition("```properties\n")[2].partition("```")[0].replace("prkdb->kafka", "kafka->prkdb")
    settings = settings.replace("kafka1:9092", broker).replace("node1:9092", listener)
    # An offset.lag.max of 0 writes a record about each copied one, so MirrorMaker gets its faster default.
    more = f"topics={topic}\ntasks.max={PARTITIONS}\noffset.lag.max=100\nplugin.discovery=service_load\n"
    (home / "mm2.properties").write_text(settings + more)
    # With its default heap of 1 GiB, MirrorMaker runs out of memory during this copy.
    java = ["java", "-Xmx6g", *servers.JVM_OPTIONS.split(), "-cp", f"{CACHE}/mirror-maker/*"]
    return [*java, "org.apache.kafka.connect.mirror.MirrorMaker", "mm2.properties", "--clusters", "prkdb"]


def copy(binary: Path, side: str, broker: str, topic: str, records: int) -> Copy:
    """Copies a topic into a new node."""
    with servers.prkdb(binary, 1, 1, ()) as (cluster, node):
        own = [cluster.binary, "mirror", "run", topic, "--source-kafka", broker]
        command = own if side == "prkdb" else mirror_maker(cluster.home, broker, node.addresses[0], topic)
        process = cluster.spawn(*command, stdout=subprocess.DEVNULL)
        samples: list[tuple[float, ...]] = []
        deadline = time.monotonic() + programs.LOAD_SECONDS_MAX
        while not samples or samples[-1][0] < records:
            if process.poll() is not None or time.monotonic() > deadline:
                raise Failure(f"{side} has not copied {topic}")
            time.sleep(POLL_SECONDS)
            described = cluster.attempt(f"collection describe {topic} -o json")
            partitions = json.loads(described.stdout)["partitions"] if described.returncode == 0 else []
            copied = sum(partition["log_end"] for partition in partitions)
            samples = samples if copied else []
            samples.append((copied, time.monotonic(), cpu_seconds(process.pid), node.cpu_seconds()))
        count, seconds, cpu, node_cpu = (last - first for first, last in zip(samples[0], samples[-1], strict=True))
        if not count:
            raise Failure(f"{side} has copied {topic} too quickly for a measurement: use more records")
        return Copy(count / seconds, cpu * records / count, node_cpu * records / count, memory_mib(process.pid, "VmHWM"))


def cell(values: list[float]) -> str:
    """Returns the median and the range."""
    digits = 0 if min(values) >= 100 else 2
    return f"{statistics.median(values):,.{digits}f} ({min(values):,.{digits}f}-{max(values):,.{digits}f})"


def main(binary: str, records: str = "10000000", rounds: str = "3") -> None:
    """Prints the table."""
    for folder, pom in POMS.items():
        fetch = ["mvn", "-q", "-B", "-f", pom, "dependency:copy-dependencies", "-DincludeScope=runtime"]
        programs.fetch_once(folder, pom.read_text(), *fetch, f"-DoutputDirectory={folder}")
    (PROJECT / "target/figures").mkdir(parents=True, exist_ok=True)
    tempfile.tempdir = str(PROJECT / "target/figures")
    copies: dict[str, list[Copy]] = {"prkdb": [], "MirrorMaker": []}
    with servers.kafka(1) as kafka:
        broker = kafka.addresses[0]
        stored = fill(broker, "orders", PARTITIONS, int(records))
        for number in range(int(rounds)):
            for side in sorted(copies, reverse=number % 2 == 0):
                copies[side].append(copy(Path(binary), side, broker, "orders", stored))
                programs.say(f"{side}: {copies[side][-1]}")
        stored = fill(broker, "many", MANY_PARTITIONS, int(records))
        many = copy(Path(binary), "prkdb", broker, "many", stored)
    print("| | `prkdb mirror run` | MirrorMaker 2 | ratio |\n|---|---|---|---|")
    for label, field in [
        ("records/s", "records_per_second"),
        ("CPU s of the process", "cpu_seconds"),
        ("CPU s of the node", "node_cpu_seconds"),
        ("peak MiB of the process", "peak_mib"),
    ]:
        ours, theirs = ([getattr(each, field) for each in side] for side in copies.values())
        ratios = [one / other if label == "records/s" else other / one for one, other in zip(ours, theirs, strict=True)]
        print(f"| {label} | {cell(ours)} | {cell(theirs)} | {cell(ratios)} |")
    print(f"\nWith {MANY_PARTITIONS:,} partitions: {many.records_per_second:,.0f} records/s, peak {many.peak_mib:.0f} MiB.")


if __name__ == "__main__":
    if not 2 <= len(sys.argv) <= 4:
        raise SystemExit(__doc__)
    try:
        main(*sys.argv[1:])
    except Failure as failure:
        raise SystemExit(f"FAILED: {failure}") from failure
