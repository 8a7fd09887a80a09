"""The goals of speed, and the table that sets two builds against them."""

import statistics
from dataclasses import dataclass

from .catalogue import OWN_SIDES, OWN_STORES
from .results import OTHER, Results
from .tables import NOT_MEASURED, markdown, ratios, spread, terms


@dataclass(frozen=True)
class Ratio:
    """A ratio, written as a cell of `tables`, and the limit that its median must keep.

    If the cell has only one side, the ratio is that of the first build to the second build.
    """

    label: str
    cell: str
    limit: float
    is_upper_limit: bool = False

    def rounds(self, results: Results, build: str) -> list[list[float | None]]:
        """Returns the dividends and the divisors. Both builds share the rounds of a peer."""
        own = OWN_SIDES + OWN_STORES
        both = [results.rounds(name, side + build * (side in own), figure) for name, side, figure in terms(self.cell)]
        if len(both) == 1:
            [(name, side, figure)] = terms(self.cell)
            both.append(results.rounds(name, side + OTHER, figure))
        return both

    def holds(self, results: Results) -> bool | None:
        """Returns whether the first build keeps the limit; None if it was not measured."""
        if not (rounds := ratios(*self.rounds(results, ""))):
            return None
        median = statistics.median(rounds)
        return median <= self.limit if self.is_upper_limit else median >= self.limit


@dataclass(frozen=True)
class Goal:
    """Ratios that must all keep their limits, or of which one is enough."""

    ratios: list[Ratio]
    needs_all: bool = True


def sustained(comparison: str, keys: str) -> Goal:
    """Returns the goal for the fifth minute of random puts."""
    rate = Ratio(f"puts/s on five million {keys}: fifth minute / first ten seconds", f"{comparison} late/early rate", 0.8)
    return Goal([rate, Ratio("their p99, ms", f"{comparison} late/early p99_ms", 2, is_upper_limit=True)])


GOALS = {
    "produce": Goal([Ratio("produce, MB/s: PrkDB / loop of writes and syncs", "produce prkdb/loop disk_mb_s", 1.2)]),
    "produce-cpu": Goal([Ratio("produce, CPU s/GB: node / loop", "produce prkdb/loop cpu_s_gb", 0.8, is_upper_limit=True)]),
    "batches": Goal([Ratio("large batches, MB/s: PrkDB / Kafka, not synced", "batches prkdb/kafka-cache mb_s", 1)]),
    "followed": Goal(
        [
            Ratio("large batches with a consumer, MB/s: PrkDB / Kafka, not synced", "followed prkdb/kafka-cache mb_s", 1),
            Ratio("their server CPU, s/GB", "followed prkdb/kafka-cache cpu_s_gb", 1, is_upper_limit=True),
        ]
    ),
    "backlog": Goal(
        [
            Ratio("consume, MB/s: from the disk / from memory", "backlog cold/cached read_mb_s", 0.9),
            Ratio("or: from the disk / loop of direct reads", "backlog cold/loop read_disk_mb_s", 0.8),
        ],
        needs_all=False,
    ),
    "partitions": Goal(
        [Ratio("100 partitions, p99, ms: PrkDB / Kafka, not synced", "partitions prkdb/kafka-cache p99_ms", 0.5, True)]
    ),
    "put-64": Goal([Ratio("64 in flight, puts/s: one stream / Valkey's pipeline", "put-64 prkdb/pipeline rate", 0.8)]),
    "get-64": Goal([Ratio("64 in flight, gets/s: one stream / Valkey's pipeline", "get-64 prkdb/pipeline rate", 0.55)]),
    "connections": Goal([Ratio("64 connections, puts/s: PrkDB / Valkey", "put-64 connections/valkey rate", 0.7)]),
    "get-three": Goal(
        [Ratio("three nodes, CPU µs for a get: this build / the other", "get-three three cpu_us", 0.5, is_upper_limit=True)]
    ),
    "embedded": Goal([Ratio("embedded, 256 in flight, puts/s: this build / the other", "embedded-puts in-flight puts_s", 2)]),
    "sustained": sustained("sustained", "keys"),
    "compacted": sustained("compacted", "compacted keys"),
    "neighbour": Goal(
        [Ratio("producer's p99, ms: beside a consumer of 10 GB / alone", "neighbour prkdb p99_ms/alone_p99_ms", 2, True)]
    ),
}


def needed_sides(names: list[str]) -> dict[str, set[str]]:
    """Returns the comparisons of these goals, with the sides that they need."""
    needed: dict[str, set[str]] = {}
    for ratio in (ratio for name in names for ratio in GOALS[name].ratios):
        for comparison, side, _ in terms(ratio.cell):
            needed.setdefault(comparison, set()).add(side)
    return needed


def verdict(goal: Goal, results: Results) -> str:
    """Says whether the first build meets a goal."""
    holds = [ratio.holds(results) for ratio in goal.ratios]
    if all(holds) or (any(holds) and not goal.needs_all):
        return "met"
    return NOT_MEASURED if None in holds and not (goal.needs_all and False in holds) else "**missed**"


def table(results: Results, names: list[str] | None = None) -> str:
    """Returns these goals, or all that were measured, with the figures of both builds."""
    has_other = any(side.endswith(OTHER) for sides in results.comparisons.values() for side in sides)
    rows = []
    for name, goal in GOALS.items():
        if name not in names if names else all(ratio.holds(results) is None for ratio in goal.ratios):
            continue
        for number, ratio in enumerate(goal.ratios):
            row = ["" if number else name, ratio.label]
            for build in ["", OTHER][: 1 + has_other]:
                both = ratio.rounds(results, build)
                medians = [spread([value for value in each if value is not None], has_range=False) for each in both]
                row += [" / ".join(medians), spread(ratios(*both))]
            limit = f"{'at most' if ratio.is_upper_limit else 'at least'} {float(ratio.limit)}"
            rows.append([*row, limit, "" if number else verdict(goal, results)])
    header = ["", "work", "this build", "ratio", *["the other", "its ratio"] * has_other, "goal", "verdict"]
    note = f"\nThe goals are for the full loads, but this run had --scale {results.scale:g}\n" if results.scale != 1 else ""
    return markdown(header, rows) + note if rows else ""
