#!/usr/bin/env python3
"""Measures `prkdb batch-put --sync` beside the same job in SQLite, sync.sql. Needs sqlite3.

usage: sync_figures.py PRKDB-BINARY [KEYS [ROUNDS]]     default: 3000000 3

The file has keys of 16 bytes in random order, with values of 100 bytes. Each round has an unchanged night, and a night that
inserts, updates and deletes 0.4 % of the keys each. PrkDB's CPU time includes the node. The exit code is 1 if a goal is missed.
"""

import array
import os
import random
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from comparison import servers
from comparison.many_keys import SCAN, record
from comparison.programs import PROJECT, Failure, say
from comparison.shell import SQLITE, Shell, client_shell
from mirror_figures import cell

# One key in this many is inserted, one is updated and one is deleted.
CHANGE_EVERY = 250
NIGHTS = ("unchanged", "changed")
SYNC = "prkdb batch-put ref.csv --sync --max-delete 1%"
SQL = f"{SQLITE} ref.db < {shlex.quote(str(Path(__file__).resolve().with_name('sync.sql')))}"


@dataclass(frozen=True)
class Cost:
    """The cost of one command."""

    seconds: float
    cpu_seconds: float
    peak_mib: float


def write_files(folder: Path, keys: int) -> None:
    """Writes two nights, 0.csv and 1.csv, and puts.csv with as many keys as the nights have differences."""
    # A list would raise the peak memory that the commands inherit from this process.
    numbers = array.array("I", range(keys))
    random.Random(1).shuffle(numbers)
    with (folder / "0.csv").open("w") as first, (folder / "1.csv").open("w") as second, (folder / "puts.csv").open("w") as puts:
        for number in numbers:
            key, value = record(number)
            first.write(f"{key},{value}\n")
            kind = number % CHANGE_EVERY
            second.write(f"{record(keys + number)[0] if kind == 0 else key},{value[::-1] if kind == 1 else value}\n")
            if kind < 3:
                puts.write(f"{key},{value}\n")


def measure(shell: Shell, line: str, node: servers.Servers | None = None) -> Cost:
    """Runs a command, whose output goes to the file `printed`. The node's CPU time counts too."""
    node_before, began = node.cpu_seconds() if node else 0, time.monotonic()
    with (shell.folder / "printed").open("w") as printed:
        process = subprocess.Popen(["bash", "-c", f"exec {line}"], cwd=shell.folder, env=shell.env, stdout=printed)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise Failure(f"{line}: exit code {process.returncode}")
    node_seconds = node.cpu_seconds() - node_before if node else 0
    return Cost(time.monotonic() - began, usage.ru_utime + usage.ru_stime + node_seconds, usage.ru_maxrss / 1024)


def run_rounds(binary: Path, keys: int, rounds: int) -> dict[str, list[Cost]]:
    """Returns the costs of each task. Each round verifies the counts, and that both systems have the same keys and values."""
    costs: dict[str, list[Cost]] = defaultdict(list)
    with servers.prkdb(binary, 1, 1, ()) as (cluster, node):
        shell = client_shell(cluster)
        write_files(shell.folder, keys)
        shell.run(f"ln -s 0.csv ref.csv; prkdb batch-put ref.csv; {SQL}")
        for number in range(rounds):
            for night, each in zip(NIGHTS, (0, keys // CHANGE_EVERY), strict=True):
                shell.run(f"ln -sf {(number + bool(each)) % 2}.csv ref.csv; sync -f .")
                costs[night].append(measure(shell, SYNC, node))
                shell.run("cat printed", f"{each} inserted, {each} updated, {each} deleted, {keys - 2 * each} unchanged, 0 kept")
                costs[f"SQLite {night}"].append(measure(shell, SQL))
            shell.run(f"{SCAN} -o csv | cksum", shell.run(f"{SQLITE} -csv ref.db 'select * from ref order by k' | cksum"))
            shell.run(f"prkdb collection create puts{number}")
            costs["dry run"].append(measure(shell, "prkdb batch-put ref.csv --dry-run"))
            costs["scan"].append(measure(shell, "prkdb scan -o ndjson > /dev/null", node))
            costs["puts"].append(measure(shell, f"prkdb batch-put puts.csv -c puts{number} --if-absent", node))
            say(f"round {number + 1} of {rounds} is complete")
    return costs


def missed_goals(costs: dict[str, list[Cost]], keys: int) -> list[str]:
    """Prints each goal, and returns those that the medians miss."""
    cpu = {task: statistics.median(cost.cpu_seconds for cost in rounds) for task, rounds in costs.items()}
    elapsed = {task: statistics.median(cost.seconds for cost in rounds) for task, rounds in costs.items()}
    print(f"\nCPU s: plain --dry-run {cpu['dry run']:.2f}, scan -o ndjson {cpu['scan']:.2f}, --if-absent puts {cpu['puts']:.2f}")
    reading = cpu["dry run"] + cpu["scan"]
    peak_mib = max(cost.peak_mib for night in NIGHTS for cost in costs[night])
    goals = [
        ("unchanged, CPU s, 1.5 times the dry run and the scan", cpu["unchanged"], 1.5 * reading),
        ("changed, CPU s, twice the dry run and the scan, plus the puts", cpu["changed"], 2 * reading + cpu["puts"]),
        *((f"{night}, CPU s, half of SQLite's", cpu[night], cpu[f"SQLite {night}"] / 2) for night in NIGHTS),
        *((f"{night}, seconds, half of SQLite's", elapsed[night], elapsed[f"SQLite {night}"] / 2) for night in NIGHTS),
        ("peak MiB, 64 plus 100 bytes for each key", peak_mib, 64 + 100 * keys / 2**20),
    ]
    for name, found, most in goals:
        print(f"{'met' if found <= most else 'MISSED'}: {name}: {found:.2f}, at most {most:.2f}")
    return [name for name, found, most in goals if found > most]


def main(binary: str, keys: str = "3000000", rounds: str = "3") -> None:
    """Prints the table and the goals."""
    if int(keys) <= 0 or int(keys) % CHANGE_EVERY:
        raise Failure(f"KEYS must be a positive multiple of {CHANGE_EVERY}")
    (PROJECT / "target/figures").mkdir(parents=True, exist_ok=True)
    tempfile.tempdir = str(PROJECT / "target/figures")
    costs = run_rounds(Path(binary), int(keys), int(rounds))
    print("| | `batch-put --sync` | SQLite | ratio |\n|---|---|---|---|")
    for night in NIGHTS:
        for label, field in ("seconds", "seconds"), ("CPU s", "cpu_seconds"), ("peak MiB of the command", "peak_mib"):
            ours, theirs = ([getattr(cost, field) for cost in costs[task]] for task in (night, f"SQLite {night}"))
            ratios = [other / one for one, other in zip(ours, theirs, strict=True)]
            print(f"| {night}, {label} | {cell(ours)} | {cell(theirs)} | {cell(ratios)} |")
    if missed := missed_goals(costs, int(keys)):
        raise Failure(f"goals were missed: {len(missed)}")


if __name__ == "__main__":
    if not 2 <= len(sys.argv) <= 4:
        raise SystemExit(__doc__)
    try:
        main(*sys.argv[1:])
    except Failure as failure:
        raise SystemExit(f"FAILED: {failure}") from failure
