"""The loads. Each runs once against one system, and returns its figures.

A figure's name ends in its unit. `rate` counts operations in a second, `mb_s` and `cpu_s_gb` count the bytes of values, and
`read_` marks the figures of a consumer.
"""

import contextlib
import csv
import json
import os
import statistics
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from lib.nodes import Cluster, memory_mib

from . import servers
from .programs import BIN, CONDA, Failure, run
from .results import Figures
from .servers import Servers

KEYS, VALUE_BYTES = 10_000, 100
# A load lasts long enough to include new segments and checkpoints.
HEADLINE_SECONDS = 10
WARMUP_SECONDS = 0.3
SUSTAINED_KEYS, SUSTAINED_CLIENTS = 5_000_000, 64
# Time in which a collection of `prkdb bench` gets other settings.
ALTER_SECONDS = 0.5
DELAY_SECONDS, DELAY_BATCHES_PER_SECOND, DELAY_KEPT_BYTES = 30, 125, 2 << 30
BATCH_RECORDS = 10_000
# A batch of such records in the log.
BATCH_BYTES = BATCH_RECORDS * (VALUE_BYTES + 10)
# Bytes in the log for each byte of such values, with the headers of records, batches and entries.
FRAMING = 1.102
LIBRDKAFKA_RECORDS = 2_000_000
SAMPLE_SECONDS = 0.1


@dataclass(frozen=True)
class Setup:
    """What a load runs with."""

    binary: Path
    # Multiplies all times and sizes.
    scale: float
    # Brokers of Apache Kafka. They outlive a load, because their JVM compiles as it runs.
    brokers: Servers | None = None
    # Further options of `prkdb serve`.
    serve_options: tuple[str, ...] = ()
    # The build of benches/peers, which contains the embedded stores.
    stores: Path | None = None

    def prkdb(self, nodes: int = 1, shards: int = 1) -> contextlib.AbstractContextManager[tuple[Cluster, Servers]]:
        """Runs new nodes of this build."""
        return servers.prkdb(self.binary, nodes, shards, self.serve_options)

    def duration(self, seconds: float) -> str:
        """Returns a scaled time as an option's value."""
        return f"{max(1, round(seconds * self.scale * 1000))}ms"


Load = Callable[[Setup], Figures]


def client(name: str, *arguments: object, env: dict[str, str] | None = None) -> Figures:
    """Runs one of our load clients."""
    return dict(json.loads(run(BIN / name, *arguments, env=env)))


def bench(cluster: Cluster, line: str) -> Figures:
    """Runs `prkdb bench`, and returns its first figure as `rate` or `mb_s`, with its latencies."""
    # The heartbeats of idle servers can count as a busy machine.
    report = json.loads(run(cluster.binary, "-q", "-o", "json", "bench", *line.split(), "--allow-busy", env=cluster.env))
    if report["errors"]:
        raise Failure(f"prkdb bench {line}: {report['errors']} operations failed")
    figure = report["figures"][0]
    rate = {"mb_s": figure["value"] / 1e6} if figure["unit"] == "B/s" else {"rate": figure["value"]}
    return rate | {f"{name}_ms": figure["latency_us"][name] / 1e3 for name in ("p50", "p99", "max") if figure["latency_us"]}


def bench_altered(cluster: Cluster, line: str, settings: str) -> Figures:
    """Runs `prkdb bench`, whose collection gets other settings during the warm-up."""
    has_ended = threading.Event()

    def alter() -> None:
        while not has_ended.is_set():
            collections = json.loads(cluster.run("collection list --internal -o json"))["items"]
            if names := [each["name"] for each in collections if each["name"].startswith("__bench_")]:
                cluster.run(f"collection alter {names[0]} {settings} --yes")
                return
        raise Failure(f"prkdb bench {line}: it ended before its collection got {settings}")

    # The bench runs in this thread, so that a signal ends it.
    with ThreadPoolExecutor(1) as pool:
        altered = pool.submit(alter)
        try:
            figures = bench(cluster, line)
        finally:
            has_ended.set()
        altered.result()
    return figures


