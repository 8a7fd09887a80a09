"""The comparisons: which load runs against which systems."""

import os
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from . import disk, loads
from .loads import Load, Setup
from .results import Figures

STREAM_BYTES = 2 << 30
# Each of three nodes stores them.
CLUSTER_BYTES = 512 << 20
# Sides that are PrkDB with its defaults. `--other` repeats only these, since an older build may lack an option.
OWN_SIDES = ["prkdb", "calls", "three", "leaders"]


@dataclass(frozen=True)
class Comparison:
    """One load, and the sides that it runs against in each round."""

    about: str
    sides: dict[str, Load]
    # Brokers of Apache Kafka that must run meanwhile.
    brokers: int = 0
    # It takes too long for several rounds.
    has_one_round: bool = False
    # Even in a run of all comparisons, `--other` repeats the side `prkdb`.
    always_has_other: bool = False


def direct_writes(load: Load) -> Load:
    """Returns the same load on nodes that write large groups past the page cache."""
    return lambda setup: load(replace(setup, serve_options=("--direct-writes",)))


def also_direct(comparison: Comparison, *names: str) -> Comparison:
    """Adds the side `NAME-direct` after each named side."""
    sides = {}
    for name, load in comparison.sides.items():
        sides[name] = load
        if name in names:
            sides[f"{name}-direct"] = direct_writes(load)
    return replace(comparison, sides=sides)


def keys(about: str, operation: str, clients: int) -> Comparison:
    """Compares single operations on one server; with several clients, also on three."""
    own, etcd = partial(loads.prkdb_keys, operation, clients), partial(loads.etcd_keys, operation, clients)
    sides: dict[str, Load] = {
        "valkey": partial(loads.valkey_keys, operation, clients),
        "prkdb": own,
        "calls": partial(own, options="--unary"),
        "etcd": etcd,
    }
    if clients > 1:
        sides |= {
            "three": partial(own, nodes=3),
            "leaders": partial(own, nodes=3, shards=3),
            "etcd-three": partial(etcd, members=3),
        }
    return Comparison(about, sides)


def beside_kafka(load: Callable[[str, Setup], Figures], *systems: str) -> dict[str, Load]:
    """Returns the sides PrkDB, Kafka with syncs, and further ones."""
    return {system: partial(load, system) for system in ("prkdb", "kafka", *systems)}


def franz_go(about: str, partitions: int, seconds: float, options: str, nodes: int = 1) -> Comparison:
    """Compares a load through Kafka's protocol."""
    sides = beside_kafka(partial(loads.franz_go, partitions, seconds, options, nodes), "kafka-cache")
    return Comparison(about, sides, brokers=nodes, always_has_other=partitions > 1)


def commits(about: str, clients: int) -> Comparison:
    """Compares transactions."""
    sides = beside_kafka(partial(loads.kafka_commits, clients)) | {"native": partial(loads.native_commits, clients)}
    return Comparison(about, sides, brokers=1)


def fast_loop(flags: int, setup: Setup) -> Figures:
    """Writes as many bytes as `produce` does."""
    return disk.fast_loop(int(STREAM_BYTES * setup.scale), flags)


def paced_loop(setup: Setup) -> Figures:
    """Writes the bytes of `delay` at the same times."""
    seconds, kept = loads.DELAY_SECONDS * setup.scale, int(loads.DELAY_KEPT_BYTES * setup.scale)
    return disk.paced_loop(loads.BATCH_BYTES, loads.DELAY_BATCHES_PER_SECOND, seconds, kept)


WAITING = "-producers 64 -one-by-one -linger 0s"
JVM_WARMUP_SECONDS = 10


def warm_up_jvm(brokers: int, setup: Setup) -> Figures:
    """Sends many requests to new brokers, which are slow until their JVM has compiled their code."""
    return loads.franz_go(16, JVM_WARMUP_SECONDS * brokers, WAITING, brokers, "kafka-cache", setup)


PRODUCE = Comparison(
    "PrkDB's own producer, on one node and on three",
    {
        "loop": partial(fast_loop, 0),
        "direct": partial(fast_loop, os.O_DIRECT),
        "prkdb": partial(loads.produce, STREAM_BYTES),
        "three": partial(loads.produce, CLUSTER_BYTES, nodes=3),
    },
    always_has_other=True,
)
CONSUME = Comparison("PrkDB's own consumer", {"prkdb": partial(loads.consume, STREAM_BYTES)}, always_has_other=True)

# Neighbours with the same number of brokers share them.
COMPARISONS = {
    "put": keys("puts of one client", "put", 1),
    "get": keys("gets of one client", "get", 1),
    "put-64": keys("puts of 64 clients, on one node and on three", "put", 64),
    "get-64": keys("gets of 64 clients, on one node and on three", "get", 64),
    "produce": also_direct(PRODUCE, "prkdb", "three"),
    "consume": also_direct(CONSUME, "prkdb"),
    "delay": Comparison("from due to consumed at 125 MB/s", {"prkdb": loads.delay, "loop": paced_loop}, has_one_round=True),
    "start": Comparison("time to start, and idle memory", beside_kafka(loads.start), has_one_round=True),
    "waiting-64": franz_go("64 Kafka producers that wait for each answer", 16, 2, WAITING),
    "waiting": franz_go("one Kafka producer that waits for each answer", 1, 1.5, "-one-by-one -linger 0s"),
    "partitions": franz_go("10 MB/s into 100 partitions", 100, 2, "-size 1024 -producers 16 -rate 10000 -linger 1ms"),
    "batches": also_direct(franz_go("four Kafka producers with large batches", 16, 2.5, "-size 1024 -producers 4"), "prkdb"),
    "librdkafka": Comparison("small records through librdkafka", beside_kafka(loads.librdkafka), brokers=1),
    "commit-8": commits("transactions of 8 clients", 8),
    "commit": commits("transactions of one client", 1),
    "waiting-three": franz_go("64 Kafka producers that wait, on three nodes", 16, 2, WAITING, nodes=3),
}
