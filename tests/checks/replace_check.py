#!/usr/bin/env python3
"""Loses a cluster of three nodes, and replaces it from its archive as the runbook describes, while its readers keep running.

The readers have received records that the archive does not have. The new cluster stores even more records before they reconnect,
so without a gap their old positions would be valid, and they would skip records. Each reader must receive every new record or an
error, and the Kafka groups must keep committing. replace-check.sh provides the clients.

usage: replace_check.py PRKDB-BINARY SINK-BINARY
"""

import contextlib
import http.client
import json
import os
import re
import shutil
import signal
import sqlite3
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster, expect, free_addresses, kill, wait_until

CLIENTS = Path(__file__).resolve().parents[2] / "tests/kafka/clients"
WORKERS = {
    "librdkafka": [sys.executable, str(CLIENTS / "worker.py")],
    "java": ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", str(CLIENTS / "Worker.java")],
}
# Each group reads the collection that has its name.
GROUPS = [f"{client}-{protocol}" for client in WORKERS for protocol in ("classic", "consumer")]
KEYS = "keys"
ARCHIVED, LOST, NEW, LATER = range(30), range(100, 130), range(200, 290), range(300, 330)


class Program:
    """A reader in its own process, whose output goes to a file."""

    def __init__(self, cluster: Cluster, name: str, *command: str) -> None:
        self.name = name
        self.log = cluster.home / f"{name}.out"
        env = cluster.env | {"CLASSPATH": os.environ["CLASSPATH"]}
        # A Kafka worker produces records only while it has no input.
        with self.log.open("a") as log, open(__file__) as any_input:
            self.process = subprocess.Popen(
                command, cwd=cluster.home, env=env, stdin=any_input, stdout=log, stderr=log, text=True
            )
        cluster.callback(kill, self.process)

    def received(self) -> set[int]:
        """Returns the values that a Kafka worker or a watch has printed."""
        return {int(value) for value in re.findall(r'(?:^read \d+ \d+ |"value":")(\d+)', self.log.read_text(), re.M)}

    def error(self) -> str:
        """Returns the message with which the program has failed, if it has."""
        return " ".join(re.findall(r"^.*error.*", self.log.read_text(), re.I | re.M)) if self.process.poll() else ""


class Sink(Program):
    """Copies the keys into SQLite."""

    def __init__(self, cluster: Cluster, binary: str) -> None:
        self.database = cluster.home / "sink.db"
        super().__init__(cluster, "sink", binary, KEYS, f"sqlite://{self.database}")

    def execute(self, statement: str) -> list[tuple[str]]:
        """Runs a statement, and returns its rows."""
        with contextlib.closing(sqlite3.connect(self.database, isolation_level=None)) as database:
            return database.execute(statement).fetchall()

    def received(self) -> set[int]:
        """Returns the values in the table, which may not exist yet."""
        with contextlib.suppress(sqlite3.OperationalError):
            return {int(value) for (value,) in self.execute("SELECT value FROM pairs")}
        return set()


