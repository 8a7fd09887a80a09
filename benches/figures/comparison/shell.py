"""The loads of the command line, beside valkey-cli, kcat and sqlite3. Each load verifies its result."""

import contextlib
import resource
import shlex
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from lib.nodes import Cluster

from . import servers
from .loads import Setup
from .programs import CONDA, PROJECT, Failure, run
from .results import Figures

FLIGHTS = 336_776
FLIGHT_KEY = "year,month,day,carrier,flight,origin,sched_dep_time"
# One copy of the flights is consumed too quickly to be measured.
STREAM_COPIES = 4
SINGLE_COMMANDS = 100
# The user's ~/.sqliterc could change the output and the syncs.
SQLITE = "sqlite3 -init /dev/null -bail"


@dataclass(frozen=True)
class Shell:
    """Runs command lines in a folder."""

    folder: Path
    env: dict[str, str] | None = None

    def run(self, line: str, expected: object = None) -> str:
        """Returns the output of a line. Fails if any of its commands fails, or if it does not print the expected text."""
        printed = run("bash", "-e", "-o", "pipefail", "-c", f"cd {shlex.quote(str(self.folder))}; {line}", env=self.env).strip()
        if expected is not None and printed != str(expected):
            raise Failure(f"{line}: printed {printed[:200]!r} instead of {str(expected)[:200]!r}")
        return printed

    def timed(self, name: str, line: str, expected: object = None) -> Figures:
        """Returns the elapsed time of a line, and the CPU time of its commands."""
        used = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        began = time.monotonic()
        self.run(line, expected)
        seconds = time.monotonic() - began
        return {f"{name}_s": seconds, f"{name}_cpu_s": sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - used}


@contextlib.contextmanager
def temporary_shell() -> Iterator[Shell]:
    """Yields a shell in a new folder."""
    with tempfile.TemporaryDirectory() as folder:
        yield Shell(Path(folder))


def client_shell(cluster: Cluster) -> Shell:
    """Returns a shell in which `prkdb` is the cluster's binary, and connects to the cluster."""
    folder = cluster.home / "bin"
    folder.mkdir()
    (folder / "prkdb").symlink_to(cluster.binary)
    return Shell(cluster.home, cluster.env | {"PATH": f"{folder}:{cluster.env['PATH']}"})


def valkey_cli(valkey: servers.Servers) -> str:
    """Returns the command that connects to a server."""
    host, port = valkey.addresses[0].split(":")
    return shlex.join([f"{CONDA}/bin/valkey-cli", "-e", "-h", host, "-p", port])


def write_flights(shell: Shell, setup: Setup, copies: int = 1) -> int:
    """Writes flights.csv, and returns the number of its lines, including the header of each copy."""
    text = run("zstd", "-dc", PROJECT / "examples/data/flights.csv.zst")
    lines = text.splitlines(keepends=True)[: 1 + int(FLIGHTS * setup.scale)] * copies
    (shell.folder / "flights.csv").write_text("".join(lines))
    shell.run("sync flights.csv")
    return len(lines)


def prkdb_csv(setup: Setup) -> Figures:
    """Loads the flights as keys."""
    with setup.prkdb() as (cluster, _):
        shell = client_shell(cluster)
        rows = write_flights(shell, setup) - 1
        figures = shell.timed("load", f"prkdb batch-put flights.csv --key-column {FLIGHT_KEY}")
        shell.run("prkdb scan --count", rows)
        return figures


def sqlite_csv(setup: Setup) -> Figures:
    """Loads the flights into a table with the same key."""
    with temporary_shell() as shell:
        rows = write_flights(shell, setup) - 1
        table = f"create table flights({shell.run('head -n 1 flights.csv')}, primary key({FLIGHT_KEY})) without rowid"
        figures = shell.timed("load", f"{SQLITE} db {shlex.quote(table)} '.import --csv --skip 1 flights.csv flights'")
        shell.run(f"{SQLITE} db 'select count(*) from flights'", rows)
        return figures


def single_commands(shell: Shell, put: str, get: str, setup: Setup) -> Figures:
    """Starts a process for each put and for each get."""
    numbers = range(max(1, int(SINGLE_COMMANDS * setup.scale)))
    loop = f"for n in {{0..{numbers[-1]}}}"
    figures = shell.timed("put", f"{loop}; do {put} key$n $n; done")
    return figures | shell.timed("get", f"{loop}; do {get} key$n; done | tr -d '\\n'", "".join(map(str, numbers)))


def prkdb_commands(setup: Setup) -> Figures:
    """Runs `prkdb put` and `prkdb get`."""
    with setup.prkdb() as (cluster, _):
        return single_commands(client_shell(cluster), "prkdb put", "prkdb get", setup)


def valkey_commands(setup: Setup) -> Figures:
    """Runs `valkey-cli set` and `valkey-cli get`."""
    with servers.valkey() as valkey, temporary_shell() as shell:
        return single_commands(shell, f"{valkey_cli(valkey)} set", f"{valkey_cli(valkey)} get", setup)


def pipes(client: str, setup: Setup) -> Figures:
    """Produces the lines of a file to a node with `prkdb` or `kcat`, and consumes them into a pipe."""
    with setup.prkdb() as (cluster, running):
        shell = client_shell(cluster)
        count = write_flights(shell, setup, STREAM_COPIES)
        cluster.run("collection create lines --no-index --partitions 1")
        if client == "prkdb":
            produce = "prkdb produce lines flights.csv --format lines"
            values = "prkdb consume lines --exit-at-end --format '%v\\n'"
            documents = "prkdb consume lines --exit-at-end -o ndjson"
        else:
            kcat = f"kcat -b {running.addresses[0]} -t lines"
            produce = f"{kcat} -P -l flights.csv"
            # With the count, kcat does not wait for an empty fetch at the end.
            values = f"{kcat} -C -q -e -c {count}"
            documents = f"{values} -J"
        figures = shell.timed("produce", produce)
        figures |= shell.timed("consume", f"{values} | cksum", shell.run("cksum < flights.csv"))
        return figures | shell.timed("json", f"{documents} | wc -l", count)
