#!/usr/bin/env python3
"""Measures the bytes that a node writes for each byte of a stream with a retention, beside keys that rest in the same shard.

usage: write_amplification.py PRKDB-BINARY [KEYS...] [--gib N] [--mib-per-second N]

The node has its default settings. The stream keeps 1 GiB. After the keys are loaded and the stream has reached its retention,
N GiB more are measured (default: 4). The table goes to stdout. It ends with 1 if a total is above 2.5.
"""

import argparse
import random
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Node

GOAL = 2.5
VALUE_BYTES, KEYS_AT_ONCE = 1024, 10_000
PARTITIONS, RETENTION_MIB, WARM_UP_GIB = 4, 256, 2
PARTS = ("append", "checkpoint", "clean_written")


def feed(node: Node, line: str, pieces: Iterable[bytes] = ()) -> None:
    """Runs a command with this input."""
    with subprocess.Popen([node.binary, "-q", "-s", node.server, "--timeout=0", *line.split()], stdin=subprocess.PIPE) as command:
        assert command.stdin is not None
        command.stdin.writelines(pieces)
    if command.returncode:
        raise node.failure(f"refused prkdb {line}")


def pairs(keys: int) -> Iterator[bytes]:
    """Returns lines with random keys of 32 bytes, and values of 16."""
    draw = random.Random(1)
    for done in range(0, keys, KEYS_AT_ONCE):
        yield b"".join(b"%032x,%016d\n" % (draw.getrandbits(128), done) for _ in range(min(KEYS_AT_ONCE, keys - done)))


def written(node: Node) -> list[float]:
    """Returns the node's counters, and the bytes that the kernel has seen it write to files."""
    page, io = node.metrics(), Path(f"/proc/{node.process.pid}/io").read_text()
    counters = [re.findall(rf"^prkdb_{part}_bytes(?:_total)? (\S+)", page, re.M)[0] for part in PARTS]
    return [float(it) for it in (*counters, re.findall(r"^wchar: (\d+)", io, re.M)[0])]


def measure(binary: str, keys: int, gib: int, mib_per_second: int) -> list[float]:
    """Returns the bytes of each kind for one byte of values."""
    mib = (b"v" * VALUE_BYTES + b"\n") * ((1 << 20) // VALUE_BYTES)
    produce = f"produce events --format lines --compression none --rate {mib_per_second * (1 << 20) // VALUE_BYTES}/s"
    with tempfile.TemporaryDirectory() as home, Node(binary, home) as node:
        feed(node, "collection create resting")
        feed(node, f"collection create events --no-index --partitions {PARTITIONS} --retention {RETENTION_MIB}MiB")
        feed(node, "batch-put -c resting --separator=,", pairs(keys))
        feed(node, produce, [mib] * (WARM_UP_GIB << 10))
        before = written(node)
        feed(node, produce, [mib] * (gib << 10))
        return [(after - earlier) / (gib << 30) for earlier, after in zip(before, written(node), strict=True)]


def main() -> bool:
    """Prints the table, and returns whether the goal is met."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("keys", type=int, nargs="*", default=[1_000_000, 10_000_000])
    parser.add_argument("--gib", type=int, default=4)
    parser.add_argument("--mib-per-second", type=int, default=100)
    args, is_met = parser.parse_args(), True
    print("| resting keys | log | checkpoints | copies by the cleaner | all writes of the process |\n|---|---|---|---|---|")
    for keys in args.keys:
        ratios = measure(args.binary, keys, args.gib, args.mib_per_second)
        print(f"| {keys:,} | {' | '.join(f'{ratio:.2f}' for ratio in ratios)} |", flush=True)
        is_met &= ratios[-1] <= GOAL
    return is_met


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