def prkdb_keys(operation: str, clients: int, setup: Setup, nodes: int = 1, shards: int = 1, options: str = "") -> Figures:
    """Puts or gets single keys."""
    times = f"--duration {setup.duration(HEADLINE_SECONDS)} --warmup {setup.duration(WARMUP_SECONDS)}"
    with setup.prkdb(nodes, shards) as (cluster, _):
        return bench(cluster, f"{operation} --clients {clients} --keyspace {KEYS} --value-size {VALUE_BYTES} {times} {options}")


def http_keys(operation: str, setup: Setup) -> Figures:
    """Puts or gets each key in turn with curl, over one connection."""
    value = "v" * VALUE_BYTES
    with setup.prkdb() as (cluster, _):
        cluster.run("collection create keys")
        keys = f"http://{cluster.nodes[0].http}/v1/collections/keys/keys/k[{0:015}-{KEYS - 1:015}]"
        get = ["curl", "--disable", "--silent", "--show-error", "--fail", "--fail-early", "--noproxy", "*", keys]
        put = [*get, "--request", "PUT", "--header", "Content-Type: text/plain", "--data-binary", value]
        if operation == "get":
            (cluster.home / "pairs").write_text("".join(f"k{number:015},{value}\n" for number in range(KEYS)))
            cluster.run("batch-put -c keys pairs")
        began, count = time.monotonic(), 0
        while (seconds := time.monotonic() - began) < HEADLINE_SECONDS * setup.scale:
            run(*(put if operation == "put" else get))
            count += KEYS
        if run(*get) != value * KEYS:
            raise Failure("the gets over HTTP return other values than the puts have written")
    return {"rate": count / seconds}


def confirmed_gets(setup: Setup) -> Figures:
    """Measures the CPU time of three nodes for each linearizable get of one client."""
    # The time includes the preparation, so there is only one key to write, and no warm-up.
    line = f"get --clients 1 --keyspace 1 --value-size {VALUE_BYTES} --warmup 0s --duration {setup.duration(HEADLINE_SECONDS)}"
    with setup.prkdb(3) as (cluster, running):
        before = running.cpu_seconds()
        figures = bench(cluster, line)
        used = running.cpu_seconds() - before
    return figures | {"cpu_us": used * 1e6 / (figures["rate"] * HEADLINE_SECONDS * setup.scale)}


def prkdb_connections(operation: str, clients: int, setup: Setup) -> Figures:
    """Puts or gets single keys over a connection for each client."""
    times = ["-duration", setup.duration(HEADLINE_SECONDS), "-warmup", setup.duration(WARMUP_SECONDS)]
    with setup.prkdb() as (cluster, _):
        cluster.run("collection create keys")
        sizes = ["-clients", clients, "-keyspace", KEYS, "-valsize", VALUE_BYTES]
        return client("connections", operation, "-server", cluster.addresses[0], "-collection", "keys", *sizes, *times)


def sustained(cleanup: str, after_seconds: float, seconds: float, setup: Setup) -> Figures:
    """Puts random keys into a new node, and measures a part of the time. `cleaned_mb` is of the whole time."""
    warmup = round(max(ALTER_SECONDS, after_seconds * setup.scale) * 1000)
    sizes = f"--clients {SUSTAINED_CLIENTS} --keyspace {int(SUSTAINED_KEYS * setup.scale)} --value-size {VALUE_BYTES}"
    line = f"put {sizes} --warmup {warmup}ms --duration {setup.duration(seconds)}"
    with setup.prkdb() as (cluster, _):
        figures = bench(cluster, line) if cleanup == "keep" else bench_altered(cluster, line, f"--cleanup {cleanup}")
        return figures | {"cleaned_mb": cluster.nodes[0].metric("prkdb_cleaned_bytes_total") / 1e6}


