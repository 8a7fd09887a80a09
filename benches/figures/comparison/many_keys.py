"""An operator's tasks with millions of keys: load, start, scan, back up, restore and replicate. Each verifies its result."""

import functools
import hashlib
import random
import shlex
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from lib.nodes import Cluster, Node, free_addresses

from . import disk, servers
from .loads import VALUE_BYTES, Setup
from .programs import LOAD_SECONDS_MAX, Failure
from .results import Figures
from .shell import SQLITE, Shell, client_shell, temporary_shell, valkey_cli

KEYS = 3_000_000
POLL_SECONDS = 0.05
# Valkey does not write a log, and starts a replica's copy without waiting for further replicas.
VALKEY_OPTIONS = ("--repl-diskless-sync-delay", "0")
SCAN = "prkdb scan --no-headers --columns key,value"


@dataclass(frozen=True)
class Input:
    """The same keys and values for each system, and the output of `cksum` for a correct scan."""

    folder: Path
    count: int
    plain_checksum: str
    csv_checksum: str

    def cached(self, name: str) -> str:
        """Reads a file into the page cache, and returns its path for a command line."""
        disk.read(self.folder / name)
        return shlex.quote(str(self.folder / name))


def record(number: int) -> tuple[str, str]:
    """Returns a key of 16 bytes, and its value."""
    key = f"{number:016}"
    return key, hashlib.blake2b(key.encode(), digest_size=VALUE_BYTES // 2).hexdigest()


@functools.cache
def generate(scale: float) -> Input:
    """Writes the input once for all rounds. It is removed with the temporary folder of the run."""
    folder = Path(tempfile.mkdtemp())
    numbers = list(range(int(KEYS * scale)))
    random.Random(1).shuffle(numbers)
    with (
        (folder / "keys.txt").open("w") as text,
        (folder / "keys.resp").open("w") as commands,
        (folder / "keys.nx").open("w") as conditional,
    ):
        for key, value in map(record, numbers):
            text.write(f"{key},{value}\n")
            operands = f"${len(key)}\r\n{key}\r\n${len(value)}\r\n{value}\r\n"
            commands.write(f"*3\r\n$3\r\nSET\r\n{operands}")
            conditional.write(f"*3\r\n$5\r\nSETNX\r\n{operands}")
    shell = Shell(folder)
    shell.run("LC_ALL=C sort -S 1G -T . keys.txt > sorted")
    shell.run(f"{SQLITE} keys.db 'create table keys(k text primary key, v text) without rowid' '.import --csv sorted keys'")
    generated = Input(folder, len(numbers), shell.run("tr , '\\t' < sorted | cksum"), shell.run("cksum < sorted"))
    shell.run("rm sorted; sync keys.*")
    return generated


def wait_for_copy(is_complete: Callable[[], bool]) -> None:
    """Polls often, because the wait is part of the measured time."""
    end = time.monotonic() + LOAD_SECONDS_MAX
    while not is_complete():
        if time.monotonic() > end:
            raise Failure(f"the new replica did not have all keys after {LOAD_SECONDS_MAX} s")
        time.sleep(POLL_SECONDS)


def restart(node: Node, shell: Shell) -> Figures:
    """Kills a node, and measures its start until it has answered a get."""
    node.kill()
    began = time.monotonic()
    node.start().ready()
    key, value = record(0)
    shell.run(f"prkdb get {key}", value)
    return {"start_s": time.monotonic() - began}


def backup(cluster: Cluster, shell: Shell, keys: Input) -> Figures:
    """Measures a backup, a plain copy of its file, and its restore. A node then serves the restored keys."""
    figures = shell.timed("backup", "prkdb backup create keys.backup")
    disk.read(shell.folder / "keys.backup")
    figures |= shell.timed("copy", "cp --reflink=never keys.backup copy.backup; sync copy.backup")
    figures |= shell.timed("restore", "prkdb backup restore keys.backup --data-dir restored")
    with Node(cluster.binary, cluster.home, name="restored", env=cluster.env) as restored:
        shell.run(f"{SCAN} -s {restored.server} | cksum", keys.plain_checksum)
    shell.run("rm -r keys.backup copy.backup restored; sync -f .")
    return figures


def standby(cluster: Cluster, keys: Input) -> Figures:
    """Measures the time until a new standby counts all keys."""
    [address] = free_addresses(1)
    with Node(cluster.binary, cluster.home, "--standby", name="standby", listen=address, env=cluster.env):
        began = time.monotonic()
        cluster.run(f"replication add {address} --wait")
        count = f"scan --count --consistency stale -s {address}"
        wait_for_copy(lambda: cluster.attempt(count).stdout.strip() == str(keys.count))
        return {"standby_s": time.monotonic() - began}


def prkdb(setup: Setup) -> Figures:
    """Runs the conditional load on one node, and all other tasks on another. The scans also verify the loads and the start."""
    keys = generate(setup.scale)
    with setup.prkdb() as (cluster, _):
        shell = client_shell(cluster)
        figures = shell.timed("load_if_absent", f"prkdb batch-put --if-absent {keys.cached('keys.txt')}")
        shell.run(f"{SCAN} | cksum", keys.plain_checksum)
    with setup.prkdb() as (cluster, _):
        shell = client_shell(cluster)
        figures |= shell.timed("load", f"prkdb batch-put {keys.cached('keys.txt')}")
        figures |= restart(cluster.nodes[0], shell)
        figures |= shell.timed("scan", f"{SCAN} | cksum", keys.plain_checksum)
        figures |= shell.timed("scan_csv", f"{SCAN} -o csv | cksum", keys.csv_checksum)
        return figures | backup(cluster, shell, keys) | standby(cluster, keys)


def valkey(setup: Setup) -> Figures:
    """Loads Valkey without persistence, starts it from a snapshot, and adds a replica."""
    keys = generate(setup.scale)
    with temporary_shell() as shell:
        options = (*VALKEY_OPTIONS, "--dir", str(shell.folder))
        with servers.valkey(VALKEY_OPTIONS) as empty:
            figures = shell.timed("load_if_absent", f"{valkey_cli(empty)} --pipe < {keys.cached('keys.nx')}")
            shell.run(f"{valkey_cli(empty)} dbsize", keys.count)
        with servers.valkey(options) as first:
            figures |= shell.timed("load", f"{valkey_cli(first)} --pipe < {keys.cached('keys.resp')}")
            shell.run(f"{valkey_cli(first)} save")
        disk.read(shell.folder / "dump.rdb")
        key, value = record(0)
        began = time.monotonic()
        with servers.valkey(options) as primary:
            shell.run(f"{valkey_cli(primary)} get {key}", value)
            figures["start_s"] = time.monotonic() - began
            with servers.valkey(VALKEY_OPTIONS) as replica:
                cli = valkey_cli(replica)
                began = time.monotonic()
                shell.run(f"{cli} replicaof {primary.addresses[0].replace(':', ' ')}")
                wait_for_copy(lambda: "master_link_status:up" in shell.run(f"{cli} info replication"))
                shell.run(f"{cli} dbsize", keys.count)
                return figures | {"standby_s": time.monotonic() - began}


def sqlite(setup: Setup) -> Figures:
    """Prints the same bytes as the scans of PrkDB."""
    keys = generate(setup.scale)
    query = f"-newline $'\\n' {keys.cached('keys.db')} 'select * from keys order by k' | cksum"
    shell = Shell(keys.folder)
    figures = shell.timed("scan", f"{SQLITE} -separator $'\\t' {query}", keys.plain_checksum)
    return figures | shell.timed("scan_csv", f"{SQLITE} -csv {query}", keys.csv_checksum)
