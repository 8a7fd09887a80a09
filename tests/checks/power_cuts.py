#!/usr/bin/env python3
"""Cuts the power under a node, on a real file system, again and again, and looks for what was acknowledged.

usage: power_cuts.py PRKDB-BINARY [--cuts 30] [--seed N] [--direct-writes]

Needs root: ext4 on a loop device is shut down (lib/power.py), half of the times after its journal was flushed and half
without. The node dies with it, or in a third of the cuts runs on for a moment and meets the errors. Then the file
system is unmounted, so that nothing of it is left in memory, and mounted again: its journal is replayed, and what was
not synced is gone. The node is started on what is left. Segments and checkpoints are small, one collection is
compacted and one has a retention, so that rolling, checkpoints and cleanings are under way all the time.

Fails if an acknowledged value or event is not there, if an event stands twice or out of order, or if the node does
not start. What was under way may be there or not; a value is the last one acknowledged or one sent after it.

With --direct-writes many events are large, and each cut waits until the node has logged a group that it wrote past the
page cache. In every second life the node has that option. In the others nobody puts, so that it chooses direct writes by itself.
"""

import argparse
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import TIME_LIMIT_SECONDS
from lib.nodes import Node as BaseNode
from lib.power import LOG_FLUSH, NO_LOG_FLUSH, cut_power

KEYS = 60
DIRECT = '"direct":true'


def say(text):
    print(text, flush=True)


def fail(text):
    raise SystemExit(f"FAILED: {text}")


class Disk:
    """A file system that can be shut down."""

    def __init__(self, work):
        self.image, self.at = os.path.join(work, "image"), os.path.join(work, "disk")
        os.mkdir(self.at)
        # A node that is killed every second or two cleans less than it writes: in 500 cuts that is about 1 GB.
        subprocess.run(["truncate", "-s", "4G", self.image], check=True)
        subprocess.run(["mkfs.ext4", "-q", "-F", "-m", "0", self.image], check=True)
        self.mount()

    def mount(self):
        subprocess.run(["mount", "-o", "loop", self.image, self.at], check=True)

    def unmount(self):
        for _ in range(100):
            if subprocess.run(["umount", self.at], stderr=subprocess.DEVNULL).returncode == 0:
                return
            time.sleep(0.05)
        fail("the file system cannot be unmounted")


class Node(BaseNode):
    def __init__(self, binary, work, is_direct):
        options = ["--segment-bytes", "128KiB"]
        if is_direct:
            # A large group must fit behind others, to share its first block with them.
            options = ["--segment-bytes", "2MiB", "--log-level", "info,prkdb_driver=trace"]
        super().__init__(binary, work, *options, "--checkpoint-bytes", "128KiB", "--log-format", "json",
                         name="disk/data", http="none")

    def times_logged(self, words):
        return self.log.read_text(errors="replace").count(words)

    def wait_for_direct_write(self):
        before, limit = self.times_logged(DIRECT), time.monotonic() + TIME_LIMIT_SECONDS
        while self.times_logged(DIRECT) == before:
            if time.monotonic() > limit:
                fail("no group is written past the page cache")
            time.sleep(0.02)

    def command(self, *words):
        return [self.binary, "--server", self.server, "--retries", "0", *words]

    def run(self, *words):
        return subprocess.run(self.command(*words), capture_output=True, text=True)

    def must(self, *words):
        done = self.run(*words)
        if done.returncode != 0:
            fail(f"{' '.join(words)}: {done.stderr}")
        return done.stdout


class Puts(threading.Thread):
    """Puts values under keys of its own, one after the other, until the first that fails."""

    def __init__(self, node, number, known):
        super().__init__()
        self.node, self.number, self.known = node, number, known
        self.acked, self.in_doubt = 0, None

    def run(self):
        rng = random.Random(self.number * 7919 + len(self.known))
        while True:
            key = f"key-{self.number}-{rng.randrange(KEYS)}"
            value = f"{rng.getrandbits(64):016x}" * rng.randrange(1, 60)
            self.in_doubt = (key, value)
            if self.node.run("put", key, value, "-c", "compacted").returncode != 0:
                return
            self.known[key] = value
            self.in_doubt = None
            self.acked += 1


class Events(threading.Thread):
    """Appends numbered events as fast as they are acknowledged."""

    def __init__(self, node, first, large_every):
        super().__init__()
        self.large_every = large_every
        self.node, self.first, self.last_acked, self.sent = node, first, None, first

    def run(self):
        command = self.node.command("produce", "events", "-", "--print-offsets", "-o", "ndjson", "--batch-size", "50")
        producer = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                    stderr=subprocess.DEVNULL, text=True)
        writer = threading.Thread(target=self.feed, args=(producer.stdin,))
        writer.start()
        acked = 0
        for line in producer.stdout:
            row = json.loads(line)
            if "offset" in row:
                acked += 1
        producer.wait()
        writer.join()
        # One partition, in order: so many from the first on are acknowledged.
        self.acked = acked

    def feed(self, pipe):
        try:
            while True:
                # A few are so large that their group is written in pieces, or directly.
                length = 600_000 if (self.sent + 1) % self.large_every == 0 else self.sent % 700
                pipe.write(f"event {self.sent} {'x' * length}\n")
                self.sent += 1
                if self.sent % 50 == 0:
                    pipe.flush()
                    time.sleep(0.002)
        except BrokenPipeError:
            pass
        finally:
            try:
                pipe.close()
            except BrokenPipeError:
                pass


