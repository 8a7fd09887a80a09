#!/usr/bin/env python3
"""Follows the runbooks for lost disks, lost majorities, restores, standbys and moves, with the package under systemd. Needs root.

usage: disasters_check.py PRKDB-BINARY [NAME...]

A name selects a module of the folder `disasters`, such as `moves`, or one situation, such as `moves.member`. Each situation
compares the cluster with an application's own record of acknowledged writes. A failure prints its commands and the nodes' logs.
"""

import contextlib
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from disasters import disks, majority, moves, restores, running, standbys  # noqa: F401 (they register situations)
from disasters.lab import SITUATIONS, Lab
from lib.machines import PROJECT, site
from lib.nodes import expect

# The situations mostly wait for elections and timeouts, so several groups of machines run at once.
LABS = 3


def run(lab: Lab, name: str) -> bool:
    """Runs one situation, and returns whether it has passed."""
    lab.reset()
    began = int(time.time())
    try:
        SITUATIONS[name](lab)
    except SystemExit as failure:
        logs = (it.control("run", "journalctl", "-qu", "prkdb", "-n", "20", f"--since=@{began}").stdout for it in lab.hosts)
        print(*lab.transcript[-12:], *logs, f"{name}: {failure}", sep="\n", flush=True)
        return False
    lab.site.say(f"{name}: {SITUATIONS[name].__doc__}")
    return True


def main() -> None:
    """Runs the selected situations."""
    wanted = sys.argv[2:]
    del sys.argv[2:]
    unknown = set(wanted) - set(SITUATIONS) - {name.partition(".")[0] for name in SITUATIONS}
    expect(not unknown, f"there is no situation {unknown}; choose from: {' '.join(SITUATIONS)}")
    names = [name for name in SITUATIONS if not wanted or name in wanted or name.partition(".")[0] in wanted]
    waiting = list(reversed(names))

    def take() -> Iterator[str]:
        with contextlib.suppress(IndexError):
            while True:
                yield waiting.pop()

    with contextlib.ExitStack() as stack:
        sites = [stack.enter_context(site("machines", "true")) for _ in names[:LABS]]
        pool = stack.enter_context(ThreadPoolExecutor(LABS))
        # After a signal, the running situations end before their machines are removed, and no further one begins.
        stack.callback(waiting.clear)
        build = [PROJECT / "packaging/build-deb.sh", sites[0].share / "prkdb", sites[0].share / "package"]
        package = Path(subprocess.check_output(build, text=True).strip())
        labs = pool.map(lambda it: Lab(it, package), sites)
        failed = sum(pool.map(lambda lab: [name for name in take() if not run(lab, name)], labs), [])
    expect(not failed, " ".join(failed))
    print(f"all {len(names)} situations have passed")


if __name__ == "__main__":
    main()
