"""Writes results into the docs: each block replaces the lines between `<!-- figures: NAME -->` and `<!-- end -->`."""

import re
from pathlib import Path

from . import chart, goals, sources, tables
from .layout import CHART, TABLES, TASKS
from .results import Results

TOPICS = ["streams", "keys", "clusters", "embedded"]
PAGES = ["README.md", "docs/benchmarks.md", *(f"docs/benchmarks/{name}.md" for name in TOPICS)]
CHART_FILE = "docs/benchmarks/chart.svg"
RESULTS_FILE = "benches/results/comparisons.json"
PUBLISHED_SCALE_MIN = 0.1
MARKED = re.compile(r"(<!-- figures: (\S+) -->\n)(?:(?!<!-- figures: ).)*?(<!-- end -->)", re.S)


def blocks(results: Results) -> dict[str, str]:
    """Returns the text for each pair of markers."""
    texts = {name: tables.render(sources.annotated(table, results), results) for name, table in TABLES.items()}
    readme = TABLES["readme-headline"]
    texts["readme-headline"] = tables.render(readme, results)
    return texts | {"run": sources.runs_table(results), "machine": sources.machine(readme, results)}


def publish(results: Results, project: Path) -> None:
    """Writes the pages, the chart and the raw results. Changes nothing, and raises ValueError, if it cannot write all."""
    for name in (name for run in results.runs() for name in run.comparisons):
        if (scale := results.scale_of(name)) < PUBLISHED_SCALE_MIN:
            raise ValueError(f"{name} ran with --scale {scale}, which is too short to publish: use {PUBLISHED_SCALE_MIN} or more")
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
    detailed = {name: table for name, table in TABLES.items() if "headline" not in name} | {"tasks": TASKS}
    shown = {name: tables.render(table, results, only_measured=True) for name, table in detailed.items()}
    shown["beside the other build"] = tables.beside_other(results)
    shown["goals"] = goals.table(results)
    return "\n".join(f"## {name}\n\n{text}" for name, text in shown.items() if text)
