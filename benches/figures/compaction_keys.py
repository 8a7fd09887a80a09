#!/usr/bin/env python3
"""Measures the memory and the time of compacting a Kafka topic with many distinct keys.

usage: compaction_keys.py PRKDB-BINARY KEYS...

Needs kcat. Each key is written twice to one partition, with a value of 50 bytes. Then the collection becomes compacted, and
the clock runs until the first values are gone. Each number of keys is run without and with a key index. The table goes to stdout.
"""

import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Node, cpu_seconds, free_addresses, memory_mib

SIZES = ("--segment-bytes=16MiB", "--checkpoint-bytes=16MiB")
# The last second values are in the open segment, and so replace nothing yet.
OPEN_KEYS_MAX = 300_000


def measure(binary: str, keys: int, has_index: bool) -> str:
    """Returns one row of the table."""
    (kafka,) = free_addresses(1)
    with tempfile.TemporaryDirectory() as home, Node(binary, home, f"--kafka={kafka}", *SIZES) as node:

        def prkdb(line: str) -> str:
            return subprocess.check_output([node.binary, "--server", node.server, *line.split()], text=True)

        prkdb("collection create t --partitions 1" + ("" if has_index else " --no-index"))
        prkdb("collection alter t --partitioner client")
        for _ in range(2):
            load = f"seq -f 'key-%012.0f:{'v' * 50}' {keys} | kcat -b {kafka} -P -t t -K:"
            subprocess.run(["bash", "-o", "pipefail", "-c", load], check=True)
        pid = node.process.pid
        before = peak = memory_mib(pid, "RssAnon")
        began, cpu = time.monotonic(), cpu_seconds(pid)
        prkdb("collection alter t --cleanup compact")
        while int(prkdb("consume t -n 1 -f %o")) < keys - OPEN_KEYS_MAX:
            for _ in range(10):
                time.sleep(0.05)
                peak = max(peak, memory_mib(pid, "RssAnon"))
        seconds, cpu = time.monotonic() - began, cpu_seconds(pid) - cpu
    return f"| {keys:,} | {'yes' if has_index else 'no'} | {before:.0f} | {peak:.0f} | {seconds:.1f} | {cpu:.1f} |"


def main() -> None:
    """Prints the table."""
    print("| keys | key index | memory before, MiB | at most, MiB | seconds | CPU seconds |\n|---|---|---|---|---|---|")
    for has_index in (False, True):
        for keys in sys.argv[2:]:
            print(measure(sys.argv[1], int(keys), has_index), flush=True)


if __name__ == "__main__":
    main()
