#!/usr/bin/env python3
"""Checks that the packaged unit allows every system call of a busy node, and that a node works without `mincore`.

usage: syscalls_check.py PRKDB-BINARY

Needs strace and systemd-analyze.
"""

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import TIME_LIMIT_SECONDS, Node, expect

UNIT = Path(__file__).resolve().parents[2] / "packaging/prkdb.service"
SMALL = ("--segment-bytes=1MiB", "--checkpoint-bytes=1MiB")


def expand(names: Iterable[str]) -> Iterator[str]:
    """Yields the system calls of some names, which may be groups such as @system-service."""
    for name in names:
        if name.startswith("@"):
            listed = subprocess.run(["systemd-analyze", "syscall-filter", name], capture_output=True, text=True, check=True)
            yield from expand(line.strip() for line in listed.stdout.splitlines()[1:] if line.strip() and "#" not in line)
        else:
            yield name


def work(node: Node) -> None:
    """Writes, compacts, restarts, reads from the disk, backs up and archives."""

    def run(line: str, stdin: str = "") -> None:
        command = [node.binary, "-s", node.server, "--yes", f"--timeout={TIME_LIMIT_SECONDS}s", *line.split()]
        done = subprocess.run(command, input=stdin, cwd=node.home, capture_output=True, text=True, check=False)
        expect(done.returncode == 0, f"prkdb {line}: {done.stderr}")

    with node:
        run("collection create prices --cleanup compact")
        run("batch-put -c prices --format delimited", "".join(f"k{number % 50},{'v' * 20_000}\n" for number in range(200)))
        run("produce events --create=1", ("e" * 100_000 + "\n") * 40)
        for line in "snapshot create", "backup create backup", "archive sync", "collection drop prices --confirm prices":
            run(line)
        node.stop()
    with node:
        for line in "consume events --exit-at-end -f %o", "status --fail-on never", "metrics":
            run(line)
        node.stop()


def traced(binary: str, home: Path, *options: str) -> Node:
    """Returns a node under strace. With -D, the node stays the process that gets the signals."""
    home.mkdir()
    wrapper = ["strace", "-D", "-f", "-qqq", "-A", "-o", str(home / "trace"), *options]
    return Node(binary, home, *SMALL, f"--archive={(home / 'archive').as_uri()}", wrapper=wrapper)


def main() -> None:
    """Runs both checks."""
    filters = re.findall(r"^SystemCallFilter=(.*)$", UNIT.read_text(), re.MULTILINE)
    allowed = set(expand(name for line in filters for name in line.split()))
    with tempfile.TemporaryDirectory() as directory:
        node = traced(sys.argv[1], Path(directory) / "all", "-e", "raw=all")
        work(node)
        used = set(re.findall(r"^\d+ +(\w+)\(", (node.home / "trace").read_text(), re.MULTILINE))
        expect({"mincore", "fdatasync"} <= used, f"the node was not busy enough: {sorted(used)}")
        expect(used <= allowed, f"{UNIT.name} does not allow {sorted(used - allowed)}")
        deny = ["--seccomp-bpf", "-e", "trace=mincore", "-e", "inject=mincore:error=EPERM"]
        node = traced(sys.argv[1], Path(directory) / "denied", *deny)
        work(node)
        expect(node.log.read_text().count("mincore fails") == 1, "a node without mincore must warn once")
    print(f"the unit allows all {len(used)} system calls of a busy node")


if __name__ == "__main__":
    main()
