#!/usr/bin/env python3
"""Compares three nodes of which one leads all shards with three that each lead their share, in turn.

usage: leaders_figures.py PRKDB-BINARY [--duration 15] [--rounds 3]

A release build, on a machine that does nothing else. Printed are medians: puts and events in a second, and the processor time
of the busiest node for each GB of events. All nodes share this machine, so the sum cannot grow with them; the time of the
busiest node can fall.
"""

import argparse
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

SHARDS = 6
PARTITIONS = 12
TICKS = os.sysconf("SC_CLK_TCK")


def free_addresses(count: int) -> list[str]:
    """Returns addresses of ports that were free a moment ago."""
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    addresses = ["{}:{}".format(*one.getsockname()) for one in sockets]
    for one in sockets:
        one.close()
    return addresses


def cpu_seconds(process: subprocess.Popen[str]) -> float:
    """Returns the processor time that a process has used."""
    fields = Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / TICKS


class Cluster:
    """Three nodes, and the command line against them."""

    def __init__(self, binary: str, home: Path) -> None:
        self.binary = binary
        self.addresses = free_addresses(3)
        self.nodes = [self.start(number, home) for number in (1, 2, 3)]
        for node in self.nodes:
            assert node.stdout is not None
            if not node.stdout.readline().startswith("prkdb ready"):
                sys.exit("a node did not start")

    def start(self, number: int, home: Path) -> subprocess.Popen[str]:
        """Starts a node without waiting for others."""
        peers = [f"{id}={at}" for id, at in enumerate(self.addresses, 1) if id != number]
        args = ["serve", "--node-id", str(number), "--listen", self.addresses[number - 1]]
        args += ["--peers", ",".join(peers), "--http", "none", "--shards", str(SHARDS)]
        args += ["--data-dir", str(home / str(number))]
        with (home / f"{number}.log").open("w") as log:
            return subprocess.Popen([self.binary, *args], stdout=subprocess.PIPE, stderr=log, text=True)

    def run(self, *args: str) -> str:
        """Runs a command that must succeed."""
        command = [self.binary, "--server", ",".join(self.addresses), *args]
        done = subprocess.run(command, capture_output=True, text=True)
        if done.returncode != 0:
            sys.exit(f"{args}: exit {done.returncode}\n{done.stderr}")
        return done.stdout

    def bench(self, *args: str) -> float:
        """Runs a measurement and returns its first figure. The heartbeats of three nodes can count as a busy machine."""
        return float(json.loads(self.run("-o", "json", "bench", *args, "--allow-busy"))["figures"][0]["value"])

    def stop(self) -> None:
        """Ends the nodes."""
        for node in self.nodes:
            node.terminate()
        for node in self.nodes:
            node.wait()


def main() -> None:
    """Measures and prints a table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("binary")
    parser.add_argument("--duration", type=int, default=15, help="seconds for each figure")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    figures: defaultdict[tuple[str, str], list[float]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as home:
        cluster = Cluster(os.path.realpath(args.binary), Path(home))
        try:
            for _ in range(args.rounds):
                for leaders, change in ("one", ["leader", "transfer"]), ("all", ["rebalance", "--wait"]):
                    cluster.run(*change)
                    duration = f"{args.duration}s"
                    puts = cluster.bench("put", "--clients", "64", "--duration", duration)
                    figures["puts in a second", leaders].append(puts)
                    before = [cpu_seconds(node) for node in cluster.nodes]
                    produce = ["produce", "--clients", "3", "--partitions", str(PARTITIONS)]
                    rate = cluster.bench(*produce, "--duration", duration, "--warmup", "0s")
                    used = [cpu_seconds(node) - then for node, then in zip(cluster.nodes, before, strict=True)]
                    figures["events, MB in a second", leaders].append(rate / 1e6)
                    gigabytes = rate * args.duration / 1e9
                    figures["seconds of the busiest node for a GB", leaders].append(max(used) / gigabytes)
        finally:
            cluster.stop()
    print("| | one node leads | all lead | ratio |\n|---|---|---|---|")
    for what in dict.fromkeys(what for what, _ in figures):
        one, all_lead = (statistics.median(figures[what, leaders]) for leaders in ("one", "all"))
        print(f"| {what} | {one:,.2f} | {all_lead:,.2f} | {all_lead / one:.2f} |")


if __name__ == "__main__":
    main()
