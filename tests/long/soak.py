"""Runs three nodes whose live data stays the same while records, keys, transactions, groups and collections come and go.

usage: soak.py PRKDB-BINARY MINUTES

It ends with 1 if a step fails, or if a figure of the last third differs from that of the third before by more than 5 %.
Disk, memory and descriptors are the means of their samples. Checkpoint bytes are those written in the third.

The writers have no producer id, or keep theirs: a shard remembers each producer for a week, up to a limit that an hour does
not reach. That is also why no command of `prkdb` writes records here.
"""

import contextlib
import itertools
import os
import random
import re
import signal
import statistics
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.kafka_wire import Connection, Refused, batch
from lib.nodes import TIME_LIMIT_SECONDS, Cluster, Node, free_addresses, kill, memory_mib

TOLERANCE = 0.05
MIB = 1 << 20
SAMPLE_SECONDS = 2
# Small segments make an hour as long as weeks. Slow elections keep the leader on a busy machine.
OPTIONS = ("--segment-bytes=1MiB", "--checkpoint-bytes=256KiB", "--election-timeout=3s..5s", "--heartbeat=300ms")
COLLECTIONS = {
    "timed": "--no-index --retention 30s --partitions 8",
    "sized": "--no-index --retention 128KiB --partitions 8",
    "paid": "--no-index --retention 30s --partitions 3",
    "resting": "--no-index --partitions 1",
    "state": "--cleanup compact --partitions 1",
    "sessions": "--cleanup compact --ttl 20s --tombstone-retention 30s --partitions 1",
    "changes": "--cleanup compact --no-index --tombstone-retention 30s --partitions 1",
}
STATE_KEYS, CHANGED_KEYS, WORKERS = 2000, 500, 20
RESTING_MIB = 8
# More than the tail cache of a shard holds.
BURST_MIB = 80
# These fill several segments of shard 0, which would otherwise reach its steady number of files only in the last third.
FIRST_TRANSACTIONS, LONG_NAME = 1000, "w" * 1000
# A shard remembers its last 65,536 deleted keys, in a ring buffer of twice that size. The load would take hours to fill it.
FIRST_DELETIONS, DELETED_AT_ONCE = 140_000, 1000
COUNTED = "checkpoints, MiB"
Sample = dict[str, float]


