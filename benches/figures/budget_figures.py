#!/usr/bin/env python3
"""Measures whether a node keeps its budget. Ends with 1 if it does not.

usage: budget_figures.py PRKDB-BINARY memory [MIB [SECONDS]]    default: 512 60
       budget_figures.py PRKDB-BINARY start [FEW MANY]          default: 1600 16000

memory: the peak of anonymous memory of a node with 16 shards and `--memory MIB`, under single puts and eight producers of
        large batches at once.
start:  the CPU time of a start with FEW and with MANY segments of 64 KiB, and the files and maps that the node then has.
"""

import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster, Node, memory_mib

SHARDS = 16
PRODUCERS, PUTTERS = 8, 2
STARTS = 3
# A start may take this much longer than in proportion to its segments.
START_SLACK = 1.2
# A record that fills a segment of 64 KiB.
RECORD = b"x" * 50_000 + b"\n"


def total(node: Node, name: str) -> float:
    """Returns the sum of the series of a metric."""
    return sum(float(line.split()[-1]) for line in node.metrics().splitlines() if line.startswith(name))


def memory(binary: str, mib: int = 512, seconds: int = 60) -> bool:
    """Prints the peak of anonymous memory, and returns whether it is within the budget."""
    options = ["--shards", str(SHARDS), "--memory", f"{mib}MiB", "--segment-bytes", "16MiB", "--checkpoint-bytes", "16MiB"]
    with Cluster(binary, 1, *options) as cluster:
        node = cluster.nodes[0]
        cluster.run(f"collection create keys --partitions {SHARDS}")
        cluster.run(f"collection create events --partitions {SHARDS} --no-index --retention 16MiB")
        (cluster.home / "events").write_bytes(RECORD * 2000)
        (cluster.home / "keys").write_text("".join(f"{number:032},{number:0100}\n" for number in range(20_000)))
        lines = ["produce events events --batch-size 100 --compression none"] * PRODUCERS
        lines += ["batch-put -c keys keys --separator , --batch-size 1"] * PUTTERS

        def begin(line: str) -> subprocess.Popen[str]:
            return cluster.spawn(cluster.binary, "--timeout=10m", *line.split(), stdout=subprocess.DEVNULL)

        loads = [begin(line) for line in lines]
        peak, end = 0.0, time.monotonic() + seconds
        while time.monotonic() < end:
            for number, (line, load) in enumerate(zip(lines, loads, strict=True)):
                if load.poll():
                    raise SystemExit(f"FAILED: prkdb {line}: exit code {load.returncode}")
                if load.returncode == 0:
                    loads[number] = begin(line)
            peak = max(peak, memory_mib(node.process.pid, "RssAnon"))
            time.sleep(0.02)
        puts = node.metric('prkdb_collection_records_total{collection="keys"}')
        batches = node.metric('prkdb_collection_append_bytes_total{collection="events"}') / 2**20
        caches = total(node, "prkdb_tail_cache_bytes") / 2**20
    print(f"{puts:,.0f} puts and {batches:,.0f} MiB of batches: a peak of {peak:.0f} of {mib} MiB; caches have {caches:.0f} MiB")
    return peak <= mib


def start_seconds(binary: str, segments: int) -> float:
    """Prints and returns the median CPU time of a start with so many segments."""
    with tempfile.TemporaryDirectory() as home:
        node = Node(binary, home, "--segment-bytes", "64KiB", "--scrub-every", "0")

        def run(line: str, stdin: bytes = b"") -> None:
            command = [node.binary, "--timeout", "10m", "-s", node.server, *line.split()]
            subprocess.run(command, input=stdin, check=True, stdout=subprocess.DEVNULL, env={"HOME": home})

        with node:
            run("collection create events --partitions 1 --no-index")
            # With several batches in flight, one entry would fill a larger segment.
            while (lacking := segments - int(total(node, "prkdb_segment_count"))) > 0:
                run("produce events --batch-size 1 --in-flight 1", RECORD * min(lacking, 2000))
            run("snapshot create")
            node.stop()
        times = []
        for _ in range(STARTS):
            with node:
                pid = node.process.pid
                times.append(time.clock_gettime(~pid << 3 | 2))
                files, maps = len(list(Path(f"/proc/{pid}/fd").iterdir())), Path(f"/proc/{pid}/maps").read_text().count("\n")
                node.stop()
    print(
        f"{segments:,} segments: a start takes {statistics.median(times):.2f} s of CPU time; {files:,} open files, {maps:,} maps"
    )
    return statistics.median(times)


def start(binary: str, few: int = 1600, many: int = 16_000) -> bool:
    """Returns whether the time of a start grows in proportion to the segments."""
    small, large = start_seconds(binary, few), start_seconds(binary, many)
    print(f"{large / small:.1f} times as long")
    return large / small <= many / few * START_SLACK


def main() -> None:
    """Runs one subject."""
    match sys.argv[1:]:
        case [binary, "memory", *numbers]:
            sys.exit(not memory(binary, *map(int, numbers)))
        case [binary, "start", *numbers]:
            sys.exit(not start(binary, *map(int, numbers)))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
