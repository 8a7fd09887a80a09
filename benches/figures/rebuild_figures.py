#!/usr/bin/env python3
"""Replaces a node that lost its data directory while clients write, and says how long that takes.

usage: rebuild_figures.py PRKDB-BINARY [--mib 1024] [--writers 8]

Three nodes on this machine get so much data. Node 3 is killed, its directory removed, and `prkdb member replace 3 --wait`
brings it back, while writers put records. It fails where a write fails, or the node does not have everything then.
"""

import argparse, os, shutil, subprocess, sys, threading, time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster

parser = argparse.ArgumentParser()
parser.add_argument("binary")
parser.add_argument("--mib", type=int, default=1024)
parser.add_argument("--writers", type=int, default=8)
args = parser.parse_args()
binary = os.path.realpath(args.binary)
cluster = Cluster(binary, 3)
addresses, lost = cluster.addresses, cluster.nodes[2]
servers = ",".join(addresses[:2])


def prkdb(*words, at=servers, **more):
    return subprocess.run([binary, "--server", at, *words], check=True, text=True, capture_output=True, **more).stdout


class Writer(threading.Thread):
    """Puts records until it is told to end, as fast as one client gets them acknowledged."""

    def __init__(self, name):
        super().__init__()
        self.name, self.written, self.is_over, self.error = name, 0, False, None
        self.start()

    def run(self):
        while not self.is_over:
            lines = "".join(f"{self.name}-{self.written + n}\tv{n}\n" for n in range(200))
            put = [binary, "--server", servers, "batch-put", "-", "--format", "tsv"]
            done = subprocess.run(put, input=lines, text=True, capture_output=True)
            if done.returncode:
                self.error = done.stderr
                return
            self.written += 200


with cluster:
    prkdb("collection", "create", "load", "--partitions", "3", "--no-index")
    line = "x" * 1023 + "\n"
    prkdb("produce", "load", "-", "--format", "lines", "--compression", "none", "--timeout", "10m", input=line * (args.mib << 10))
    writers = [Writer(f"w{number}") for number in range(args.writers)]
    time.sleep(2)
    lost.kill()
    shutil.rmtree(lost.dir)
    replacing = subprocess.Popen(
        [binary, "--server", servers, "member", "replace", "3", "--yes", "--wait", "10m"], stdout=subprocess.PIPE, text=True
    )
    replacing.stdout.readline()
    began = time.monotonic()
    lost.start()
    said = replacing.stdout.read().strip()
    took = time.monotonic() - began
    lost.ready()
    for writer in writers:
        writer.is_over = True
    for writer in writers:
        writer.join()
    failed = [writer.error for writer in writers if writer.error]
    written = sum(writer.written for writer in writers)
    last = f"w0-{writers[0].written - 1}"
    found = prkdb("get", last, "--consistency", "stale", at=addresses[2]) if not failed else ""
    print(f"{args.mib} MiB behind: {said}; {written} records were put meanwhile, {len(failed)} writers failed")
    if replacing.wait() or failed or found != "v199\n":
        sys.exit("\n".join(["FAILED", *failed[:3], found]))
