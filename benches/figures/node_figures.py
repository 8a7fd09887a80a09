#!/usr/bin/env python3
"""Measures what encryption, HTTP, idle consumers and the death of a leader cost. It starts its nodes itself.

usage: node_figures.py PRKDB-BINARY compare [--other BINARY] [--rounds 3]    without and with a key, and another build
       node_figures.py PRKDB-BINARY http                                     curl beside gRPC calls
       node_figures.py PRKDB-BINARY idle [--consumers 2000]
       node_figures.py PRKDB-BINARY failover [--sync-ms 600]                 20 kills; slow syncs need strace

An optimised build, on a machine that does nothing else.
"""

import argparse
import json
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster, first_line, memory_mib

KILLS = 20
TIMES = "--duration 1s --warmup 200ms"


def compare(binary: str, other: str | None, rounds: int) -> None:
    """Runs the same loads on each kind of node in turn."""
    kinds = [("open", binary, False), ("with a key", binary, True), *([("other build", other, False)] if other else [])]
    put = f"put --clients 64 {TIMES}"
    loads = [(1, put), (1, f"get --clients 64 {TIMES}"), (1, "produce --bytes 512MiB"), (1, "consume --bytes 512MiB"), (3, put)]
    for count, load in loads:
        figures = defaultdict(list)
        for turn in range(rounds):
            for name, build, has_key in kinds[:: (-1) ** turn]:
                with Cluster(build, count, has_key=has_key) as nodes:
                    if has_key:
                        nodes.env["PRKDB_TOKEN"] = nodes.run("user create bench --role admin").strip()
                    figures[name].append(nodes.bench(load))
        for name, each in figures.items():
            ratio = statistics.median(plain / own for plain, own in zip(figures["open"], each, strict=True))
            spread = f"{statistics.median(each):,.0f} ({min(each):,.0f}-{max(each):,.0f})"
            print(f"{load.split()[0]} on {count}, {name}: {spread}; open is {ratio:.2f} of it", flush=True)


def http(binary: str) -> None:
    """Puts and gets values of 100 bytes."""
    with Cluster(binary) as nodes:
        url = f"http://{nodes.nodes[0].http}/v1/collections/default/keys/"
        for verb, options in ("put", ["-X", "PUT", "-d", "x" * 100]), ("get", []):
            for name, processes, each, more in (
                ("one curl, 64 at a time", 1, 20000, ["-Z", "--parallel-max", "64"]),
                ("one curl, one at a time", 1, 4000, []),
                ("a curl for each", 200, 1, []),
            ):
                began = time.monotonic()
                for _ in range(processes):
                    command = ["curl", "-sf", "--fail-early", "--noproxy", "*", *options, *more, f"{url}[1-{each}]"]
                    subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=True)
                print(f"{verb}, {name}: {processes * each / (time.monotonic() - began):,.0f}/s")
            for clients in 64, 1:
                print(f"{verb}, gRPC calls, {clients}: {nodes.bench(f'{verb} --clients {clients} --unary {TIMES}'):,.0f}/s")


def idle(binary: str, consumers: int) -> None:
    """Measures a node before and after consumers have connected."""
    with Cluster(binary) as nodes:
        nodes.run("put k v")
        for count in 0, consumers:
            connected = sum(
                bool(first_line(nodes.spawn(nodes.binary, "consume", "default", "-o", "ndjson"))) for _ in range(count)
            )
            print(f"{connected} consumers, {memory_mib(nodes.nodes[0].process.pid):.0f} MiB")
            print(nodes.run(f"bench put {TIMES} --allow-busy"))


def failover(binary: str, sync_ms: int) -> None:
    """Measures the time from the kill of the leader to the next acknowledged put."""
    pauses = []
    slow = f"strace -f --seccomp-bpf -qqq -o /dev/null -e trace=fdatasync -e inject=fdatasync:delay_exit={sync_ms}000"
    with Cluster(binary, 3, wrapper=slow.split() if sync_ms else []) as nodes:
        for _ in range(KILLS):
            nodes.run("put k before --timeout 60s")
            leader = json.loads(nodes.run("shard list -o json"))["items"][1]["leader"] - 1
            began = time.monotonic()
            nodes.nodes[leader].kill()
            nodes.run("put k after --timeout 60s")
            pauses.append(time.monotonic() - began)
            nodes.nodes[leader].start().ready()
    print(f"{KILLS} kills: p50 {statistics.median(pauses):.2f} s, longest {max(pauses):.2f} s")


def main() -> None:
    """Runs one measurement."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("what", choices=["compare", "http", "idle", "failover"])
    parser.add_argument("--other")
    for name, default in ("--rounds", 3), ("--consumers", 2000), ("--sync-ms", 0):
        parser.add_argument(name, type=int, default=default)
    args = parser.parse_args()
    match args.what:
        case "compare":
            compare(args.binary, args.other, args.rounds)
        case "http":
            http(args.binary)
        case "idle":
            idle(args.binary, args.consumers)
        case "failover":
            failover(args.binary, args.sync_ms)


if __name__ == "__main__":
    main()