def check(node, known, writers, events, acked_events):
    """Returns the events that are there."""
    doubts = dict(writer.in_doubt for writer in writers if writer.in_doubt)
    found = {}
    for line in node.must("scan", "-c", "compacted", "-o", "ndjson").splitlines():
        row = json.loads(line)
        found[row["key"]] = row["value"]
    for key, value in known.items():
        if found.get(key) not in (value, doubts.get(key, value)):
            fail(f"{key} is {found.get(key)!r}, and was {value!r}")
    for key, value in found.items():
        if value not in (known.get(key), doubts.get(key)):
            fail(f"{key} is {value!r}, which nobody put")
    # The retention runs meanwhile, and may remove events that the consumer has not reached yet.
    lines = node.must("consume", "events", "--exit-at-end", "--skip-trimmed", "-o", "ndjson").splitlines()
    rows = [json.loads(line) for line in lines]
    numbers = [int(row["value"].split()[1]) for row in rows]
    if numbers != [row["offset"] for row in rows] or numbers != sorted(set(numbers)):
        fail("events are missing in the middle, stand twice or out of order")
    (partition,) = json.loads(node.must("collection", "describe", "events", "-o", "json"))["partitions"]
    start, end = partition["log_start"], numbers[-1] + 1 if numbers else 0
    if [number for number in numbers if number >= start] != list(range(start, end)):
        fail(f"events between {start} and {end} are missing, and the retention has not removed them")
    if end < acked_events:
        fail(f"{acked_events} events were acknowledged, {end} were read, and the partition is {partition}")
    return found, end


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("binary")
    parser.add_argument("--cuts", type=int, default=30)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--direct-writes", action="store_true")
    args = parser.parse_args()
    rng, binary = random.Random(args.seed), os.path.abspath(args.binary)
    with tempfile.TemporaryDirectory() as work:
        disk, node = Disk(work), Node(binary, work, args.direct_writes)
        try:
            options = ["--direct-writes"] if args.direct_writes else []
            node.start(*options).ready()
            node.must("collection", "create", "compacted", "--partitions", "1", "--cleanup", "compact")
            node.must("collection", "create", "events", "--partitions", "1", "--no-index", "--retention", "400KiB")
            known, there, unanswered, puts = {}, 0, 0, 0
            for cut in range(args.cuts):
                is_unread = args.direct_writes and not options
                writers = [] if is_unread else [Puts(node, number, {}) for number in range(2)]
                for writer in writers:
                    writer.known = known
                events = Events(node, there, (60 if is_unread else 300) if args.direct_writes else 5000)
                for thread in [*writers, events]:
                    thread.start()
                if args.direct_writes:
                    node.wait_for_direct_write()
                time.sleep(rng.uniform(0.05, 1.2 if args.direct_writes else 2.4))
                how, survival = rng.choice([LOG_FLUSH, NO_LOG_FLUSH]), rng.choice([0, 0, 0, 0, 0.02, 0.2])
                cut_power(node.process, disk.at, how, survives=survival > 0)
                time.sleep(survival)
                node.kill()
                for thread in [*writers, events]:
                    thread.join()
                disk.unmount()
                disk.mount()
                options = ["--direct-writes"] if is_unread else []
                node.start(*options).ready()
                puts += sum(writer.acked for writer in writers)
                unanswered += sum(writer.in_doubt is not None for writer in writers) + (events.sent > there + events.acked)
                known, there = check(node, known, writers, events, there + events.acked)
            history = [name for name in os.listdir(f"{disk.at}/data/shard-0000000001") if name.endswith(".history")]
            say(f"{args.cuts} power cuts: {puts} puts and {there} events acknowledged and there, "
                f"{unanswered} writes were under way; {len(history)} segments of history at the end")
            if args.direct_writes:
                say(f"{node.times_logged(DIRECT)} groups were written directly, "
                    f"{node.times_logged('cut a torn tail')} starts cut a torn tail")
            # The run with direct writes is too short to be sure of a cleaning.
            if not (history or args.direct_writes) or puts == 0 or there == 0:
                fail("nothing was cleaned, put or produced: the cuts prove nothing")
        except BaseException:
            print(node.log_end(), file=sys.stderr)
            raise
        finally:
            node.kill()
            disk.unmount()


signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
main()
