#!/usr/bin/env python3
"""Measures the CPU time of the command line beside valkey-cli, kcat and Python's csv, and prints a table.

Needs kcat, zstd and micromamba. Only the clients' time counts, and their output goes to /dev/null.
"""

import argparse
import resource
import shlex
import shutil
import statistics
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from comparison.programs import CONDA, PROJECT, Failure, fetch_conda
from lib.nodes import Cluster, first_line, free_addresses

KEY = "year,month,day,carrier,flight,origin,sched_dep_time"
PARSE = "import csv; sum(map(len, csv.reader(open('flights.csv'))))"
# The work, our command, the peer's command, and how often each runs in a round.
ROWS = [
    ("one `put`", "put a b", "valkey-cli set a b", 50),
    ("one `get`", "get a", "valkey-cli get a", 50),
    ("`batch-put` of CSV", f"batch-put flights.csv -c keys --key-column {KEY}", "python", 1),
    ("`produce` of lines", "produce lines flights.csv --format lines", "kcat -P -t lines -l flights.csv", 1),
    ("`consume` of values", "consume events --exit-at-end --columns value", "kcat -C -e -t events", 1),
    ("`consume -o ndjson`", "consume events --exit-at-end -o ndjson", "kcat -C -e -J -t events", 1),
    ("`scan -o ndjson`", "scan -c keys -o ndjson", "kcat -C -e -J -t events", 1),
]


def cpu_ms(cluster: Cluster, command: list[str], times: int) -> float:
    """Returns the mean processor time of a command."""
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    for _ in range(times):
        done = subprocess.run(command, cwd=cluster.home, env=cluster.env, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
        if done.returncode:
            raise Failure(f"{shlex.join(command)}: exit code {done.returncode}\n{done.stderr.decode()}")
    return (sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before) * 1000 / times


def prepare(cluster: Cluster, kafka: str) -> dict[str, list[str]]:
    """Starts Valkey and loads the flights. Returns how each peer is called."""
    host, port = free_addresses(1)[0].split(":")
    valkey = cluster.spawn(f"{CONDA}/bin/valkey-server", "--bind", host, "--port", port, "--save", "")
    while "Ready to accept" not in (line := first_line(valkey)):
        if not line:
            raise Failure("valkey-server did not start")
    cpu_ms(cluster, ["zstd", "-d", f"{PROJECT}/examples/data/flights.csv.zst", "-o", "flights.csv"], 1)
    cluster.run("produce events flights.csv --create=1")
    cluster.run("collection create lines --no-index --partitions 1")
    cluster.run("collection create keys")
    return {
        "valkey-cli": [f"{CONDA}/bin/valkey-cli", "-e", "-h", host, "-p", port],
        "kcat": ["kcat", "-b", kafka],
        "python": [sys.executable, "-c", PARSE],
    }


def main() -> None:
    """Prints the medians of the rounds, in which both sides take turns."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="build of PrkDB")
    parser.add_argument("--rounds", type=int, default=5, help="[default: 5]")
    args = parser.parse_args()
    if missing := [name for name in ("kcat", "zstd", "micromamba") if not shutil.which(name)]:
        raise Failure(f"cannot run the peers: install {', '.join(missing)}")
    fetch_conda()
    [kafka] = free_addresses(1)
    with Cluster(args.binary, 1, "--kafka", kafka) as cluster:
        peers = prepare(cluster, kafka)
        print("| work | PrkDB, ms | peer | peer, ms | ratio |\n|---|---|---|---|---|")
        for work, ours, theirs, times in ROWS:
            peer, *options = theirs.split()
            sides = [cluster.binary, *ours.split()], [*peers[peer], *options]
            rounds = [[cpu_ms(cluster, side, times) for side in sides] for _ in range(args.rounds)]
            own, other = map(statistics.median, zip(*rounds, strict=True))
            ratio = statistics.median(a / b for a, b in rounds)
            print(f"| {work} | {own:,.1f} | {peer} | {other:,.1f} | {ratio:.2f} |", flush=True)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")
