"""Writes results into the docs: each block replaces the lines between `<!-- figures: NAME -->` and `<!-- end -->`."""

import re
from pathlib import Path

from . import chart, goals, tables
from .layout import CHART, TABLES
from .results import Results

PAGES = ["README.md", "docs/benchmarks.md", *(f"docs/benchmarks/{name}.md" for name in ("streams", "keys", "clusters"))]
CHART_FILE = "docs/benchmarks/chart.svg"
RESULTS_FILE = "benches/results/comparisons.json"
MARKED = re.compile(r"(<!-- figures: (\S+) -->\n)(?:(?!<!-- figures: ).)*?(<!-- end -->)", re.S)


def blocks(results: Results) -> dict[str, str]:
    """Returns the text for each pair of markers."""
    count = max((len(rounds) for sides in results.comparisons.values() for rounds in sides.values()), default=0)
    versions = ", ".join(f"{name} {version}" for name, version in results.versions.items())
    facts = [["machine", results.machine], ["PrkDB", results.build], ["others", versions], ["rounds", str(count)]]
    return {name: tables.render(table, results) for name, table in TABLES.items()} | {
        "run": tables.markdown(["measured on", results.date], facts),
        "machine": f"Medians on {results.machine}. Clients and servers share the machine.\n",
    }


def publish(results: Results, project: Path) -> None:
    """Writes the pages, the chart and the raw results. Changes nothing, and raises ValueError, if it cannot write all."""
    if results.scale != 1:
        raise ValueError(f"these results are of --scale {results.scale}, and the docs describe the full loads")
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
    shown = {name: tables.render(table, results, only_measured=True) for name, table in TABLES.items() if name != "headline"}
    shown["beside the other build"] = tables.beside_other(results)
    shown["goals"] = goals.table(results)
    return "\n".join(f"## {name}\n\n{text}" for name, text in shown.items() if text)
