#!/usr/bin/env python3
"""Measures the archive of three nodes, with its default options, in a directory and in MinIO.

usage: archive_figures.py PRKDB-BINARY [FIGURE...] [--store file|minio] [--rounds N] [--seconds 10] [--mib 512]

loss     seconds of writes that are lost when all nodes are killed under load, and their directories are deleted
restore  the rate of `archive restore` beside that of `backup restore` of the same data
puts     puts with an archive beside puts without, in turns
idle     requests of an idle cluster in a minute

Each prints a table of medians with their ranges, and takes up to three minutes. Nodes and stores use TMPDIR.
"""

import argparse
import base64
import contextlib
import dataclasses
import json
import random
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from comparison.loads import bench
from comparison.tables import markdown, spread
from lib.minio import BUCKET, Minio, variables
from lib.nodes import Cluster, expect, kill, wait_until

STORES = {"file": "a directory", "minio": "MinIO"}
# The default of --archive-interval.
INTERVAL_SECONDS = 5
STAMP_SECONDS = 0.01
IDLE_SECONDS = 60
CLIENTS = 64
PATIENT = "--timeout 10m"


@dataclasses.dataclass(frozen=True)
class Setup:
    """The options of a run."""

    binary: str
    stores: list[str]
    rounds: int | None
    seconds: float
    mib: int

    @contextlib.contextmanager
    def nodes(self, store: str | None) -> Iterator[tuple[Cluster, str]]:
        """Runs three new nodes, and a new store with a first point. Yields them with the URL of the archive."""
        with contextlib.ExitStack() as stack:
            home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            url = f"s3://{BUCKET}/{uuid.uuid4().hex}" if store == "minio" else (home / "archive").as_uri()
            env = variables(stack.enter_context(Minio(home)).endpoint) if store == "minio" else {}
            cluster = Cluster(self.binary, 3, *([f"--archive={url}"] if store else []))
            cluster.env |= env
            stack.enter_context(cluster)
            cluster.run("put first 1")
            if store:
                cluster.run(f"archive sync {PATIENT}")
            yield cluster, url


def stamp(producer: subprocess.Popen[str]) -> None:
    """Feeds a producer with the present time, until it ends."""
    assert producer.stdin is not None
    with contextlib.suppress(BrokenPipeError), producer.stdin:
        while True:
            print(time.monotonic(), file=producer.stdin, flush=True)
            time.sleep(STAMP_SECONDS)


def lost_seconds(setup: Setup, store: str, phase: float) -> float:
    """Destroys three nodes at a phase of the interval, and returns the age that the last restored event had then.

    That is an upper bound, since the last events before the kill were not acknowledged yet.
    """
    with setup.nodes(store) as (cluster, url):
        cluster.run("collection create stamps --no-index --partitions 1")
        cluster.run(f"archive sync {PATIENT}")
        load = cluster.spawn(cluster.binary, *f"-q bench put --clients {CLIENTS} --duration 1h --allow-busy".split())
        command = [cluster.binary, *"-q produce stamps --format lines".split()]
        producer = subprocess.Popen(command, env=cluster.env, stdin=subprocess.PIPE, text=True)
        cluster.callback(kill, producer)
        threading.Thread(target=stamp, args=[producer], daemon=True).start()
        time.sleep(INTERVAL_SECONDS * (1 + phase))
        expect(load.poll() is None and producer.poll() is None, "the load has ended by itself")
        killed_at = time.monotonic()
        for process in *(node.process for node in cluster.nodes), load, producer:
            process.kill()
        for node in cluster.nodes:
            node.process.wait()
            shutil.rmtree(node.dir)
        new = cluster.enter_context(contextlib.closing(Cluster(setup.binary)))
        cluster.run(f"archive restore {url} --data-dir {new.nodes[0].dir}")
        with new:
            stamps = new.run(r"consume stamps --exit-at-end -f '%v\n'").split()
        expect(stamps, "no point was taken under load")
        return killed_at - float(stamps[-1])


def loss(setup: Setup) -> str:
    """Spreads the kills evenly over an interval, up to the moment at which a point is due and not uploaded yet."""
    rounds = setup.rounds or 5
    phases = [(number + 1) / rounds for number in range(rounds)]
    rows = [[STORES[store], spread([lost_seconds(setup, store, phase) for phase in phases])] for store in setup.stores]
    return markdown(["archive in", "lost writes, s"], rows)


def restore_rate(cluster: Cluster, line: str, size: int) -> float:
    """Runs a restore, and returns the MB of events that it has restored in a second."""
    subprocess.run(["sync", "--file-system", cluster.home], check=True)
    began = time.monotonic()
    cluster.run(f"{line} --data-dir restored")
    seconds = time.monotonic() - began
    shutil.rmtree(cluster.home / "restored")
    return size / 1e6 / seconds