class HttpReader:
    """Reads pages of records. It sends only its offsets, so nothing but the gap protects it."""

    name = "http"

    def __init__(self, address: str) -> None:
        self.url = f"http://{address}/v1/collections/{KEYS}/records"
        self.position = "from=earliest"
        self.values: set[int] = set()
        self.refusal = ""

    def received(self) -> set[int]:
        """Reads the next page, and returns all values so far."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"{self.url}?{self.position}", timeout=60) as response:
                page = json.load(response)
            self.values |= {int(item["value"]) for item in page["items"]}
            self.position = f"after={page['next']}"
        except urllib.error.HTTPError as error:
            if error.code < http.client.INTERNAL_SERVER_ERROR:
                self.refusal = error.read().decode()
        return self.values

    def error(self) -> str:
        """Returns the response with which the node has refused the position, if it has."""
        return self.refusal


Reader = Program | HttpReader


def write(cluster: Cluster, values: range) -> None:
    """Appends the values to every collection."""
    lines = "".join(json.dumps({"key": f"k{value}", "value": str(value)}) + "\n" for value in values)
    for collection in [KEYS, *GROUPS]:
        cluster.run(f"produce {collection} --format jsonl", lines)


def receive(reader: Reader, values: range, may_fail: bool = False) -> None:
    """Waits until a reader has all values, or has failed if that is allowed."""
    wait_until(f"{reader.name} has {values}", lambda: reader.received() >= set(values) or reader.error())
    expect(may_fail or not reader.error(), f"{reader.name}: {reader.error()}")


def wait_for_commits(cluster: Cluster, group: str) -> None:
    """Waits until a group has committed all records of its three partitions."""

    def lags() -> list[int]:
        return [json.loads(row)["lag"] for row in cluster.attempt(f"consumer lag {group} -o ndjson").stdout.splitlines()]

    wait_until(f"{group} has committed all records", lambda: lags() == [0, 0, 0])


def deliver(cluster: Cluster, readers: list[Reader], values: range) -> None:
    """Writes values, which every reader must receive and every group must commit."""
    write(cluster, values)
    for reader in readers:
        receive(reader, values)
    for group in GROUPS:
        wait_for_commits(cluster, group)


def replace(cluster: Cluster, programs: list[Program], url: str) -> None:
    """Loses all nodes with their disks, restores the archive, and writes new records before the programs can reconnect."""
    for node in cluster.nodes:
        node.kill()
        shutil.rmtree(node.dir)
    print(cluster.run(f"archive restore {url} --data-dir {cluster.nodes[0].dir} --node-id 1"), end="")
    for program in programs:
        program.process.send_signal(signal.SIGSTOP)
    for node in cluster.nodes:
        node.start()
    for node in cluster.nodes:
        node.ready()
    restored = cluster.run(f"consume {KEYS} --exit-at-end -o ndjson").splitlines()
    expect({int(json.loads(row)["value"]) for row in restored} == set(ARCHIVED), "the restore has exactly the archived records")
    write(cluster, NEW)
    for program in programs:
        program.process.send_signal(signal.SIGCONT)


def check(cluster: Cluster, bootstrap: str, url: str, sink_binary: str) -> None:
    """Starts the readers, replaces the cluster, and checks what they receive."""
    for collection in [KEYS, *GROUPS]:
        cluster.run(f"collection create {collection} --partitions 3")
    sink = Sink(cluster, sink_binary)
    watch = Program(cluster, "watch", cluster.binary, *f"watch -c {KEYS} --initial --reconnect-timeout 10m -o ndjson".split())
    programs = [sink, watch]
    for group in GROUPS:
        client, protocol = group.split("-")
        programs.append(Program(cluster, group, *WORKERS[client], bootstrap, group, protocol, "1"))
    readers: list[Reader] = [HttpReader(cluster.nodes[1].http), *programs]
    deliver(cluster, readers, ARCHIVED)
    cluster.run("archive sync")
    deliver(cluster, readers, LOST)

    replace(cluster, programs, url)
    for reader in readers:
        receive(reader, NEW, may_fail=reader.name not in GROUPS)
        print(f"{reader.name}: {reader.error() or 'received every new record'}")
    # The table has rows that the cluster has lost, so the sink must not continue. The guide's remedy is a new copy.
    expect("identity_mismatch" in sink.error(), f"the sink reports the other cluster: {sink.error()}")
    running = [reader for reader in readers if not reader.error()]
    sink.execute("DELETE FROM prkdb_sinks WHERE name = 'pairs'")
    sink = Sink(cluster, sink_binary)
    deliver(cluster, [*running, sink], LATER)
    wait_until("the table equals the collection", lambda: sink.received() == {*ARCHIVED, *NEW, *LATER})
    print(f"ok: no reader skipped a record, and {len(GROUPS)} groups keep committing")


def main() -> None:
    """Runs the check, and prints the output of all processes if it fails."""
    # A new leader adds a restore point immediately, so an election would archive the records that must be lost.
    cluster = Cluster(sys.argv[1], 3, "--archive-interval", "1h", "--election-timeout", "4s..5s")
    url = (cluster.home / "archive").as_uri()
    kafka = free_addresses(3)
    for node, kafka_address, http_address in zip(cluster.nodes, kafka, free_addresses(3), strict=True):
        node.options[node.options.index("--http") + 1] = http_address
        node.options += ["--archive", url, "--kafka", kafka_address]
    with cluster:
        try:
            check(cluster, ",".join(kafka), url, os.path.realpath(sys.argv[2]))
        except SystemExit:
            for log in sorted([*cluster.home.glob("*.log"), *cluster.home.glob("*.out")]):
                print(f"-- {log.name}", *log.read_text().splitlines()[-12:], sep="\n")
            raise


if __name__ == "__main__":
    main()
