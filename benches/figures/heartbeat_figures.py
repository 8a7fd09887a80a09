#!/usr/bin/env python3
"""Measures a node's CPU time for a heartbeat without news, with group.protocol=consumer, in a large and a small group.

usage: heartbeat_figures.py PRKDB-BINARY [--members 1000] [--seconds 10]

The small group has a hundredth of the members. Each member has two partitions, and each group a node of its own. The exit
code is 1 if a heartbeat in the large group costs more than twice as much.
"""

import argparse
import itertools
import re
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster, cpu_seconds, free_addresses
from lib.polled import Connection, Member, settle

TOPICS = ["left", "right"]
RATIO_MAX = 2
SETTLE_SECONDS_MAX = 1800


def written_mib(pid: int) -> float:
    """Returns how much a process has written to files and sockets."""
    return int(re.findall(r"wchar: (\d+)", Path(f"/proc/{pid}/io").read_text())[0]) / 2**20


def measure(binary: str, count: int, seconds: float) -> float:
    """Prints the costs of a group, and returns the CPU seconds of a heartbeat."""
    (address,) = free_addresses(1)
    with Cluster(binary, 1, "--kafka", address) as nodes:
        for topic in TOPICS:
            nodes.run(f"collection create {topic} --no-index --partitions {count}")
        pid, connection = nodes.nodes[0].process.pid, Connection(address)
        members = [Member(connection, "group", f"{number:022}", TOPICS) for number in range(count)]
        cpu, written = cpu_seconds(pid), written_mib(pid)
        settle(members, SETTLE_SECONDS_MAX)
        joining = f"joining takes {cpu_seconds(pid) - cpu:.1f} s of CPU and {written_mib(pid) - written:.1f} MiB of writes"
        cpu, end, beats, turns = cpu_seconds(pid), time.monotonic() + seconds, 0, itertools.cycle(members)
        while time.monotonic() < end:
            assert next(turns).beat(), "a heartbeat had news"
            beats += 1
        each = (cpu_seconds(pid) - cpu) / beats
        print(f"{count} members: {each * 1e6:.0f} µs of CPU for each of {beats:,} heartbeats; {joining}", flush=True)
        return each


def main() -> None:
    """Measures both groups."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--members", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=10)
    args = parser.parse_args()
    small, large = (measure(args.binary, count, args.seconds) for count in (max(args.members // 100, 1), args.members))
    print(f"ratio {large / small:.2f}; the goal is at most {RATIO_MAX}")
    sys.exit(large > RATIO_MAX * small)


if __name__ == "__main__":
    main()
