"""Turns results into Markdown tables.

A cell is written as `COMPARISON SIDE FIGURE`. `COMPARISON SIDE/SIDE FIGURE` is the ratio of two sides, taken round by round,
and `COMPARISON SIDE FIGURE/FIGURE` that of two figures of one side.
"""

import statistics
from dataclasses import dataclass

from .results import OTHER, Results

NOT_MEASURED = "not measured"


@dataclass(frozen=True)
class Table:
    """A table of the docs. Each row has a label, and then a cell or an empty text for each further column."""

    header: list[str]
    rows: list[list[str]]


def terms(cell: str) -> list[tuple[str, str, str]]:
    """Returns the comparison, the side and the figure of a cell; of a ratio, those of its dividend and its divisor."""
    comparison, sides, figures = cell.split()
    return [(comparison, side, figure) for side in sides.split("/") for figure in figures.split("/")]


def values(results: Results, cell: str) -> list[float]:
    """Returns a cell's value in each round that has one."""
    own, *base = (results.rounds(*term) for term in terms(cell))
    return ratios(own, *base) if base else [value for value in own if value is not None]


def ratios(own: list[float | None], base: list[float | None]) -> list[float]:
    """Divides the figures of the rounds that have both."""
    return [value / by for value, by in zip(own, base, strict=False) if value is not None and by]


def number(value: float) -> str:
    """Rounds to three digits, and below 1 to two, since runs differ by more."""
    rounded = float(f"{value:.3g}" if value >= 1 else f"{value:.2g}")
    if rounded >= 100 or not rounded:
        return f"{rounded:,.0f}"
    return f"{rounded:#.3g}" if rounded >= 1 else f"{rounded:#.2g}"


def spread(rounds: list[float], has_range: bool = True) -> str:
    """Formats the median, and the range of several rounds."""
    if not rounds:
        return NOT_MEASURED
    median = number(statistics.median(rounds))
    return f"{median} ({number(min(rounds))}-{number(max(rounds))})" if has_range and len(rounds) > 1 else median


def markdown(header: list[str], rows: list[list[str]]) -> str:
    """Lays out a table."""
    lines = ["|" + "".join(f" {text} |" if text else " |" for text in row) for row in [header, *rows]]
    return "\n".join([lines[0], "|---" * len(header) + "|", *lines[1:]]) + "\n"


def render(table: Table, results: Results, only_measured: bool = False) -> str:
    """Fills in a table. With `only_measured`, it leaves out the rows without any figure, and a table without rows."""
    rows = [[label, *(cell and spread(values(results, cell)) for cell in cells)] for label, *cells in table.rows]
    if only_measured:
        rows = [row for row in rows if set(row[1:]) - {"", NOT_MEASURED}]
    return markdown(table.header, rows) if rows else ""


def beside_other(results: Results) -> str:
    """Returns every figure of the second build beside that of the first."""
    rows = []
    for name, sides in results.comparisons.items():
        for side in (side for side in sides if side + OTHER in sides):
            for figure in dict.fromkeys(figure for figures in sides[side] for figure in figures):
                own, other = (results.rounds(name, each, figure) for each in (side, side + OTHER))
                cells = [[value for value in each if value is not None] for each in (own, other)]
                rows.append([f"{name} {side} {figure}", *map(spread, cells), spread(ratios(own, other))])
    return markdown(["", "this build", "the other", "this / other"], rows) if rows else ""
