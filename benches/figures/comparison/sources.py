"""Describes which run, machine and scale each published result is from."""

from .results import Results
from .tables import Table, markdown, terms


def source(results: Results, comparison: str) -> str:
    """Returns the number of a comparison's run, and its scale if its load was shortened."""
    number = results.runs().index(results.run_of(comparison)) + 1
    scale = results.scale_of(comparison)
    return f"run {number}" if scale == 1 else f"run {number}, scale {scale:g}"


def is_uniform(results: Results) -> bool:
    """Returns whether all results are from one run of the full loads."""
    return not results.earlier and all(results.scale_of(name) == 1 for name in results.comparisons)


def annotated(table: Table, results: Results) -> Table:
    """Adds the source to the first header, or to the label of each row if the rows have different sources."""
    if is_uniform(results):
        return table
    sources = [source(results, terms(next(filter(None, row[1:])))[0][0]) for row in table.rows]
    if len(set(sources)) == 1:
        return Table([f"{table.header[0]} ({sources[0]})".strip(), *table.header[1:]], table.rows, table.has_ranges)
    rows = [[f"{label} ({text})", *cells] for (label, *cells), text in zip(table.rows, sources, strict=True)]
    return Table(table.header, rows, table.has_ranges)


def runs_table(results: Results) -> str:
    """Returns a table with a column for each run."""
    columns = [["measured on", "machine", "PrkDB", "others", "rounds"]]
    for run in results.runs():
        count = max((len(rounds) for sides in run.comparisons.values() for rounds in sides.values()), default=0)
        versions = ", ".join(f"{name} {version}" for name, version in run.versions.items())
        columns.append([run.date, run.machine, run.build, versions, str(count)])
    header = ["", *(f"run {number}" for number in range(1, len(columns)))]
    return markdown(header, [list(row) for row in zip(*columns, strict=True)])


def machine(table: Table, results: Results) -> str:
    """Returns the sentence that names a table's machine. Raises ValueError unless the table is from one full-length run."""
    names = sorted({terms(cell)[0][0] for row in table.rows for cell in row[1:] if cell})
    run = results.run_of(names[0])
    if any(results.run_of(name) != run or results.scale_of(name) != 1 for name in names):
        raise ValueError(f"the README's table needs one run without --scale: measure {', '.join(names)} together")
    return f"Medians on {run.machine}. Clients and servers share the machine.\n"