def valkey_keys(operation: str, clients: int, setup: Setup, pipeline: int = 1) -> Figures:
    """Sets or gets single keys with Valkey's own benchmark, after it has set every key."""
    with servers.valkey() as valkey:
        host, port = valkey.addresses[0].split(":")
        benchmark = [CONDA / "bin/valkey-benchmark", "-h", host, "-p", port, "-d", VALUE_BYTES, "-r", KEYS, "--csv"]
        run(*benchmark, "-t", "set", "-c", 64, "-n", KEYS, "--sequential")
        # It takes whole seconds only.
        test, seconds = "set" if operation == "put" else "get", max(1, round(HEADLINE_SECONDS * setup.scale))
        printed = run(*benchmark, "-t", test, "-c", clients, "-P", pipeline, "--duration", seconds)
    row = next(csv.DictReader(printed.splitlines()))
    return {"rate": float(row["rps"]), "p50_ms": float(row["p50_latency_ms"]), "p99_ms": float(row["p99_latency_ms"])}


def etcd_keys(operation: str, clients: int, setup: Setup, members: int = 1) -> Figures:
    """Puts or gets single keys with etcd's Go client."""
    times = ["-duration", setup.duration(HEADLINE_SECONDS), "-warmup", setup.duration(WARMUP_SECONDS)]
    with servers.etcd(members) as etcd:
        sizes = ["-clients", clients, "-keyspace", KEYS, "-valsize", VALUE_BYTES]
        return client("etcd", operation, "-endpoints", ",".join(etcd.addresses), *sizes, *times)


def produce(setup: Setup, nodes: int = 1) -> Figures:
    """Produces with PrkDB's own client. `disk_mb_s` counts the records' framing too."""
    with setup.prkdb(nodes) as (cluster, running):
        used = running.cpu_seconds()
        rate = bench(cluster, f"produce --warmup 0s --duration {setup.duration(HEADLINE_SECONDS)}")["mb_s"]
        used = running.cpu_seconds() - used
        appended = max(node.metric("prkdb_append_bytes_total") for node in cluster.nodes)
    # The report of `bench` has no total, so the bytes of the values follow from those of the log.
    return {"mb_s": rate, "disk_mb_s": rate * FRAMING, "cpu_s_gb": used / (appended / FRAMING) * 1e9}


def consume(size: int, setup: Setup) -> Figures:
    """Consumes from one new node after the other, until the reading has lasted long enough. More bytes would leave memory."""
    passes: list[Figures] = []
    while sum(size * setup.scale / 1e6 / each["read_mb_s"] for each in passes) < HEADLINE_SECONDS * setup.scale:
        passes.append(consume_once(size, setup))
    figures = {"read_mb_s": statistics.harmonic_mean([each["read_mb_s"] for each in passes])}
    if used := [each["read_cpu_s_gb"] for each in passes if "read_cpu_s_gb" in each]:
        figures["read_cpu_s_gb"] = statistics.mean(used)
    return figures


def consume_once(size: int, setup: Setup) -> Figures:
    """Consumes with PrkDB's own client.

    `bench consume` produces first, so the processor time is that between two samples that were taken while it read.
    """
    size, samples = int(size * setup.scale), []
    with ThreadPoolExecutor(1) as pool, setup.prkdb() as (cluster, running):
        measured = pool.submit(bench, cluster, f"consume --bytes {size}")
        while not measured.done():
            time.sleep(SAMPLE_SECONDS)
            samples.append((cluster.nodes[0].metric("prkdb_fetch_bytes_total"), running.cpu_seconds()))
        figures = {"read_mb_s": measured.result()["mb_s"]}
        total = cluster.nodes[0].metric("prkdb_fetch_bytes_total")
    reading = [(fetched / total * size / 1e9, used) for fetched, used in samples if 0 < fetched < total]
    if reading and (gigabytes := reading[-1][0] - reading[0][0]):
        figures["read_cpu_s_gb"] = (reading[-1][1] - reading[0][1]) / gigabytes
    return figures


