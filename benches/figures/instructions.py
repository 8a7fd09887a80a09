#!/usr/bin/env python3
"""Counts the instructions that a node needs for one get or put, with callgrind. Needs valgrind and strace.

usage: instructions.py get|put PRKDB-BINARY...

Each figure is the difference between a long and a short run of `bench`, over all threads of the node, divided by the
difference of their operations. The node's timers cost instructions for each second, and a busy machine stretches a run. So
each run counts without what an idle node needs in its time, and all binaries run at once.

Compare only builds of one profile, and build them with `--package prkdb`: a build of the workspace has tokio's clock for tests.
"""

import re
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Node

SHORT, LONG = 500, 4500
IDLE_SECONDS = 15
# The bytes of a value, and the operations in flight.
LOADS = [(100, 1), (100, 64), (1000, 64), (20_000, 1)]


def dump(node: Node) -> tuple[int, float]:
    """Returns the instructions of the node since the dump before, and the time."""
    subprocess.run(["vgdb", "--max-invoke-ms=0", f"--pid={node.process.pid}", "dump"], check=True, capture_output=True)
    newest = max(node.home.glob("counts.*"), key=lambda path: int(path.suffix[1:]))
    return int(re.findall(r"^totals: (\d+)", newest.read_text(), re.MULTILINE)[0]), time.monotonic()


def idle_rate(node: Node) -> float:
    """Returns the instructions that the node needs in a second without requests."""
    _, began = dump(node)
    time.sleep(IDLE_SECONDS)
    instructions, ended = dump(node)
    return instructions / (ended - began)


def count(node: Node, operation: str, value_bytes: int, clients: int, times: int) -> tuple[int, float]:
    """Returns the instructions of the node during one run, and its seconds."""
    options = f"--value-size {value_bytes} --clients {clients} --count {times} --keyspace 200 --warmup 0s --allow-busy"
    bench = [node.binary, "-s", node.server, "--timeout", "5m", "bench", operation, *options.split()]
    _, began = dump(node)
    subprocess.run(bench, check=True, capture_output=True)
    instructions, ended = dump(node)
    return instructions, ended - began


def measure(binary: str, operation: str) -> list[int]:
    """Returns the instructions for one operation under each load, and last those of an idle second."""
    # With prctl, the node would find the kernel's vDSO, which valgrind has unmapped.
    wrapper = ["strace", "-D", "-f", "--seccomp-bpf", "-o/dev/null", "-etrace=prctl", "-einject=prctl:error=EINVAL"]
    wrapper += ["valgrind", "--tool=callgrind", "--callgrind-out-file=counts"]
    with tempfile.TemporaryDirectory() as home, Node(binary, home, "--scrub-every", "0", wrapper=wrapper) as node:
        count(node, operation, *LOADS[0], SHORT)
        idle, figures = idle_rate(node), []
        for load in LOADS:
            (many, long), (few, short) = (count(node, operation, *load, times) for times in (LONG, SHORT))
            figures.append(round((many - few - idle * (long - short)) / (LONG - SHORT)))
        return [*figures, round(idle)]


def main() -> None:
    """Prints a table with a column for each binary."""
    if len(sys.argv) < 3 or sys.argv[1] not in ("get", "put"):
        sys.exit(__doc__)
    operation, *binaries = sys.argv[1:]
    print("| value, bytes | in flight |", " | ".join(binaries), "|\n|---|---|" + "---|" * len(binaries))
    with ThreadPoolExecutor(len(binaries)) as pool:
        columns = list(pool.map(lambda binary: measure(binary, operation), binaries))
    labels = [*(f"{value_bytes:,} | {clients}" for value_bytes, clients in LOADS), "an idle second | 0"]
    for label, *counts in zip(labels, *columns, strict=True):
        cells = (f"{one:,} ({one / counts[0] - 1:+.1%})" for one in counts)
        print(f"| {label} |", " | ".join(cells), "|")


if __name__ == "__main__":
    main()
