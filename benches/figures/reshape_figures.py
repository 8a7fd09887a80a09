#!/usr/bin/env python3
"""Splits and moves a partition under load, and says how long that takes and what writers notice.

usage: reshape_figures.py PRKDB-BINARY [--keys 1000000] [--nodes 3] [--client OLDER-BINARY]

A range with --keys values of 1 KiB, and before that one with a tenth of them, is split in the middle. Its upper half then moves
to another shard. With --client, that binary produces and consumes instead, while the partitions of a hashed collection move.
It fails where a call of a client fails, or a record is lost, doubled or out of order.
"""

import argparse
import json
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster, memory_mib

VALUE = "v" * 1064


def partitions(cluster: Cluster, name: str) -> list[dict[str, Any]]:
    """Returns the partitions of a collection."""
    return list(json.loads(cluster.run(f"collection describe {name} -o json"))["partitions"])


def wait_for(holds: Callable[[], bool], what: str, seconds: float = 1800) -> None:
    """Waits for a condition."""
    deadline = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > deadline:
            raise SystemExit(f"FAILED: waited in vain until {what}")
        time.sleep(0.1)


class Writer(threading.Thread):
    """Writes one key again and again through one `produce`, and notes the longest wait for an acknowledgement."""

    def __init__(self, cluster: Cluster, name: str, key: str) -> None:
        super().__init__(daemon=True)
        command = [cluster.binary, "produce", name, "--format", "delimited", "--print-offsets", "-o", "ndjson", "--linger", "0"]
        self.process = subprocess.Popen(command, env=cluster.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        cluster.callback(self.process.kill)
        self.key, self.count, self.longest, self.is_over = key, 0, 0.0, False
        self.start()

    def run(self) -> None:
        """Writes until the end."""
        assert self.process.stdin and self.process.stdout
        while not self.is_over:
            began = time.monotonic()
            print(f"{self.key},{self.count}", file=self.process.stdin, flush=True)
            if not self.process.stdout.readline():
                return
            self.count, self.longest = self.count + 1, max(self.longest, time.monotonic() - began)
            time.sleep(0.005)
        self.process.stdin.close()

    def take_longest(self) -> float:
        """Returns the longest wait since the last call."""
        count = self.count
        wait_for(lambda: self.count > count + 1, "a write is acknowledged", 60)
        longest, self.longest = self.longest, 0.0
        return longest


def load(cluster: Cluster, name: str, keys: int) -> None:
    """Fills a collection, in an order that is not that of the keys."""
    command = [cluster.binary, "-q", "batch-put", "-c", name, "--format", "delimited"]
    with subprocess.Popen(command, env=cluster.env, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True) as process:
        assert process.stdin
        process.stdin.writelines(f"k{number * 7919 % keys:09},{VALUE}\n" for number in range(keys))
    if process.returncode:
        raise SystemExit("FAILED: batch-put")


def split_and_move(binary: str, nodes: int, keys: int) -> float:
    """Prints the figures of one size, and returns its seconds."""
    with Cluster(binary, nodes, "--shards", "3") as cluster:
        cluster.run("rebalance --wait")
        cluster.run("collection create big --partitioner range")
        load(cluster, "big", keys)
        writers = [Writer(cluster, "big", key) for key in ("a", "z")]

        def memory() -> float:
            return max(memory_mib(node.process.pid, "RssAnon") for node in cluster.nodes)

        def measure(what: str, line: str, is_done: Callable[[], bool]) -> float:
            began, peaks = time.monotonic(), [memory()]

            def has_ended() -> bool:
                peaks.append(memory())
                return is_done()

            if line:
                cluster.run(line)
            wait_for(has_ended, f"the {what} has ended")
            seconds, pause = time.monotonic() - began, max(writer.take_longest() for writer in writers)
            print(f"{keys} keys, {what}: {seconds:.1f} s, longest pause {pause:.2f} s, {peaks[0]:.0f} to {max(peaks):.0f} MiB")
            return seconds

        def state() -> str:
            return str(partitions(cluster, "big")[1]["state"])

        max(writer.take_longest() for writer in writers)
        seconds = measure("split", "partition split big:0 --auto --yes", lambda: state() != "splitting")
        seconds += measure("move of the upper half", "", lambda: state() == "ok")
        line = "partition move big:0 --to-shard 3"
        measure("move of the parent", line, lambda: partitions(cluster, "big")[0]["shard"] == 3)
        for writer in writers:
            writer.is_over = True
            writer.join()
            if writer.process.wait() or cluster.run(f"get -c big {writer.key}").strip() != str(writer.count - 1):
                raise SystemExit("FAILED: a write is lost")
        if json.loads(cluster.run("scan -c big --count -o json"))["count"] != keys + 2:
            raise SystemExit("FAILED: keys are lost")
        return seconds


def older_client(binary: str, nodes: int, client: str) -> None:
    """Moves each partition to each shard while another binary produces and consumes."""
    with Cluster(binary, nodes, "--shards", "3") as cluster:
        cluster.run("rebalance --wait")
        cluster.run("collection create events --movable")
        (cluster.home / "input").write_text("".join(f"k{number % 100},{number}\n" for number in range(60_000)))
        with (cluster.home / "read").open("w") as output:
            reading = [client, "consume", "events", "--count", "60000", "-o", "ndjson"]
            consumer = cluster.spawn(*reading, stdout=output.fileno())
        producer = cluster.spawn(client, *"produce events input --format delimited --rate 2000 --batch-size 20".split())
        moves = 0
        while producer.poll() is None:
            target = partitions(cluster, "events")[moves % 3]["shard"] % 3 + 1
            cluster.run(f"partition move events:{moves % 3} --to-shard {target} --wait")
            moves += 1
        if producer.returncode or consumer.wait(120):
            raise SystemExit("FAILED: the older client gave up")
        rows = [json.loads(line) for line in (cluster.home / "read").read_text().splitlines()]
        values = [int(row["value"]) for row in sorted(rows, key=lambda row: int(row["key"][1:]))]
        if values != sorted(range(60_000), key=lambda number: number % 100):
            raise SystemExit("FAILED: records are lost, doubled or out of order")
        print(f"{moves} moves, {len(rows)} records: none lost, doubled or out of order")


def main() -> None:
    """Runs what the arguments ask for."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--client")
    args = parser.parse_args()
    if args.client:
        older_client(args.binary, args.nodes, args.client)
        return
    small, large = (split_and_move(args.binary, args.nodes, keys) for keys in (args.keys // 10, args.keys))
    print(f"ten times the keys take {large / small:.1f} times as long")


if __name__ == "__main__":
    main()
