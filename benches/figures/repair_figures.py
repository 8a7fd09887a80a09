#!/usr/bin/env python3
"""Damages the files of a cluster under load, and says what clients and operators notice.

usage: repair_figures.py PRKDB-BINARY [--rounds 20] [--mib 1024] [--seed 1]

Each round flips a bit in a random file of a random node of three, and then often kills that node and starts it again.
At the end a shard of --mib is damaged and rebuilt. It fails where a call of a client fails, a write is lost, or the cluster
does not become healthy by itself.
"""

import argparse
import functools
import itertools
import json
import random
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster, Node

WRITERS = 3
WAIT_SECONDS = 600
SCRUB = ("--scrub-every", "1s", "--scrub-rate", "1GiB", "--repairs-per-day", "1000")
SMALL_FILES = ("--segment-bytes", "1MiB", "--checkpoint-bytes", "1MiB")


class Load:
    """Clients that each put keys of their own and read them back, until the `with` block ends."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.is_over = cluster, False
        self.threads = [threading.Thread(target=self.write, args=[number]) for number in range(WRITERS)]
        self.acknowledged: list[str] = []
        self.failed: list[str] = []
        self.longest_pause = 0.0

    def __enter__(self) -> "Load":
        """Starts the clients."""
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        """Ends the clients."""
        self.is_over = True
        for thread in self.threads:
            thread.join()

    def write(self, writer: int) -> None:
        """Runs one client."""
        for number in itertools.takewhile(lambda _: not self.is_over, itertools.count()):
            key, began = f"w{writer}-{number}", time.monotonic()
            try:
                self.cluster.run(f"put {key} {key}")
                self.longest_pause = max(self.longest_pause, time.monotonic() - began)
                self.acknowledged.append(key)
                earlier = random.choice(self.acknowledged)
                if self.cluster.run(f"get {earlier} --raw") != earlier:
                    self.failed.append(f"{earlier} has another value")
            except SystemExit as error:
                self.failed.append(str(error))
            time.sleep(0.05)

    def report(self) -> None:
        """Prints what the clients have seen, and fails if that was anything but success."""
        stored = set(self.cluster.run("scan w --columns key --no-headers").split())
        lost = len(set(self.acknowledged) - stored)
        print(f"{len(self.acknowledged)} puts, {lost} lost, {len(self.failed)} failed calls,", end=" ")
        print(f"longest pause of a writer {self.longest_pause:.2f} s", flush=True)
        if lost or self.failed:
            raise SystemExit(f"FAILED: {self.failed[:3]}")


def wait_until(holds: Callable[[], bool], what: str, cluster: Cluster) -> None:
    """Waits for a condition, while all nodes run."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not holds():
        for node in cluster.nodes:
            if node.process.poll() is not None:
                raise node.failure("ended by itself")
        if time.monotonic() > deadline:
            raise SystemExit(f"FAILED: waited in vain until {what}: {problems(cluster)}")
        time.sleep(0.2)


def problems(cluster: Cluster) -> list[str]:
    """Returns what `status` reports."""
    reasons = json.loads(cluster.run("status --fail-on never -o json"))["reasons"]
    return [reason["message"] for reason in reasons]


def repairs(node: Node) -> int:
    """Returns how many repairs a node has logged."""
    return node.log.read_text().count("a replica is repaired")


def is_sound(cluster: Cluster, node: Node) -> bool:
    """Returns whether the cluster is healthy, and a node's logs verify."""
    verify = [cluster.binary, "wal", "verify", "--allow-live", "--data-dir", str(node.dir)]
    return subprocess.run(verify, capture_output=True).returncode == 0 and not problems(cluster)


def flip_bit(path: Path, chance: random.Random) -> bool:
    """Flips a random bit in the part of a file that is written; returns whether there is such a part."""
    try:
        with path.open("r+b") as file:
            content = file.read().rstrip(b"\0")
            if content:
                position = chance.randrange(len(content))
                file.seek(position)
                file.write(bytes([content[position] ^ 1 << chance.randrange(8)]))
            return bool(content)
    except FileNotFoundError:
        return False


def damage_any_file(node: Node, chance: random.Random) -> str:
    """Damages a file of a node, and returns its kind. Each round draws a kind first, since most files are segments."""
    while True:
        files = [node.dir / "IDENTITY", *node.dir.glob("shard-*/*")]
        kind = chance.choice([".log"] * 4 + [".index", ".checkpoint", "MANIFEST", "IDENTITY"])
        of_kind = sorted(path for path in files if path.name.endswith(kind))
        if of_kind and flip_bit(chance.choice(of_kind), chance):
            return kind.lstrip(".")


def fill(cluster: Cluster, mib: int) -> None:
    """Appends so many mebibytes of events."""
    cluster.run("collection create events --no-index")
    for done in range(0, mib, 64):
        cluster.run("produce events --format lines", ("e" * 1023 + "\n") * 1024 * min(64, mib - done))


def run_rounds(binary: str, rounds: int, chance: random.Random) -> None:
    """Damages one file in each round."""
    with Cluster(binary, 3, *SCRUB, *SMALL_FILES) as cluster:
        fill(cluster, 8)
        replaced, kinds = 0, Counter[str]()
        with Load(cluster) as load:
            for _ in range(rounds):
                node = chance.choice(cluster.nodes)
                before, kind = repairs(node), damage_any_file(node, chance)
                # A running node reads only its segments again.
                if kind != "log" or chance.random() < 0.5:
                    node.kill()
                    node.start().ready()
                wait_until(functools.partial(is_sound, cluster, node), f"the damage in a {kind} is gone", cluster)
                replaced += repairs(node) > before
                kinds[kind] += 1
        print(f"{rounds} rounds {dict(kinds)}: {replaced} replaced a replica, with no command of an operator")
        load.report()


def run_large(binary: str, mib: int, chance: random.Random) -> None:
    """Damages the first segment of a large shard, and measures its repair."""
    with Cluster(binary, 3, *SCRUB) as cluster:
        fill(cluster, mib)
        node = cluster.nodes[0]
        with Load(cluster) as load:
            flip_bit(min(node.dir.glob("shard-0000000001/*.log")), chance)
            wait_until(lambda: "a replica needs a repair" in node.log.read_text(), "the damage is found", cluster)
            began = time.monotonic()
            wait_until(lambda: repairs(node) > 0, "the replica is repaired", cluster)
            print(f"{mib} MiB repaired in {time.monotonic() - began:.1f} s")
        load.report()


def main() -> None:
    """Runs both parts."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--mib", type=int, default=1024)
    parser.add_argument("--seed", type=int, default=1)
    args = parser.parse_args()
    chance = random.Random(args.seed)
    if args.rounds:
        run_rounds(args.binary, args.rounds, chance)
    if args.mib:
        run_large(args.binary, args.mib, chance)


if __name__ == "__main__":
    main()
