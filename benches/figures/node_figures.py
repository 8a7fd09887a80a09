#!/usr/bin/env python3
"""Measures what encryption, HTTP, idle consumers and the death of a leader cost. It starts its nodes itself.

usage: node_figures.py PRKDB-BINARY compare [--other BINARY] [--rounds 3]    without and with a key, and another build
       node_figures.py PRKDB-BINARY http                                     curl beside gRPC calls
       node_figures.py PRKDB-BINARY idle [--consumers 2000]
       node_figures.py PRKDB-BINARY failover [--sync-ms 600]                 20 kills; slow syncs need strace

A release build, on a machine that does nothing else.
"""

import argparse
import json
import os
import re
import signal
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack, suppress
from pathlib import Path

from leaders_figures import free_addresses

KILLS = 20
BUSY_TRIES = 20
TIMES = "--duration 1s --warmup 200ms"


class Nodes(ExitStack):
    """A cluster in a temporary directory."""

    def __init__(self, binary: str, count: int = 1, has_key: bool = False, sync_ms: int = 0) -> None:
        super().__init__()
        self.binary, self.sync_ms = os.path.realpath(binary), sync_ms
        self.home = self.enter_context(tempfile.TemporaryDirectory())
        self.addresses = free_addresses(count)
        self.env = {"PATH": os.environ["PATH"], "PRKDB_CONFIG": "none", "PRKDB_SERVER": ",".join(self.addresses)}
        if has_key:
            self.run("auth init")
            self.env["PRKDB_CLUSTER_KEY"] = "cluster.key"
        self.nodes = [self.start(index) for index in range(count)]
        self.http = [first_line(node).split("http=")[1].split()[0] for node in self.nodes]
        if has_key:
            self.env["PRKDB_TOKEN"] = self.run("user create bench --role admin").strip()

    def spawn(self, *command: str) -> subprocess.Popen[str]:
        """Starts a process that ends with the cluster."""
        process = subprocess.Popen(
            command, cwd=self.home, env=self.env, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, process_group=0
        )
        self.callback(kill, process)
        return process

    def start(self, index: int) -> subprocess.Popen[str]:
        """Starts a node without waiting for it."""
        peers = ",".join(f"{other + 1}={at}" for other, at in enumerate(self.addresses) if other != index)
        serve = f"serve --node-id {index + 1} --listen {self.addresses[index]} --http 127.0.0.1:0 --data-dir {index}"
        slow = f"strace -f --seccomp-bpf -qqq -o /dev/null -e trace=fdatasync -e inject=fdatasync:delay_exit={self.sync_ms}000"
        return self.spawn(
            *(slow.split() if self.sync_ms else []), self.binary, *serve.split(), *(["--peers", peers] if peers else [])
        )

    def run(self, line: str) -> str:
        """Runs a command that must succeed."""
        return subprocess.check_output([self.binary, *line.split()], cwd=self.home, env=self.env, text=True)

    def bench(self, line: str) -> float:
        """Returns the first figure of a measurement. It begins when the machine is quiet, which may need several tries."""
        for _ in range(BUSY_TRIES):
            with suppress(subprocess.CalledProcessError):
                return float(json.loads(self.run(f"-q -o json bench {line}"))["figures"][0]["value"])
        raise SystemExit(f"bench {line} keeps failing")


def first_line(process: subprocess.Popen[str]) -> str:
    """Waits for the first line of a process."""
    assert process.stdout is not None
    return str(process.stdout.readline())


def kill(process: subprocess.Popen[str]) -> None:
    """Kills a process and its children."""
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def compare(binary: str, other: str | None, rounds: int) -> None:
    """Runs the same loads on each kind of node in turn."""
    kinds = [("open", binary, False), ("with a key", binary, True), *([("other build", other, False)] if other else [])]
    put = f"put --clients 64 {TIMES}"
    loads = [(1, put), (1, f"get --clients 64 {TIMES}"), (1, "produce --bytes 512MiB"), (1, "consume --bytes 512MiB"), (3, put)]
    for count, load in loads:
        figures = defaultdict(list)
        for turn in range(rounds):
            for name, build, has_key in kinds[:: (-1) ** turn]:
                with Nodes(build, count, has_key) as nodes:
                    figures[name].append(nodes.bench(load))
        for name, each in figures.items():
            ratio = statistics.median(plain / own for plain, own in zip(figures["open"], each, strict=True))
            spread = f"{statistics.median(each):,.0f} ({min(each):,.0f}-{max(each):,.0f})"
            print(f"{load.split()[0]} on {count}, {name}: {spread}; open is {ratio:.2f} of it", flush=True)


def http(binary: str) -> None:
    """Puts and gets values of 100 bytes."""
    with Nodes(binary) as nodes:
        url = f"http://{nodes.http[0]}/v1/collections/default/keys/"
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
    with Nodes(binary) as nodes:
        nodes.run("put k v")
        for count in 0, consumers:
            connected = sum(
                bool(first_line(nodes.spawn(nodes.binary, "consume", "default", "-o", "ndjson"))) for _ in range(count)
            )
            memory = re.findall(r"VmRSS:\s+(\d+)", Path(f"/proc/{nodes.nodes[0].pid}/status").read_text())[0]
            print(f"{connected} consumers, {int(memory) // 1024} MiB")
            print(nodes.run(f"bench put {TIMES} --allow-busy"))


def failover(binary: str, sync_ms: int) -> None:
    """Measures the time from the kill of the leader to the next acknowledged put."""
    pauses = []
    with Nodes(binary, 3, sync_ms=sync_ms) as nodes:
        for _ in range(KILLS):
            nodes.run("put k before --timeout 60s")
            leader = json.loads(nodes.run("shard list -o json"))["items"][1]["leader"] - 1
            began = time.monotonic()
            kill(nodes.nodes[leader])
            nodes.run("put k after --timeout 60s")
            pauses.append(time.monotonic() - began)
            nodes.nodes[leader] = nodes.start(leader)
            assert first_line(nodes.nodes[leader]).startswith("prkdb ready")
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
