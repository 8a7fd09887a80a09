#!/usr/bin/env python3
"""Measures whether a node keeps up with many keys. Ends with 1 if it does not.

usage: key_figures.py PRKDB-BINARY expiry [RATE [SECONDS]]    default: 200000 60
       key_figures.py PRKDB-BINARY compressed [FEW MANY]      default: 1000000 2000000

expiry:     the expired keys that stay in the index while a load writes RATE new keys a second.
compressed: the CPU time and the memory of a scan and of random gets, if the cache holds a tenth of the decompressed batches.
"""

import random
import subprocess
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster, Node, cpu_seconds, expect, memory_mib

TTL_SECONDS = 2
# Expiry keeps up if no key stays in the index for longer than this after its time to live.
LATE_SECONDS_MAX = 3
# The load must reach this part of the rate, and time and memory may grow this much faster than the number of keys.
RATE_SLACK, GROWTH_SLACK = 0.97, 1.3
RECORD_BYTES = 200
# The cache has one of so many parts of `--memory`.
MEMORY_PER_CACHE = 32
GETS = 2000


def key(number: int) -> str:
    """Returns different keys, which are not in order."""
    return f"order:{number * 2654435761 % 2**32:010}"


def keys_in_index(node: Node) -> int:
    """Returns the number of keys, including expired keys without a tombstone."""
    return int(node.metric('prkdb_keys{shard="1"}'))


def expiry(binary: str, rate: int = 200_000, seconds: int = 60) -> bool:
    """Prints the largest backlog of expired keys, and returns whether expiry kept up with the load."""
    with Cluster(binary, 1) as cluster:
        node = cluster.nodes[0]
        with (cluster.home / "keys").open("w") as file:
            file.writelines(f"{key(number)},1\n" for number in range(rate * seconds))
        line = f"-q batch-put keys --format delimited --separator , --ttl {TTL_SECONDS}s --rate {rate}/s"
        load = cluster.spawn(cluster.binary, *line.split(), stdout=subprocess.DEVNULL)
        start, peak = 0.0, 0
        while load.poll() is None:
            peak = max(peak, keys_in_index(node))
            # The command checks its file before the first write.
            start = start if peak and start else time.monotonic()
            time.sleep(0.1)
        expect(load.returncode == 0, f"prkdb {line}: exit code {load.returncode}")
        reached = rate * seconds / (time.monotonic() - start)
        time.sleep(TTL_SECONDS + LATE_SECONDS_MAX)
        left, cpu = keys_in_index(node), cpu_seconds(node.process.pid)
    late = peak / reached - TTL_SECONDS
    print(f"{reached:,.0f} puts/s for {seconds} s: at most {peak:,} keys, removed at most {late:.1f} s late; {left} left")
    print(f"the node used {cpu:.1f} s of CPU time")
    return reached >= rate * RATE_SLACK and peak > 0 and late <= LATE_SECONDS_MAX and left == 0


def read_costs(binary: str, count: int) -> tuple[float, float, float]:
    """Prints and returns the node's CPU time for a scan and for the gets, and its peak of anonymous memory."""
    memory = count * RECORD_BYTES // 10 * MEMORY_PER_CACHE
    with Cluster(binary, 1, "--memory", f"{memory}B") as cluster:
        node, draw = cluster.nodes[0], random.Random(1)
        with (cluster.home / "keys").open("w") as file:
            file.writelines(f"{key(number)},{draw.randbytes(16).hex()}{number:0141}\n" for number in range(count))
        cluster.run("produce default keys --format delimited --separator , --compression zstd")
        pid, peak = node.process.pid, 0.0
        before = cpu_seconds(pid)
        with (cluster.home / "rows").open("w") as rows:
            scan = cluster.spawn(cluster.binary, "scan", "-f", "%k,%v\\n", stdout=rows.fileno())
            while scan.poll() is None:
                peak = max(peak, memory_mib(pid, "RssAnon"))
                time.sleep(0.05)
        scanned = cpu_seconds(pid)
        wanted = sorted((cluster.home / "keys").read_text().splitlines())
        expect((cluster.home / "rows").read_text().splitlines() == wanted, "the scan returns other rows")
        pairs = [row.split(",") for row in draw.sample(wanted, GETS)]
        values = cluster.run("--no-headers get --columns value " + " ".join(name for name, _ in pairs))
        expect(values.split() == [value for _, value in pairs], "the gets return other values")
        costs = scanned - before, cpu_seconds(pid) - scanned, max(peak, memory_mib(pid, "RssAnon"))
        cache = node.metric('prkdb_budget_limit{resource="decompressed_batches"}') / 2**20
    print(f"{count:,} keys and a cache of {cache:.0f} MiB: a peak of {costs[2]:.0f} MiB")
    print(f"the node used {costs[0]:.1f} s of CPU time for the scan, and {costs[1]:.2f} s for {GETS:,} gets")
    return costs


def compressed(binary: str, few: int = 1_000_000, many: int = 2_000_000) -> bool:
    """Returns whether time and memory grow at most in proportion to the keys."""
    small, large = read_costs(binary, few), read_costs(binary, many)
    return all(after / before <= many / few * GROWTH_SLACK for before, after in zip(small, large, strict=True))


def main() -> None:
    """Runs one subject."""
    match sys.argv[1:]:
        case [binary, "expiry", *numbers]:
            sys.exit(not expiry(binary, *map(int, numbers)))
        case [binary, "compressed", *numbers]:
            sys.exit(not compressed(binary, *map(int, numbers)))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
