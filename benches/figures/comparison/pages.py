"""Writes results into the docs: each block replaces the lines between `<!-- figures: NAME -->` and `<!-- end -->`."""

import dataclasses
import re
from pathlib import Path

from . import chart, goals, headline, tables
from .catalogue import COMPARISONS, UNPUBLISHED
from .layout import CHART, HEADLINES, TABLES, row
from .results import Results

TOPICS = ["streams", "keys", "operations", "clusters", "shell", "embedded"]
PAGES = ["README.md", "docs/benchmarks.md", *(f"docs/benchmarks/{name}.md" for name in TOPICS)]
CHART_FILE = "docs/benchmarks/chart.svg"
RESULTS_FILE = "benches/results/comparisons.json"
ROUNDS_MIN = 3
MARKED = re.compile(r"(<!-- figures: (\S+) -->\n)(?:(?!<!-- figures: ).)*?(<!-- end -->)", re.S)


def round_count(results: Results) -> int:
    """Returns the number of rounds that a comparison needs in order to be published."""
    return max([ROUNDS_MIN, *(len(rounds) for sides in results.comparisons.values() for rounds in sides.values())])


def incomplete(results: Results) -> list[str]:
    """Returns the comparisons in which a side or a round is missing, or has failed."""
    names = []
    for name, comparison in COMPARISONS.items():
        needed = 1 if comparison.has_one_round else round_count(results)
        measured = results.comparisons.get(name, {})
        if name not in UNPUBLISHED and any(sum(map(bool, measured.get(side, []))) < needed for side in comparison.sides):
            names.append(name)
    return names


def updated(results: Results, update: Results) -> Results:
    """Adds a later run of some sides. Raises ValueError if that run is shortened or incomplete."""
    update = update.without_other()
    for name, sides in update.comparisons.items():
        needed = 1 if COMPARISONS[name].has_one_round else ROUNDS_MIN
        if update.scale != 1 or any(sum(map(bool, rounds)) < needed for rounds in sides.values()):
            raise ValueError(f"cannot publish a shortened or incomplete run of {name}: repeat it with {needed} full rounds")
    return dataclasses.replace(results, updates=[*results.updates, update])


def source(table: tables.Table, results: Results) -> str:
    """Returns the commit and the machine of a table's rows. Raises ValueError if a row mixes two runs."""
    labels: dict[int, list[str]] = {}
    for label, *cells in table.rows:
        runs = {results.run_of(name, side) for cell in cells if cell for name, side, _ in tables.terms(cell)}
        if len(runs) > 1:
            raise ValueError(f"the row '{label}' would compare two runs: repeat all its sides together")
        labels.setdefault(runs.pop(), []).append(label)
    # The run with the most rows comes first, and does not list them.
    texts: list[str] = []
    for at in sorted(labels, key=lambda at: (-len(labels[at]), at)):
        build = results.runs()[at].build.rpartition(" of ")[2]
        rows = " and ".join(f'"{label}"' for label in labels[at]) + ": " if texts else ""
        texts.append(f"{rows}{build}, [machine {at + 1}](../benchmarks.md#method)")
    text = "; ".join(texts)
    return f"\n{text[0].upper()}{text[1:]}.\n"


def run_table(results: Results) -> str:
    """Returns the machine and the builds of each run. An update lists only the peers whose version has changed."""
    rows = []
    for at, run in enumerate(results.runs()):
        peers = [f"{name} {version}" for name, version in run.versions.items() if not at or results.versions.get(name) != version]
        machine = "the same type" if at and run.machine == results.machine else run.machine
        rows.append([f"{at + 1}: {machine}", run.build, ", ".join(peers) or "the same", str(round_count(run))])
    return tables.markdown(["machine", "PrkDB", "others", "rounds"], rows)


def is_published(table: tables.Table) -> bool:
    """Returns whether the docs have a table."""
    cells = (cell for _, *cells in table.rows for cell in cells if cell)
    return UNPUBLISHED.isdisjoint(name for cell in cells for name, _, _ in tables.terms(cell))


def blocks(results: Results) -> dict[str, str]:
    """Returns the text for each pair of markers."""
    published = {name: table for name, table in TABLES.items() if is_published(table)}
    texts = {name: tables.render(table, results) + source(table, results) for name, table in published.items()}
    # The README does not show the commits and machines, but its rows must not mix two runs either.
    source(tables.Table([], [row(each.load, *each.parts()) for each in HEADLINES]), results)
    return texts | {"readme-headline": headline.render(HEADLINES, results), "run": run_table(results)}


def publish(results: Results, project: Path) -> None:
    """Writes the pages, the chart and the raw results. Changes nothing, and raises ValueError, if it cannot write all."""
    if results.scale != 1:
        raise ValueError(f"cannot publish a run with --scale {results.scale:g}: measure again without that option")
    if names := incomplete(results):
        raise ValueError(
            f"cannot publish an incomplete run: repeat `{' '.join(names)} --rounds {round_count(results)}` with the same binary,"
            " and pass both files to --publish"
        )
    results = results.without_other()
    texts, pages = blocks(results), {project / page: (project / page).read_text() for page in PAGES}
    marked = sorted(match[2] for text in pages.values() for match in MARKED.finditer(text))
    if marked != sorted(texts):
        wrong = sorted(name for name in {*marked, *texts} if marked.count(name) != (name in texts))
        raise ValueError(f"each table needs one pair of markers in {', '.join(PAGES)}: check {', '.join(wrong)}")
    for path, text in pages.items():
        path.write_text(MARKED.sub(lambda match: f"{match[1]}\n{texts[match[2]]}\n{match[3]}", text))
    (project / CHART_FILE).write_text(chart.render(CHART, results))
    results.write(project / RESULTS_FILE)


def report(results: Results) -> str:
    """Returns the measured rows of all tables, the figures of a second build, and the goals."""
    shown = {name: tables.render(table, results, only_measured=True) for name, table in TABLES.items()}
    shown["beside the other build"] = tables.beside_other(results)
    shown["goals"] = goals.table(results)
    return "\n".join(f"## {name}\n\n{text}" for name, text in shown.items() if text)
