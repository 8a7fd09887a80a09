#!/usr/bin/env python3
"""Counts the instructions that a node needs for one get or put, with callgrind. Needs valgrind and strace.

usage: instructions.py get|put PRKDB-BINARY...

Each figure is the difference between a long and a short run of `bench`, over all threads of the node, divided by the
difference of their operations. Compare only builds of one profile.
"""

import re
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Node

SHORT, LONG = 500, 4500
# The bytes of a value, and the operations in flight.
LOADS = [(100, 1), (100, 64), (1000, 64), (20_000, 1)]


def count(node: Node, operation: str, value_bytes: int, clients: int, times: int) -> int:
    """Returns the instructions of the node during one run."""
    control = ["vgdb", "--max-invoke-ms=0", f"--pid={node.process.pid}", "dump"]
    options = f"--value-size {value_bytes} --clients {clients} --count {times} --keyspace 200 --warmup 0s --allow-busy"
    bench = [node.binary, "-s", node.server, "--timeout", "5m", "bench", operation, *options.split()]
    for command in control, bench, control:
        subprocess.run(command, check=True, capture_output=True)
    dump = max(node.home.glob("counts.*"), key=lambda path: int(path.suffix[1:]))
    return int(re.findall(r"^totals: (\d+)", dump.read_text(), re.MULTILINE)[0])


def measure(binary: str, operation: str) -> list[int]:
    """Returns the instructions for one operation under each load."""
    # With prctl, the node would find the kernel's vDSO, which valgrind has unmapped.
    wrapper = ["strace", "-D", "-f", "--seccomp-bpf", "-o/dev/null", "-etrace=prctl", "-einject=prctl:error=EINVAL"]
    wrapper += ["valgrind", "--tool=callgrind", "--callgrind-out-file=counts"]
    with tempfile.TemporaryDirectory() as home, Node(binary, home, "--scrub-every", "0", wrapper=wrapper) as node:
        count(node, operation, *LOADS[0], SHORT)
        more = (count(node, operation, *load, LONG) - count(node, operation, *load, SHORT) for load in LOADS)
        return [instructions // (LONG - SHORT) for instructions in more]


def main() -> None:
    """Prints a table with a column for each binary."""
    if len(sys.argv) < 3 or sys.argv[1] not in ("get", "put"):
        sys.exit(__doc__)
    operation, *binaries = sys.argv[1:]
    print("| value, bytes | in flight |", " | ".join(binaries), "|\n|---|---|" + "---|" * len(binaries))
    columns = [measure(binary, operation) for binary in binaries]
    for (value_bytes, clients), *counts in zip(LOADS, *columns, strict=True):
        cells = (f"{one:,} ({one / counts[0] - 1:+.1%})" for one in counts)
        print(f"| {value_bytes:,} | {clients} |", " | ".join(cells), "|")


if __name__ == "__main__":
    main()
