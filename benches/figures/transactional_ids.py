#!/usr/bin/env python3
"""Measures the node's CPU for a new transactional id, beside few other ids and beside many.

usage: transactional_ids.py PRKDB-BINARY [FEW MANY]     default: 3000 300000

Like the tasks of a Flink job, 100 connections each take a new id at a time. Each round has a new node with FEW ids, and
uses the one node with MANY. The table has the median of the rounds, and the CPU that each node uses while it is idle.
"""

import contextlib
import socket
import statistics
import struct
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import TIME_LIMIT_SECONDS, Node, free_addresses, memory_mib

TASKS = 100
ROUNDS = 5
IDS_OF_A_ROUND = 1000
IDLE_SECONDS = 5
# Requests that each connection sends ahead while the node is filled.
AHEAD = 10


class Job:
    """The connections of a job to one node."""

    def __init__(self, node: Node, tasks: list[socket.socket]) -> None:
        self.pid, self.tasks, self.checkpoint = node.process.pid, tasks, 0
        self.answers = [task.makefile("rb") for task in tasks]

    def cpu_seconds(self) -> float:
        """Returns the node's processor time. A round is too short for the ticks of /proc/PID/stat."""
        return time.clock_gettime(~self.pid << 3 | 2)

    def take(self, count: int, ahead: int = 1) -> None:
        """Takes new ids."""
        last = self.checkpoint + count // TASKS
        while checkpoints := range(self.checkpoint, min(self.checkpoint + ahead, last)):
            for number, task in enumerate(self.tasks):
                task.sendall(b"".join(init_request(f"flink-sink-{number}-{checkpoint}") for checkpoint in checkpoints))
            for answers in self.answers * len(checkpoints):
                if code := struct.unpack(">12xh10x", answers.read(24))[0]:
                    raise SystemExit(f"FAILED: error {code} for a new id beside {self.checkpoint * TASKS:,} others")
            self.checkpoint = checkpoints.stop

    def microseconds_for_an_id(self) -> float:
        """Runs one round."""
        before = self.cpu_seconds()
        self.take(IDS_OF_A_ROUND)
        return (self.cpu_seconds() - before) * 1e6 / IDS_OF_A_ROUND

    def at_rest(self) -> str:
        """Returns the cells with the CPU of the idle node, and its memory."""
        before = self.cpu_seconds()
        time.sleep(IDLE_SECONDS)
        return f"{(self.cpu_seconds() - before) * 1000 / IDLE_SECONDS:.1f} | {memory_mib(self.pid, 'RssAnon'):.0f}"


def init_request(name: str) -> bytes:
    """Returns an InitProducerId request."""
    request = struct.pack(">hhihh", 22, 1, 0, -1, len(name)) + name.encode() + struct.pack(">i", 900_000)
    return struct.pack(">i", len(request)) + request


@contextlib.contextmanager
def job_with(binary: str, ids: int) -> Iterator[Job]:
    """Starts a node, and fills it with ids."""
    (kafka,) = free_addresses(1)
    host, port = kafka.split(":")
    with tempfile.TemporaryDirectory() as home, Node(binary, home, f"--kafka={kafka}") as node, contextlib.ExitStack() as stack:
        tasks = [stack.enter_context(socket.create_connection((host, int(port)), TIME_LIMIT_SECONDS)) for _ in range(TASKS)]
        job = Job(node, tasks)
        # The first id creates the collection of the ids, and may have to be repeated meanwhile.
        for _ in range(TIME_LIMIT_SECONDS):
            tasks[0].sendall(init_request("first"))
            if job.answers[0].read(24)[12:14] == bytes(2):
                break
            time.sleep(1)
        job.take(ids, AHEAD)
        yield job


def main() -> None:
    """Prints the table."""
    if len(sys.argv) not in (2, 4):
        raise SystemExit(__doc__)
    binary, (few, many) = sys.argv[1], map(int, sys.argv[2:] or (3000, 300_000))
    costs: dict[int, list[float]] = {few: [], many: []}
    rest = {}
    with job_with(binary, many) as large:
        rest[many] = large.at_rest()
        for _ in range(ROUNDS):
            with job_with(binary, few) as small:
                costs[few].append(small.microseconds_for_an_id())
                rest[few] = rest.get(few) or small.at_rest()
            costs[many].append(large.microseconds_for_an_id())
    print("| other ids | CPU for a new id, µs | idle CPU, ms a second | memory, MiB |\n|---|---|---|---|")
    for ids, rounds in costs.items():
        print(f"| {ids:,} | {statistics.median(rounds):.0f} ({min(rounds):.0f}-{max(rounds):.0f}) | {rest[ids]} |")
    print(f"\nratio: {statistics.median(costs[many]) / statistics.median(costs[few]):.2f} (goal: at most 2)")


if __name__ == "__main__":
    main()
