#!/usr/bin/env python3
"""Eight loops compete for one lock on three nodes, while leaders and holders are killed. No two jobs may overlap.

Each job holds a file lock, which the kernel releases only when the job's last process has exited. A job that cannot get the
file lock has therefore started beside another job. The jobs run under `su`, so the check needs root.

usage: lock_check.py PRKDB-BINARY [HOLDERS]
"""

import collections
import contextlib
import json
import os
import random
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster, expect, wait_until

LOOPS = 8
HOLDERS_PER_ELECTION = 20
WRAPPERS = {
    "su": ["su", "nobody", "-s", "/bin/sh", "--"],
    "runuser": ["runuser", "-u", "nobody", "--", "sh"],
    "env": ["env", "-i", "timeout", "1000", "sh"],
    "timeout": ["timeout", "1000", "sh"],
}
# How a job ends, and how often.
ENDINGS = {"success": 14, "failure": 2, "SIGTERM": 2, "SIGKILL": 2}
JOB = """
exec 9< exclusive
flock --nonblock 9 || { echo "$1" >> overlaps; exit 1; }
[ "$2" = success ] || while [ -e exclusive ]; do sleep 0.2; done &
echo "$1" $PPID >> parents
echo "$1" >> holders
case $2 in
  success) sleep 0.05; wait ;;
  failure) exit 3 ;;
  *) wait ;;
esac
"""


def words(cluster: Cluster, name: str) -> list[str]:
    """Returns the words in a file that the jobs write."""
    return (cluster.home / name).read_text().split()


def end(cluster: Cluster, holder: subprocess.Popen[bytes], name: str, ending: str) -> None:
    """Sends a signal to the holder of a running job, or to its `su`."""
    if ending == "interrupted":
        parents = words(cluster, "parents")
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(parents[parents.index(name) + 1]), signal.SIGTERM)
    else:
        holder.send_signal(signal.Signals[ending])


def compete(cluster: Cluster, loop: int, is_over: threading.Event) -> None:
    """Runs one job after the other, and kills some of their holders."""
    draw = random.Random(loop)
    while not is_over.is_set():
        wrapper = draw.choice(list(WRAPPERS))
        [ending] = draw.choices(list(ENDINGS), list(ENDINGS.values()))
        if (wrapper, ending) == ("su", "failure"):
            # If the shell of `su` exits, its workers look like daemons (a known issue). So interrupt `su`, as `timeout` does.
            ending = "interrupted"
        name = f"{wrapper}/{ending}:{draw.getrandbits(64)}"
        command = [cluster.binary, "lock", "L", "--ttl", "4s", "--", *WRAPPERS[wrapper], "job", name, ending]
        quiet = subprocess.DEVNULL
        with subprocess.Popen(command, cwd=cluster.home, env=cluster.env, stdin=quiet, stderr=quiet) as holder:
            is_due = ending not in ("success", "failure")
            while holder.poll() is None:
                if is_over.is_set():
                    holder.kill()
                elif is_due and name in words(cluster, "holders"):
                    end(cluster, holder, name, ending)
                    is_due = False
                time.sleep(0.05)


def wait_for_holders(cluster: Cluster, count: int) -> None:
    """Waits until this many more jobs have run."""
    goal = len(words(cluster, "holders")) + count
    wait_until(f"{goal} jobs have run", lambda: len(words(cluster, "holders")) >= goal or words(cluster, "overlaps"))
    expect(not words(cluster, "overlaps"), f"a job has started beside that of {words(cluster, 'holders')[-1]}")


def main() -> None:
    """Runs the check."""
    expect(len(sys.argv) > 1 and os.geteuid() == 0, __doc__)
    wanted = int(sys.argv[2]) if len(sys.argv) > 2 else 200
    is_over = threading.Event()
    elections = 0
    with Cluster(sys.argv[1], 3, "--shards", "1") as cluster, ThreadPoolExecutor(LOOPS) as pool:
        cluster.home.chmod(0o755)
        for name, text in {"job": JOB, "exclusive": "", "holders": "", "parents": "", "overlaps": ""}.items():
            (cluster.home / name).write_text(text)
            (cluster.home / name).chmod(0o644 if text else 0o666)
        loops = [pool.submit(compete, cluster, loop, is_over) for loop in range(LOOPS)]
        try:
            while len(words(cluster, "holders")) < wanted:
                wait_for_holders(cluster, HOLDERS_PER_ELECTION // 2)
                if leader := json.loads(cluster.run("shard list -o json"))["items"][-1]["leader"]:
                    cluster.nodes[leader - 1].kill()
                    elections += 1
                    wait_for_holders(cluster, HOLDERS_PER_ELECTION // 2)
                    cluster.nodes[leader - 1].start().ready()
            wait_for_holders(cluster, 1)
        finally:
            is_over.set()
        for loop in loops:
            loop.result()
        expect(elections, "no leader was killed")
        kinds = collections.Counter(name.partition(":")[0] for name in words(cluster, "holders"))
        print(f"ok: {kinds.total()} holders, {elections} killed leaders, no overlap: {dict(sorted(kinds.items()))}")


if __name__ == "__main__":
    main()
