"""The loads of a consumer that starts late, and finds its records in the page cache or only on the disk."""

import base64
import contextlib
import math
import os
import re
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from lib.nodes import Cluster, Node, cpu_seconds

from . import disk
from .loads import BATCH_RECORDS, VALUE_BYTES, Setup, bench
from .programs import Failure, run
from .results import Figures

# The producer beside the consumer: 10 MB/s.
PRODUCER_OPTIONS = "--rate 100000 --batch-size 100"
PRODUCER_WARMUP_SECONDS = 0.2
SEGMENT_BYTES_MIN = 16 << 20
# With less of its bytes from the disk, a consumer has not measured the disk.
COLD_SHARE_MIN = 0.8


def fill(cluster: Cluster, collection: str, size: int) -> int:
    """Creates a collection with at least `size` bytes of values, and returns their exact number."""
    batch = b"".join(base64.b64encode(os.urandom(VALUE_BYTES))[:VALUE_BYTES] + b"\n" for _ in range(BATCH_RECORDS))
    batches = math.ceil(size / (BATCH_RECORDS * VALUE_BYTES))
    cluster.run(f"collection create {collection} --partitions 1 --no-index")
    command = [cluster.binary, *f"-q produce {collection} - --format lines --batch-bytes 2MiB".split()]
    with subprocess.Popen(command, env=cluster.env, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as producer:
        assert producer.stdin is not None
        producer.stdin.writelines(batch for _ in range(batches))
    if producer.returncode:
        raise Failure(f"prkdb produce: exit code {producer.returncode}")
    return batches * BATCH_RECORDS * VALUE_BYTES


@contextlib.contextmanager
def filled(setup: Setup, size: int) -> Iterator[tuple[Cluster, int]]:
    """Runs a node whose full segments hold the collection `backlog`. Yields the bytes of its values too."""
    segment = max(SEGMENT_BYTES_MIN, int(disk.FILE_BYTES * setup.scale) >> 20 << 20)
    if setup.scale != 1:
        setup = replace(setup, serve_options=(*setup.serve_options, "--segment-bytes", str(segment)))
    with setup.prkdb() as (cluster, _):
        size = fill(cluster, "backlog", int(size * setup.scale))
        # A starting node maps its last segment, and all that follows its checkpoint.
        fill(cluster, "later", segment)
        cluster.run("snapshot create")
        yield cluster, size


def restart(node: Node, is_cold: bool) -> None:
    """Restarts a node with none of its log in the page cache, or with all of it."""
    # The kernel keeps the pages that a running node has mapped, and the node has its own copy of the newest records.
    node.stop()
    node.start().ready()
    for path in node.dir.rglob("*.log"):
        # The node removes the segments that it had prepared.
        with contextlib.suppress(FileNotFoundError):
            (disk.evict if is_cold else disk.read)(path)


def disk_bytes(node: Node) -> int:
    """Returns the bytes that a node has read from the disk."""
    return int(re.findall(r"^read_bytes: (\d+)", Path(f"/proc/{node.process.pid}/io").read_text(), re.M)[0])


def read_all(cluster: Cluster, size: int, is_cold: bool) -> Figures:
    """Consumes the backlog. `read_disk_mb_s` counts the framing too, and `from_disk` is the share that was not in memory."""
    node, metric = cluster.nodes[0], "prkdb_fetch_bytes_total"
    fetched, from_disk, used, began = node.metric(metric), disk_bytes(node), cpu_seconds(node.process.pid), time.monotonic()
    # With an empty format the consumer checks and visits each record, and prints nothing.
    run(cluster.binary, "consume", "backlog", "--exit-at-end", "--format", "", env=cluster.env)
    seconds, used = time.monotonic() - began, cpu_seconds(node.process.pid) - used
    if (fetched := node.metric(metric) - fetched) < size:
        raise Failure(f"the consumer got {fetched:.0f} of {size} bytes")
    share = (disk_bytes(node) - from_disk) / fetched
    if is_cold and share < COLD_SHARE_MIN:
        raise Failure(f"only {share:.0%} of the records came from the disk: the others stayed in memory")
    rates = {"read_mb_s": size / seconds / 1e6, "read_disk_mb_s": fetched / seconds / 1e6}
    return rates | {"read_cpu_s_gb": used / size * 1e9, "read_s": seconds, "from_disk": share}


def consume(size: int, is_cold: bool, setup: Setup) -> Figures:
    """Consumes from the disk, or from the page cache."""
    with filled(setup, size) as (cluster, size):
        restart(cluster.nodes[0], is_cold)
        return read_all(cluster, size, is_cold)


def produce_beside_consumer(size: int, setup: Setup) -> Figures:
    """Measures a producer at a fixed rate: alone, and while a consumer reads from the disk."""
    with filled(setup, size) as (cluster, size), ThreadPoolExecutor(1) as pool:
        # The consumer's time alone sets that of the producer, which must not go on after the consumer has ended.
        restart(cluster.nodes[0], is_cold=True)
        seconds = read_all(cluster, size, is_cold=True)["read_s"]
        warmup = min(PRODUCER_WARMUP_SECONDS, seconds / 4)
        line = f"produce {PRODUCER_OPTIONS} --warmup {warmup * 1e3:.0f}ms --duration {(seconds - warmup) * 1e3:.0f}ms"
        restart(cluster.nodes[0], is_cold=True)
        alone = bench(cluster, line)
        restart(cluster.nodes[0], is_cold=True)
        reading = pool.submit(read_all, cluster, size, is_cold=True)
        beside = bench(cluster, line)
        return reading.result() | {"p99_ms": beside["p99_ms"], "alone_p99_ms": alone["p99_ms"], "produce_s": seconds - warmup}
