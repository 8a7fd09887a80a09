"""Writes results into the docs: each block replaces the lines between `<!-- figures: NAME -->` and `<!-- end -->`."""

import re
from pathlib import Path

from . import chart, goals, headline, tables
from .catalogue import COMPARISONS
from .layout import CHART, HEADLINES, TABLES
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
        if any(sum(map(bool, measured.get(side, []))) < needed for side in comparison.sides):
            names.append(name)
    return names


def blocks(results: Results) -> dict[str, str]:
    """Returns the text for each pair of markers."""
    texts = {name: tables.render(table, results) for name, table in TABLES.items()}
    run = [
        ["machine", results.machine],
        ["PrkDB", results.build],
        ["others", ", ".join(f"{name} {version}" for name, version in results.versions.items())],
        ["rounds", str(round_count(results))],
    ]
    return texts | {
        "readme-headline": headline.render(HEADLINES, results),
        "run": tables.markdown(["", "the run"], run),
        "machine": f"Clients and servers share {results.machine}.\n",
    }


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
