#!/usr/bin/env python3
"""Upgrades a cluster node by node while clients write, and says whether anything was lost.

usage: upgrade_check.py OLD-BINARY NEW-BINARY [--writers 4]

Three nodes of the old binary start on this machine. One after the other is stopped and started again with the new one, while
clients of both binaries put, delete and read keys of their own and produce events. It fails where a read differs from what
was acknowledged, an event is missing or doubled, or a node ends by itself.
"""

import argparse
import os
import random
import subprocess
import sys
import threading
import time
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster

KEYS_OF_WRITER = 20
BETWEEN_SECONDS = 5
NOT_FOUND = 3


class Writer(threading.Thread):
    """A client with keys of its own, which it compares with what was acknowledged."""

    def __init__(self, name: str, binary: str, servers: str) -> None:
        super().__init__()
        self.name, self.binary, self.servers = name, binary, servers
        self.is_over = False
        self.calls = 0
        self.unknown = 0
        self.wrong: list[str] = []
        # What a key may have: more than one value after a write whose outcome is unknown.
        self.may_have: dict[str, set[str | None]] = {}
        self.produced: list[str] = []
        self.maybe_produced: list[str] = []

    def call(self, *words: str, stdin: str = "") -> tuple[int, str]:
        """Runs a command; returns its exit code and what it printed."""
        self.calls += 1
        command = [self.binary, "--server", self.servers, "--timeout", "10s", *words]
        done = subprocess.run(command, input=stdin, text=True, capture_output=True)
        return done.returncode, done.stdout.removesuffix("\n")

    def write(self, key: str, value: str | None) -> None:
        """Puts or deletes a key."""
        words = ["delete", key] if value is None else ["put", key, value]
        code, _ = self.call(*words)
        if code == 0 or (value is None and code == NOT_FOUND):
            if code == NOT_FOUND and None not in self.may_have.get(key, {None}):
                self.wrong.append(f"delete {key}: not found, but it had {self.may_have[key]}")
            self.may_have[key] = {value}
        else:
            self.unknown += 1
            self.may_have[key] = self.may_have.get(key, {None}) | {value}

    def read(self, key: str) -> None:
        """Compares a key with what it may have."""
        code, found = self.call("get", key)
        if code not in (0, NOT_FOUND):
            self.unknown += 1
            return
        value = found if code == 0 else None
        known = self.may_have.get(key, {None})
        if value not in known:
            self.wrong.append(f"get {key}: {value}, but it may have {known}")
        self.may_have[key] = {value}

    def produce(self, event: str) -> None:
        """Produces one event."""
        code, _ = self.call("produce", "events", "-", "--format", "lines", stdin=f"{event}\n")
        (self.maybe_produced if code else self.produced).append(event)
        self.unknown += code != 0

    def run(self) -> None:
        """Writes and reads until told to end."""
        chance = random.Random(self.name)
        number = 0
        while not self.is_over:
            number += 1
            key = f"{self.name}-{chance.randrange(KEYS_OF_WRITER)}"
            self.write(key, None if chance.random() < 0.3 else f"v{number}")
            self.read(f"{self.name}-{chance.randrange(KEYS_OF_WRITER)}")
            self.produce(f"{self.name}-{number}")


def judge(writers: list[Writer], binary: str, servers: str) -> list[str]:
    """Compares everything that is stored with what was acknowledged."""
    wrong = [line for writer in writers for line in writer.wrong]
    for writer in writers:
        writer.wrong = []
        for key in list(writer.may_have):
            writer.read(key)
        wrong += writer.wrong
    consume = [binary, "--server", servers, "consume", "events", "--exit-at-end", "--no-headers", "--columns", "value"]
    stored = Counter(subprocess.run(consume, check=True, text=True, capture_output=True).stdout.split())
    for writer in writers:
        wrong += [f"event {event} is lost" for event in writer.produced if event not in stored]
    return wrong + [f"event {event} is stored {times} times" for event, times in stored.items() if times > 1]


def main() -> None:
    """Runs the upgrade."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old")
    parser.add_argument("new")
    parser.add_argument("--writers", type=int, default=4)
    args = parser.parse_args()
    old, new = os.path.realpath(args.old), os.path.realpath(args.new)
    with Cluster(old, 3) as cluster:
        servers = ",".join(cluster.addresses)
        writers = [Writer(f"w{number}", (old, new)[number % 2], servers) for number in range(args.writers)]
        cluster.run("collection create events")
        try:
            for writer in writers:
                writer.start()
            for node in cluster.nodes:
                time.sleep(BETWEEN_SECONDS)
                node.stop()
                node.binary = new
                node.start().ready()
            time.sleep(BETWEEN_SECONDS)
        finally:
            for writer in writers:
                writer.is_over = True
        for writer in writers:
            writer.join()
        wrong = judge(writers, new, servers)
        for node in cluster.nodes:
            node.stop()
    calls, unknown = sum(writer.calls for writer in writers), sum(writer.unknown for writer in writers)
    print(f"{calls} calls, {unknown} without an answer, {len(wrong)} wrong")
    if wrong:
        sys.exit("\n".join(["FAILED", *wrong[:20]]))


if __name__ == "__main__":
    main()
