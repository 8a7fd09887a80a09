#!/usr/bin/env python3
"""Compares three nodes of which one leads all shards with three that each lead their share, in turn.

usage: leaders_figures.py PRKDB-BINARY [--duration 15] [--rounds 3]

A build of the profile dist, on a machine that does nothing else. Printed are medians: puts and events in a second, and the
processor time of the busiest node for each GB of events. All nodes share this machine, so the sum cannot grow with them; the
time of the busiest node can fall.
"""

import argparse
import statistics
import sys
from collections import defaultdict
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster, cpu_seconds

SHARDS = 6
PARTITIONS = 12


def main() -> None:
    """Measures and prints a table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("binary")
    parser.add_argument("--duration", type=int, default=15, help="seconds for each figure")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    figures: defaultdict[tuple[str, str], list[float]] = defaultdict(list)
    # The heartbeats of three nodes can count as a busy machine.
    times = f"--duration {args.duration}s --allow-busy"
    with Cluster(args.binary, 3, "--shards", str(SHARDS)) as cluster:
        pids = [node.process.pid for node in cluster.nodes]
        for _ in range(args.rounds):
            for leaders, change in ("one", "leader transfer"), ("all", "rebalance --wait"):
                cluster.run(change)
                figures["puts in a second", leaders].append(cluster.bench(f"put --clients 64 {times}"))
                before = [cpu_seconds(pid) for pid in pids]
                rate = cluster.bench(f"produce --clients 3 --partitions {PARTITIONS} --warmup 0s {times}")
                used = [cpu_seconds(pid) - then for pid, then in zip(pids, before, strict=True)]
                figures["events, MB in a second", leaders].append(rate / 1e6)
                gigabytes = rate * args.duration / 1e9
                figures["seconds of the busiest node for a GB", leaders].append(max(used) / gigabytes)
    print("| | one node leads | all lead | ratio |\n|---|---|---|---|")
    for what in dict.fromkeys(what for what, _ in figures):
        one, all_lead = (statistics.median(figures[what, leaders]) for leaders in ("one", "all"))
        print(f"| {what} | {one:,.2f} | {all_lead:,.2f} | {all_lead / one:.2f} |")


if __name__ == "__main__":
    main()
