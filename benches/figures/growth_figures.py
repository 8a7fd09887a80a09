#!/usr/bin/env python3
"""Measures what further nodes give, and lets other clients run while a cluster grows and shrinks.

usage: growth_figures.py PRKDB-BINARY speed|work|bytes|clients|limits [--duration 10] [--rounds 3] [--old PRKDB-BINARY]

speed    puts and events in a second, with a quarter of a core for each node; needs root and the cgroup controller `cpu`
work     processor time of the busiest node for each put and GB, without quotas
bytes    the fullest node before and after two nodes join three; a backup of the five is then restored and compared
clients  librdkafka and the release --old write and read through growing, kills and shrinking; needs confluent-kafka
limits   a cluster with many nodes, shards, partitions and keys

`speed` and `work` need a release build, on a machine that does nothing else.
"""

import argparse
import contextlib
import importlib
import itertools
import json
import os
import statistics
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster, Node, cpu_seconds, free_addresses, memory_mib

CLIENTS_FOR_EACH_NODE = 64
QUOTA_MICROSECONDS, PERIOD_MICROSECONDS = 5_000, 20_000
PATIENT = "--timeout 2m"


def wait_until(what: str, condition: Callable[[], object], seconds: float = 300) -> None:
    """Waits for a condition, and fails if it takes too long."""
    until = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > until:
            raise SystemExit(f"FAILED: waited in vain until {what}")
        time.sleep(0.2)


def join(cluster: Cluster, *options: str) -> Node:
    """Starts one more node."""
    name, first = f"node{len(cluster.nodes) + 1}", cluster.addresses[0]
    node = Node(cluster.binary, cluster.home, "--join", first, *options, name=name, listen=free_addresses(1)[0], env=cluster.env)
    cluster.nodes.append(cluster.enter_context(node))
    return node


