#!/usr/bin/env python3
"""Measures ten times the usual number of partitions, collections and idle consumers, and prints a Markdown table.

usage: scale_figures.py PRKDB-BINARY [--rounds 3]

An optimised build, on a machine that does nothing else. Each measurement has a new node.
"""

import argparse
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster, first_line

RECORDS = 100_000


def timed(work: Callable[[], object]) -> float:
    """Returns the seconds that a function takes."""
    began = time.monotonic()
    work()
    return time.monotonic() - began


def partitions(nodes: Cluster, count: int) -> dict[str, float]:
    """Writes and reads the same records, whose keys spread them over all partitions."""
    Path(nodes.home, "records").write_text("".join(f"key{number},value\n" for number in range(RECORDS)))

    def consume() -> None:
        assert nodes.run("consume t --exit-at-end -o ndjson").count("\n") == RECORDS

    return {
        "create a collection": timed(lambda: nodes.run(f"collection create t --no-index --partitions {count}")),
        f"produce {RECORDS:,} records": timed(lambda: nodes.run("produce t records --format delimited -q")),
        "consume them": timed(consume),
    }


def collections(nodes: Cluster, count: int) -> dict[str, float]:
    """Creates collections, each with a command of its own."""
    return {"create them one by one": timed(lambda: [nodes.run(f"collection create c{number}") for number in range(count)])}


def consumers(nodes: Cluster, count: int) -> dict[str, float]:
    """Starts consumers, each in a process of its own, and sends a record to all of them."""
    nodes.run("put k first")
    began, started = time.monotonic(), []
    for _ in range(count):
        started.append(nodes.spawn(nodes.binary, "consume", "default", "-f", "%v\\n"))
        assert first_line(started[-1]) == "first\n"
    connected = time.monotonic()
    nodes.run("put k second")
    assert all(first_line(consumer) == "second\n" for consumer in started)
    return {"start them one by one": connected - began, "one record reaches all": time.monotonic() - connected}


def main() -> None:
    """Measures all rounds."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    print("| | seconds | with ten times as many | ratio |\n|---|---|---|---|")
    for measure, usual in (partitions, 1000), (collections, 100), (consumers, 100):
        figures: dict[str, dict[int, list[float]]] = defaultdict(lambda: defaultdict(list))
        for count in [usual, 10 * usual] * args.rounds:
            with Cluster(args.binary) as nodes:
                for name, seconds in measure(nodes, count).items():
                    figures[name][count].append(seconds)
        for name, rounds in figures.items():
            few, many = map(statistics.median, rounds.values())
            print(f"| {usual:,} {measure.__name__}: {name} | {few:.3f} | {many:.3f} | {many / few:.1f} |", flush=True)


if __name__ == "__main__":
    main()