def delay(setup: Setup) -> Figures:
    """Measures from when a batch is due until a consumer has it, while the node removes old segments."""
    line = f"consume --rate {DELAY_BATCHES_PER_SECOND * BATCH_RECORDS} --duration {setup.duration(DELAY_SECONDS)}"
    with setup.prkdb() as (cluster, _):
        return bench_altered(cluster, line, f"--retention {int(DELAY_KEPT_BYTES * setup.scale)}B")


@dataclass(frozen=True)
class Topic:
    """A new topic on running servers."""

    name: str
    servers: Servers
    # Options of the client `kafka` that name the topic.
    options: list[object]


@contextlib.contextmanager
def topic(setup: Setup, system: str, partitions: int, nodes: int = 1) -> Iterator[Topic]:
    """Creates a topic on `prkdb`, on `kafka`, or on Kafka without syncs: `kafka-cache`."""
    with contextlib.ExitStack() as stack:
        running = stack.enter_context(setup.prkdb(nodes))[1] if system == "prkdb" else setup.brokers
        if running is None:
            raise Failure("Kafka does not run")
        name = uuid.uuid4().hex
        options = ["-servers", ",".join(running.addresses), "-topic", name, "-partitions", partitions]
        run(BIN / "kafka", "create", *options, f"-unsynced={system == 'kafka-cache'}")
        if system != "prkdb":
            stack.callback(run, BIN / "kafka", "delete", *options)
        yield Topic(name, running, options)


def franz_go(partitions: int, seconds: float, options: str, nodes: int, system: str, setup: Setup) -> Figures:
    """Loads a server of Kafka's protocol through franz-go."""
    with topic(setup, system, partitions, nodes) as new:
        pids = ",".join(map(str, new.servers.pids))
        return client("kafka", "load", *new.options, "-pids", pids, "-duration", setup.duration(seconds), *options.split())


def librdkafka(system: str, setup: Setup) -> Figures:
    """Produces and consumes small records through librdkafka."""
    # Without these settings, glibc returns the client's memory to the kernel all the time.
    env = os.environ | {"MALLOC_TRIM_THRESHOLD_": "2000000000", "MALLOC_TOP_PAD_": "67108864"}
    with topic(setup, system, 1) as new:
        arguments = [new.servers.addresses[0], new.name, int(LIBRDKAFKA_RECORDS * setup.scale), new.servers.pids[0]]
        return client("rk", "produce", *arguments, env=env) | client("rk", "consume", *arguments, env=env)


def kafka_commits(clients: int, system: str, setup: Setup) -> Figures:
    """Runs Kafka's transactions through librdkafka."""
    with topic(setup, system, 2) as new:
        return client("rk", "commit", new.servers.addresses[0], new.name, clients, HEADLINE_SECONDS * setup.scale)


def native_commits(clients: int, setup: Setup) -> Figures:
    """Runs PrkDB's own transactions, and checks that their records are in the log."""
    with setup.prkdb() as (cluster, _):
        cluster.run("collection create events --partitions 2 --colocate")
        options = ["-collection", "events", "-clients", clients, "-duration", setup.duration(HEADLINE_SECONDS)]
        figures = client("commit", "-server", cluster.addresses[0], *options)
        committed_bytes = figures["rate"] * HEADLINE_SECONDS * setup.scale * 2 * VALUE_BYTES
        if cluster.nodes[0].metric("prkdb_append_bytes_total") < committed_bytes:
            raise Failure("the native transactions wrote too little: does clients/commit match proto/prkdb/v1/txn.proto?")
        return figures


def start(system: str, setup: Setup) -> Figures:
    """Measures the first start of one server, and its memory before any load."""
    with contextlib.ExitStack() as stack:
        if system == "prkdb":
            _, running = stack.enter_context(setup.prkdb())
        else:
            running = stack.enter_context(servers.kafka(1))
        time.sleep(setup.scale)
        return {"start_s": running.start_seconds, "memory_mib": memory_mib(running.pids[0])}
