#!/usr/bin/env python3
"""Measures single writes and events on three nodes and on one, and single writes on a three-node etcd.

usage: cluster_figures.py PRKDB-BINARY [--duration 60] [--rounds 1] [--etcd DIR]

A build of the profile dist, on a machine that does nothing else. All servers run on this machine, one cluster after the other, with
their data in the system's temporary directory. DIR is benches/figures/etcd, after `etcd.sh build`.

Printed are medians, as a table in Markdown, their ratios, and how often PrkDB elected a leader while it was measured; the
rounds go to stderr.
"""

import argparse, os, re, statistics, subprocess, sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster

CLIENTS, VALUE_BYTES, EVENTS_SECONDS_MAX = 64, 100, 15
PUTS, EVENTS = f"puts in a second, {CLIENTS} at a time", "events, MB/s"

parser = argparse.ArgumentParser()
parser.add_argument("binary")
parser.add_argument("--duration", type=int, default=60, help="seconds for each figure, for events 15 at most")
parser.add_argument("--rounds", type=int, default=1)
parser.add_argument("--etcd", metavar="DIR")
args = parser.parse_args()
binary = os.path.realpath(args.binary)
duration = f"{args.duration}s"
figures = {}
elections = 0


def run(command):
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        sys.exit(f"{command}: exit {done.returncode}\n{done.stderr}")
    return done.stdout


def note(what, where, rate):
    print(f"{what}, {where}: {rate:,.0f}", file=sys.stderr, flush=True)
    figures.setdefault((what, where), []).append(rate)


def terms(servers):
    """The term of each shard, which every election raises, as the metrics of each node have it."""
    found = {}
    for server in servers:
        for line in run([binary, "metrics", "--node", server, "-o", "prometheus"]).splitlines():
            if line.startswith("prkdb_term{"):
                shard, term = line.rsplit(" ", 1)
                found[shard] = max(found.get(shard, 0), int(float(term)))
    return found


def measure(nodes):
    global elections
    with Cluster(binary, nodes) as cluster:
        before = terms(cluster.addresses)
        for what, unit, kind in [
            (PUTS, 1, f"put --clients {CLIENTS}"),
            (EVENTS, 1e6, "produce"),
        ]:
            # Events fill the disk.
            seconds = args.duration if what == PUTS else min(args.duration, EVENTS_SECONDS_MAX)
            rate = cluster.bench(f"{kind} --value-size {VALUE_BYTES} --duration {seconds}s")
            note(what, f"PrkDB, {nodes}", rate / unit)
        after = terms(cluster.addresses)
        if not before or before.keys() != after.keys():
            sys.exit(f"the metrics name other shards than before: {before}, {after}")
        elections += sum(after[shard] - term for shard, term in before.items())


def measure_etcd():
    program = os.path.join(os.path.realpath(args.etcd), "etcd.sh")
    try:
        run([program, "start", "3"])
        load = ["load", "put", "-clients", str(CLIENTS), "-valsize", str(VALUE_BYTES), "-duration", duration]
        note(PUTS, "etcd, 3", float(re.search(r"\bops_s=(\d+)", run([program, *load]))[1]))
    finally:
        run([program, "stop"])


for _ in range(args.rounds):
    measure(3)
    measure(1)
    if args.etcd:
        measure_etcd()

rates = {key: statistics.median(seen) for key, seen in figures.items()}
servers = list(dict.fromkeys(where for _, where in rates))
print("| | " + " | ".join(servers) + " |\n" + "|---" * (1 + len(servers)) + "|")
for what in PUTS, EVENTS:
    cells = [f"{rates[what, where]:,.0f}" if (what, where) in rates else "" for where in servers]
    print(f"| {what} | " + " | ".join(cells) + " |")
print()
for what in PUTS, EVENTS:
    one = rates[what, "PrkDB, 1"]
    print(f"{what}: three nodes {rates[what, 'PrkDB, 3'] / one:.2f} of one")
if args.etcd:
    print(f"{PUTS}: three nodes {rates[PUTS, 'PrkDB, 3'] / rates[PUTS, 'etcd, 3']:.2f} of etcd")
print(f"{elections} elections while PrkDB was measured")