class Load:
    """The steps of the load. Each takes the number of its round."""

    def __init__(self, cluster: Cluster, kafka: list[str]) -> None:
        self.cluster, self.kafka = cluster, kafka
        self.random = random.Random(int(os.environ.get("PRKDB_SEED", "1")))
        self.events = batch([(None, self.random.randbytes(500)) for _ in range(12)])
        self.leader = 0

    def at_leader(self, work: Callable[[Connection], None]) -> None:
        """Does something on a new connection, at one node after the other until none refuses."""
        until = time.monotonic() + TIME_LIMIT_SECONDS
        while True:
            try:
                with contextlib.closing(Connection(self.kafka[self.leader])) as connection:
                    return work(connection)
            except Refused:
                if time.monotonic() > until:
                    raise
                self.leader = (self.leader + 1) % len(self.kafka)
                time.sleep(0.1)

    def produce(self, topic: str, partitions: int, data: bytes) -> None:
        """Appends a batch to each partition."""
        self.at_leader(lambda connection: connection.produce(topic, partitions, data))

    def run(self, line: str) -> None:
        """Runs a command at any node."""
        self.cluster.run(f"-s {self.random.choice(self.cluster.addresses)} --timeout {TIME_LIMIT_SECONDS}s {line}")

    def prepare(self) -> None:
        """Creates the collections, and fills them and the caches."""
        for name, settings in COLLECTIONS.items():
            self.run(f"collection create {name} {settings}")
        large = batch([(None, self.random.randbytes(MIB // 64)) for _ in range(8)])
        for _ in range(RESTING_MIB * 8):
            self.produce("resting", 1, large)
        self.fill_recent_deletions()
        for _ in range(BURST_MIB):
            self.produce("sized", 8, large)
        self.produce("state", 1, batch([(b"%d" % key, bytes(100)) for key in range(STATE_KEYS)]))
        for _ in range(FIRST_TRANSACTIONS):
            self.at_leader(lambda connection: connection.transact(LONG_NAME, "paid", 1, [(None, b"")], commits=True))

    def fill_recent_deletions(self) -> None:
        """Writes and deletes keys until the data shard's list of recent deletions has reached its limit."""
        self.run("collection create deleted --partitions 1")
        for first in range(0, FIRST_DELETIONS, DELETED_AT_ONCE):
            keys = [b"%011d" % key for key in range(first, first + DELETED_AT_ONCE)]
            for value in (b"v", None):
                self.produce("deleted", 1, batch([(key, value) for key in keys]))
        self.run("collection drop deleted --confirm deleted")

    def streams(self, _: int) -> None:
        """Appends events that leave by their age, and others that leave by the size of their partition."""
        self.produce("timed", 8, self.events)
        self.produce("sized", 8, self.events)

    def transaction(self, number: int) -> None:
        """Restarts a worker, which commits or aborts a transaction."""
        name, records = f"worker-{number % WORKERS}", [(None, bytes(100))]
        self.at_leader(lambda connection: connection.transact(name, "paid", 3, records, commits=number % 4 > 0))

    def keys(self, number: int) -> None:
        """Overwrites keys, deletes some, and writes new ones that expire."""
        state = self.random.sample(range(STATE_KEYS), 100)
        self.produce("state", 1, batch([(b"%d" % key, bytes(100)) for key in state]))
        self.produce("sessions", 1, batch([(b"%08d-%02d" % (number, key), bytes(100)) for key in range(30)]))
        changed = self.random.sample(range(CHANGED_KEYS), 50)
        self.produce("changes", 1, batch([(b"%d" % key, bytes(100) if (key + number) % 5 else None) for key in changed]))

    def group(self, number: int) -> None:
        """Reads as a new group, and deletes it."""
        self.run(f"consume timed --group once-{number:06} --commit-on-write --from latest -n 5")
        self.run(f"consumer delete once-{number:06} --yes")

    def collection(self, number: int) -> None:
        """Creates, loads and drops a collection."""
        name = f"job-{number:06}"
        settings, partitions = ("", 1) if number % 2 else ("--no-index", 8)
        self.run(f"collection create {name} {settings} --partitions {partitions}")
        self.produce(name, partitions, batch([(b"%d" % key, bytes(100)) for key in range(100 // partitions)]))
        self.run(f"collection drop {name} --confirm {name}")

    def killed_readers(self, _: int) -> None:
        """Kills a watch and a member of a group once they have read something."""
        member = "consume paid --group killed --commit-on-write --session-timeout 5s --skip-trimmed -f %o\\n"
        for line in ("watch -c state", member):
            command = [self.cluster.binary, "-q", "-s", self.random.choice(self.cluster.addresses), *line.split()]
            output, quiet = subprocess.PIPE, subprocess.DEVNULL
            with subprocess.Popen(command, env=self.cluster.env, stdout=output, stderr=quiet, encoding="latin-1") as reader:
                late = threading.Timer(TIME_LIMIT_SECONDS, kill, [reader])
                late.start()
                has_read = reader.stdout is not None and reader.stdout.read(1)
                late.cancel()
                kill(reader)
            if not has_read:
                raise SystemExit(f"FAILED: prkdb {line} has read nothing")


def repeat(step: Callable[[int], None], seconds: float, stop: threading.Event, counts: Counter[str]) -> None:
    """Runs a step at a steady rate. After a delay it makes up for the missed rounds, so that each third has the same load."""
    began = time.monotonic()
    for number in itertools.count():
        if stop.wait(max(0, began + number * seconds - time.monotonic())):
            return
        try:
            step(number)
            counts[step.__name__] += 1
        except (Exception, SystemExit) as error:
            counts["failed"] += 1
            print(f"{step.__name__} {number}: {error!r}", file=sys.stderr, flush=True)


def sample(node: Node) -> Sample:
    """Returns the figures of a node. Its reserve for a full disk is no part of them."""
    if node.process.poll() is not None:
        raise node.failure("ended by itself")
    disk = 0
    for path in node.dir.glob("*/*"):
        with contextlib.suppress(FileNotFoundError):
            disk += path.stat().st_size
    written = re.findall(r"^prkdb_checkpoint_bytes(?:_total)? (\S+)", node.metrics(), re.M)
    return {
        "disk, MiB": disk / MIB,
        "memory, MiB": memory_mib(node.process.pid, "RssAnon"),
        "descriptors": len(os.listdir(f"/proc/{node.process.pid}/fd")),
        COUNTED: float(written[0]) / MIB,
    }


def watch(nodes: list[Node], seconds: float) -> list[Sample]:
    """Samples the nodes for a time, and returns the figures of each."""
    end, rounds = time.monotonic() + seconds, [[sample(node) for node in nodes]]
    while (left := end - time.monotonic()) > 0:
        time.sleep(min(left, SAMPLE_SECONDS))
        rounds.append([sample(node) for node in nodes])
    return [
        {name: statistics.fmean(it[name] for it in own) for name in own[0]} | {COUNTED: own[-1][COUNTED] - own[0][COUNTED]}
        for own in zip(*rounds, strict=True)
    ]


def judge(thirds: list[list[Sample]]) -> bool:
    """Prints the figures, and returns whether all have levelled off."""
    print("| node | figure | first third | second | last | change |\n|---|---|---|---|---|---|")
    is_level = True
    for number, (first, second, last) in enumerate(zip(*thirds, strict=True), 1):
        for name in first:
            change = last[name] / second[name] - 1 if second[name] else float("inf")
            is_level &= abs(change) <= TOLERANCE
            verdict = "" if abs(change) <= TOLERANCE else ", FAILED"
            print(f"| {number} | {name} | {first[name]:.1f} | {second[name]:.1f} | {last[name]:.1f} | {change:+.1%}{verdict} |")
    return is_level


def main(binary: str, minutes: float) -> bool:
    """Runs the load, and returns whether the nodes have passed."""
    cluster, kafka = Cluster(binary, 3, *OPTIONS), free_addresses(3)
    for node, address in zip(cluster.nodes, kafka, strict=True):
        node.options.append(f"--kafka={address}")
    with cluster:
        load, counts = Load(cluster, kafka), Counter[str]()
        load.prepare()
        plan = {load.streams: 1, load.transaction: 1, load.keys: 2, load.group: 6, load.collection: 5, load.killed_readers: 10}
        stops = {step: threading.Event() for step in plan}
        threads = {
            step: threading.Thread(target=repeat, args=(step, plan[step], stops[step], counts), daemon=True) for step in plan
        }
        for thread in threads.values():
            thread.start()
        thirds = []
        try:
            for number in (1, 2, 3):
                thirds.append(watch(cluster.nodes, minutes * 20))
                print(f"after {minutes * number / 3:g} minutes: {dict(counts)}", flush=True)
        finally:
            # The readers stop first, because they wait for records of the writers.
            for step in reversed(plan):
                stops[step].set()
                threads[step].join()
        is_level = judge(thirds)
        if counts["failed"]:
            print(f"FAILED: {counts['failed']} steps of the load")
        return is_level and not counts["failed"]


if __name__ == "__main__":
    # Stops the nodes, too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(0 if main(sys.argv[1], float(sys.argv[2])) else 1)
