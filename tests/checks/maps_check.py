#!/usr/bin/env python3
"""A node reaches its limit of memory maps: `status` warns first, the refusal names the limit, and a drop ends it.

usage: maps_check.py PRKDB-BINARY

Needs root: in a mount namespace of its own, the node reads a small `vm.max_map_count`. The kernel's limit stays as it is.
"""

import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import TIME_LIMIT_SECONDS, Node

MAPS_MAX = 120
# A record that fills a segment of 64 KiB.
RECORD = "x" * 50_000 + "\n"
WITH_LIMIT = ("unshare", "--mount", "sh", "-c", 'mount --bind limit /proc/sys/vm/max_map_count && exec "$@"', "sh")


def prkdb(node: Node, line: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    """Runs a command."""
    command = [node.binary, "-s", node.server, "--timeout", f"{TIME_LIMIT_SECONDS}s", "--retries", "0", *line.split()]
    return subprocess.run(command, input=stdin, capture_output=True, text=True, env={"HOME": str(node.home)})


def require(holds: object, otherwise: str) -> None:
    """Ends the check unless a condition holds."""
    if not holds:
        raise SystemExit(f"FAILED: {otherwise}")


def fill(node: Node) -> int:
    """Writes until the node refuses, and returns the number of records that it took."""
    has_warned = False
    for count in range(MAPS_MAX * 2):
        done = prkdb(node, "produce events --compression none", RECORD)
        if done.returncode:
            require("vm.max_map_count" in done.stderr, f"a write was refused for another reason: {done.stderr}")
            require(has_warned, "status did not warn before the first refusal")
            return count
        if not has_warned and count % 4 == 0:
            has_warned = any(it["code"] == "memory_maps" for it in json.loads(prkdb(node, "status -o json").stdout)["reasons"])
    raise SystemExit("FAILED: no write was refused")


def check_records(node: Node, count: int) -> None:
    """Demands that every record can be read."""
    done = prkdb(node, r"consume events --exit-at-end -f %v\n")
    require(done.stdout == RECORD * count, f"not all {count} records can be read: {done.stderr}")


def main(binary: str) -> None:
    """Runs the check."""
    with tempfile.TemporaryDirectory() as home:
        limit = Path(home, "limit")
        limit.write_text(f"{MAPS_MAX}\n")
        node = Node(binary, home, "--segment-bytes=64KiB", "--checkpoint-bytes=256KiB", wrapper=WITH_LIMIT)
        with node:
            prkdb(node, "collection create events --no-index --partitions 1").check_returncode()
            count = fill(node)
            check_records(node, count)
        limit.write_text(f"{MAPS_MAX // 2}\n")
        with node:
            check_records(node, count)
            prkdb(node, "collection drop events --confirm events").check_returncode()
            until = time.monotonic() + TIME_LIMIT_SECONDS
            while (done := prkdb(node, "put after drop")).returncode:
                require(time.monotonic() < until, f"writes are still refused after a drop: {done.stderr}")
                time.sleep(0.2)
    print(f"the limit of maps after {count} records: a warning, a refusal by name, reads go on, and a drop ends it")


if __name__ == "__main__":
    main(sys.argv[1])