@contextlib.contextmanager
def quota(pid: int) -> Iterator[None]:
    """Limits a process to a quarter of a core."""
    top = Path("/sys/fs/cgroup")
    is_unified = (top / "cgroup.controllers").exists()
    parent = top if is_unified else top / "cpu"
    group = parent / f"prkdb-figures-{pid}"
    group.mkdir()
    try:
        if is_unified:
            (group / "cpu.max").write_text(f"{QUOTA_MICROSECONDS} {PERIOD_MICROSECONDS}")
        else:
            (group / "cpu.cfs_period_us").write_text(str(PERIOD_MICROSECONDS))
            (group / "cpu.cfs_quota_us").write_text(str(QUOTA_MICROSECONDS))
        (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            (parent / "cgroup.procs").write_text(str(pid))
        group.rmdir()


def measure(args: argparse.Namespace, nodes: int, shards: int, has_quota: bool) -> dict[str, float]:
    """Returns the rates of one cluster, and the work of its busiest node."""
    with Cluster(args.binary, nodes) as cluster:
        cluster.run(f"rebalance --replicas 3 --shards {shards} --wait")
        pids = [node.process.pid for node in cluster.nodes]
        for pid in pids if has_quota else []:
            cluster.enter_context(quota(pid))
        times = f"--duration {args.duration}s --warmup 0s --allow-busy {PATIENT}"

        def run(line: str) -> tuple[float, float]:
            before = [cpu_seconds(pid) for pid in pids]
            rate = cluster.bench(f"{line} {times}")
            return rate, max(cpu_seconds(pid) - then for pid, then in zip(pids, before, strict=True)) / (rate * args.duration)

        puts, for_a_put = run(f"put --clients {CLIENTS_FOR_EACH_NODE * nodes}")
        events, for_a_byte = run(f"produce --clients {nodes} --partitions {3 * shards}")
        return {"puts/s": puts, "events, MB/s": events / 1e6, "µs for a put": for_a_put * 1e6, "s for a GB": for_a_byte * 1e9}


def compare(args: argparse.Namespace, clusters: list[tuple[int, int]], has_quota: bool) -> None:
    """Prints medians and ranges of clusters that are measured in turn."""
    figures: defaultdict[tuple[int, int], list[dict[str, float]]] = defaultdict(list)
    for _, (nodes, shards) in itertools.product(range(args.rounds), clusters):
        figures[nodes, shards].append(measure(args, nodes, shards, has_quota))
    names = list(figures[clusters[0]][0])
    print(f"| nodes | data shards | {' | '.join(names)} |\n|---|---|{'---|' * len(names)}")
    for (nodes, shards), rounds in figures.items():
        columns = [[one[name] for one in rounds] for name in names]
        cells = [f"{statistics.median(it):,.1f} ({min(it):,.1f} to {max(it):,.1f})" for it in columns]
        print(f"| {nodes} | {shards} | {' | '.join(cells)} |")


def fullest(cluster: Cluster) -> int:
    """Returns the bytes of the replicas of the node that has most."""

    def size(path: Path) -> int:
        try:
            return path.stat().st_size
        except FileNotFoundError:
            return 0

    return max(sum(map(size, node.dir.glob("shard-*/*"))) for node in cluster.nodes)


def content(run: Callable[[str], str]) -> list[list[str]]:
    """Returns keys, records and a group's offsets."""
    lines = ["scan -o ndjson", "consume events --exit-at-end -o ndjson", "consumer lag billing -o csv"]
    return [sorted(run(f"{line} {PATIENT}").splitlines()) for line in lines]


def stored_bytes(args: argparse.Namespace) -> None:
    """Fills three nodes, adds two, and restores a backup of the five."""
    with Cluster(args.binary, 3, "--segment-bytes", "1MiB", "--checkpoint-bytes", "1MiB") as cluster:
        rows = "".join(f"k{number},{os.urandom(500).hex()}\n" for number in range(50_000))
        cluster.run("collection create events --no-index --partitions 10")
        cluster.run(f"produce events --format delimited {PATIENT}", rows)
        cluster.run(f"consume events --group billing --exit-at-end {PATIENT}")
        cluster.run(f"produce events --format delimited {PATIENT}", rows)
        cluster.run(f"batch-put --format delimited {PATIENT}", rows[: rows.index("k20000,")])
        before, wanted = fullest(cluster), content(cluster.run)
        join(cluster, "--segment-bytes", "1MiB", "--checkpoint-bytes", "1MiB")
        join(cluster, "--segment-bytes", "1MiB", "--checkpoint-bytes", "1MiB")
        cluster.run("collection alter default --movable --yes")
        began = time.monotonic()
        cluster.run("rebalance --replicas 3 --wait")
        print(f"the rebalance took {time.monotonic() - began:.0f} s")
        # Moved partitions are cleaned away bit by bit.
        earlier, after = 0, fullest(cluster)
        while after != earlier:
            time.sleep(15)
            earlier, after = after, fullest(cluster)
        took = time.monotonic() - began
        print(f"fullest node: {before:,} bytes before, {after:,} after {took:.0f} s: {after / before:.2f}")
        cluster.run(f"backup create five {PATIENT}")
        cluster.run("backup restore five --data-dir restored --yes")
        with Node(args.binary, cluster.home, name="restored", env=cluster.env) as single:
            restored = content(lambda line: cluster.run(f"--server {single.server} {line}"))
        if not wanted == content(cluster.run) == restored:
            raise SystemExit("FAILED: the content has changed")
        print("equal before, after and restored: {:,} keys, {:,} records, {} lines of offsets".format(*map(len, restored)))


def other_clients(args: argparse.Namespace) -> None:
    """Runs librdkafka and an older release while three nodes become five, and three again."""
    kafka = importlib.import_module("confluent_kafka")
    listener = ["--kafka", "127.0.0.1:0"]
    with Cluster(args.binary, 3, *listener) as cluster:
        cluster.run("collection create events --no-index --partitions 10")
        status = json.loads(cluster.run("status -o json --fail-on never"))
        servers = {"bootstrap.servers": ",".join(node["kafka"] for node in status["nodes"]), "log_level": 0}
        producer = kafka.Producer({**servers, "enable.idempotence": True})
        consumer = kafka.Consumer({**servers, "group.id": "g", "auto.offset.reset": "earliest"})
        consumer.subscribe(["events"])
        stop = threading.Event()
        acknowledged, failed, read, keys = (list[str]() for _ in range(4))

        def note(error: object, message: object, value: str) -> None:
            (failed if error or not message else acknowledged).append(value)

        def with_kafka() -> None:
            for value in map(str, itertools.takewhile(lambda _: not stop.is_set(), itertools.count())):
                producer.produce("events", value, value, on_delivery=lambda error, sent, value=value: note(error, sent, value))
                producer.poll(0)
                read.extend(it.value().decode() for it in consumer.consume(100, 0.01) if not it.error())

        def old(*line: str, stdin: str = "") -> str:
            command = [args.old, *PATIENT.split(), *line]
            done = subprocess.run(command, env=cluster.env, input=stdin, capture_output=True, text=True)
            failed.extend([f"{line}: {done.stderr}"] if done.returncode else [])
            return done.stdout

        def with_old_release() -> None:
            for key in (f"k{number}" for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count())):
                old("put", key, key)
                old("batch-put", "--format", "delimited", stdin=f"b{key},{key}\n")
                keys.extend([key, f"b{key}"])
                failed.extend([] if old("get", f"b{key}", "--raw") == key else [f"{key} is not read back"])

        threads = [threading.Thread(target=work) for work in (with_kafka, with_old_release)]
        for thread in threads:
            thread.start()
        try:
            join(cluster, *listener)
            join(cluster, *listener)
            cluster.run("collection alter default --movable --yes")
            for line, victim in [("rebalance --replicas 3", 3), ("member remove 5 --yes", 0), ("member remove 4 --yes", 1)]:
                cluster.run(f"{line} {PATIENT}")
                time.sleep(0.3)
                cluster.nodes[victim].kill()
                cluster.nodes[victim].start().ready()
                if line.startswith("member"):
                    cluster.nodes[int(line.split()[2]) - 1].process.wait(300)
                else:
                    cluster.run(f"rebalance --wait {PATIENT}")
                    old("consume", "events", "--exit-at-end")
        finally:
            stop.set()
            for thread in threads:
                thread.join()
        producer.flush(120)

        def has_read_all() -> bool:
            read.extend(it.value().decode() for it in consumer.consume(1000, 0.5) if not it.error())
            return set(read) >= set(acknowledged)

        wait_until("the group has read everything", has_read_all)
        consumer.close()
        stored = [json.loads(row)["value"] for row in old("consume", "events", "--exit-at-end", "-o", "ndjson").splitlines()]
        found = {json.loads(row)["key"] for row in old("scan", "-o", "ndjson").splitlines()}
        lost, doubled = len(set(acknowledged) - set(stored)) + len(set(keys) - found), len(stored) - len(set(stored))
        print(f"{len(acknowledged):,} records, {len(keys):,} keys: {lost} lost, {doubled} doubled, {len(failed)} calls failed")
        print(f"the group has read all, and {len(read) - len(set(read))} of them twice")
        if lost or doubled or failed:
            raise SystemExit(f"FAILED: {failed[:5]}")