def restore_rows(setup: Setup, store: str) -> Iterator[list[str]]:
    """Restores the same events from a backup, from the point after the load, and from a point with new full copies."""
    # Lines of 1 KiB that LZ4 cannot shorten.
    lines = "".join(base64.b64encode(random.randbytes(768)).decode()[:-1] + "\n" for _ in range(1024 * min(setup.mib, 64)))
    repeats, rates = max(1, setup.mib // 64), defaultdict[str, list[float]](list)
    with setup.nodes(store) as (cluster, url):
        cluster.run("collection create events --no-index")
        for _ in range(repeats):
            cluster.run("produce events --format lines", lines)
        commands = {"backup": "backup restore backup"}
        for name, option in ("after the load", ""), ("after `sync --base`", "--base"):
            point = json.loads(cluster.run(f"archive sync {option} {PATIENT} -o json"))["time"]
            commands[name] = f"archive restore {url} --at {point}"
        cluster.run(f"backup create backup {PATIENT}")
        for node in cluster.nodes:
            node.kill()
        for number in range(setup.rounds or 3):
            for name in list(commands)[:: -1 if number % 2 else 1]:
                rates[name].append(restore_rate(cluster, commands[name], len(lines) * repeats))
    backup = rates.pop("backup")
    for name, own in rates.items():
        yield [f"{STORES[store]}, {name}", spread(own), spread(backup), ratio(own, backup)]


def restore(setup: Setup) -> str:
    """Compares the restores in each store."""
    header = ["archive in", "`archive restore`, MB/s", "`backup restore`, MB/s", "archive / backup"]
    return markdown(header, [row for store in setup.stores for row in restore_rows(setup, store)])


def ratio(own: list[float], base: list[float]) -> str:
    """Formats the ratios of the rounds."""
    return spread([value / by for value, by in zip(own, base, strict=True)])


def puts(setup: Setup) -> str:
    """Measures each side on new nodes. Every second round reverses the order of the sides."""
    sides = [None, *setup.stores]
    rates, delays = (defaultdict[str | None, list[float]](list) for _ in range(2))
    for number in range(setup.rounds or 4):
        for store in sides[:: -1 if number % 2 else 1]:
            with setup.nodes(store) as (cluster, _):
                figures = bench(cluster, f"put --clients {CLIENTS} --duration {round(setup.seconds * 1000)}ms")
                reasons = json.loads(cluster.run("status --fail-on never -o json"))["reasons"]
                expect(not any(reason["code"].startswith("archive") for reason in reasons), reasons)
            rates[store].append(figures["rate"])
            delays[store].append(figures["p99_ms"])
    rows = [["none", spread(rates[None]), spread(delays[None]), "", ""]]
    for store in setup.stores:
        ratios = [ratio(figure[store], figure[None]) for figure in (rates, delays)]
        rows.append([STORES[store], spread(rates[store]), spread(delays[store]), *ratios])
    return markdown(["archive in", "puts/s", "p99, ms", "rate, of that without", "p99, of that without"], rows)


def requests(cluster: Cluster) -> int:
    """Returns the number of requests that the nodes have sent to their store."""
    pages = "".join(node.metrics() for node in cluster.nodes)
    return round(sum(map(float, re.findall(r"^prkdb_archive_requests\S* (\S+)", pages, re.M))))


def idle_requests(setup: Setup, store: str) -> int:
    """Counts the requests in a minute that begins when the archive has every write."""
    with setup.nodes(store) as (cluster, _):
        status = "status --fail-on never -o json"
        wait_until("the archive has no lag", lambda: json.loads(cluster.run(status))["archive"]["lag_ms"] == 0)
        before = requests(cluster)
        expect(before, "the metrics count no request")
        time.sleep(IDLE_SECONDS)
        return requests(cluster) - before


def idle(setup: Setup) -> str:
    """Counts the requests to each store."""
    rows = [[STORES[store], str(idle_requests(setup, store))] for store in setup.stores]
    return markdown(["archive in", "requests in an idle minute"], rows)


FIGURES = {figure.__name__: figure for figure in (loss, restore, puts, idle)}


def main() -> None:
    """Measures the figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("figures", nargs="*", metavar="FIGURE", help="figures to measure [default: all]")
    parser.add_argument("--store", choices=STORES, help="measure only this store [default: both]")
    parser.add_argument("--rounds", type=int, help="number of rounds [default: 5 for loss, 3 for restore, 4 for puts]")
    parser.add_argument("--seconds", type=float, default=10, help="duration of one load of puts [default: 10]")
    parser.add_argument("--mib", type=int, default=512, help="size of the events that are restored [default: 512]")
    args = parser.parse_args()
    if unknown := set(args.figures) - set(FIGURES):
        parser.error(f"there is no figure {unknown.pop()}; the figures are {', '.join(FIGURES)}")
    setup = Setup(args.binary, [args.store] if args.store else list(STORES), args.rounds, args.seconds, args.mib)
    for name in args.figures or FIGURES:
        print(FIGURES[name](setup), flush=True)


if __name__ == "__main__":
    main()