def limits(args: argparse.Namespace) -> None:
    """Says what a large cluster costs while it is idle."""
    with Cluster(args.binary, 9) as cluster:
        began = time.monotonic()
        cluster.run("rebalance --replicas 3 --shards 64 --wait")
        print(f"9 nodes got 64 data shards in {time.monotonic() - began:.0f} s")
        cluster.run(f"collection create users --movable --partitions 1024 {PATIENT}")
        cluster.run(f"batch-put -c users --format delimited {PATIENT}", "".join(f"k{n},v\n" for n in range(1_000_000)))
        print(f"{cluster.run(f'scan -c users --count {PATIENT}').strip()} keys in 1,024 partitions")
        pids = [node.process.pid for node in cluster.nodes]
        before = [cpu_seconds(pid) for pid in pids]
        time.sleep(args.duration)
        idle = max(cpu_seconds(pid) - then for pid, then in zip(pids, before, strict=True)) / args.duration
        threads = max(len(os.listdir(f"/proc/{pid}/task")) for pid in pids)
        print(f"an idle node: up to {idle:.2f} cores, {max(map(memory_mib, pids)):.0f} MiB, {threads} threads")


def main() -> None:
    """Measures one subject."""
    subjects: dict[str, Callable[[argparse.Namespace], None]] = {
        "speed": lambda args: compare(args, [(3, 1), (3, 3), (5, 5)], has_quota=True),
        "work": lambda args: compare(args, [(3, 3), (5, 5), (9, 9)], has_quota=False),
        "bytes": stored_bytes,
        "clients": other_clients,
        "limits": limits,
    }
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("subject", choices=subjects)
    parser.add_argument("--duration", type=int, default=10, help="seconds for each figure")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--old", help="the binary of an older release [default: PRKDB-BINARY]")
    args = parser.parse_args()
    args.old = os.path.realpath(args.old or args.binary)
    subjects[args.subject](args)


if __name__ == "__main__":
    main()
