"""The comparisons: which load runs against which systems."""

import os
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from . import backlog, disk, embedded, loads, many_keys, shell
from .loads import HEADLINE_SECONDS, Load, Setup
from .results import Figures

STREAM_BYTES = 2 << 30
NEIGHBOUR_BYTES = 10 * 10**9
# The loop with O_DIRECT is so fast that a longer one would fill the disk.
DIRECT_LOOP_SECONDS = 5
PARTITIONS_SECONDS = 20
# Longest warm-up of Kafka before a comparison.
WARMUP_SECONDS_MAX = 5
# Sides that are PrkDB with its defaults. `--other` repeats only these, since an older build may lack an option.
OWN_SIDES = ["prkdb", "calls", "connections", "three", "leaders", "cached", "cold", "early", "late"]
# The same for the embedded engine and `--other-stores`.
OWN_STORES = ["engine", embedded.IN_FLIGHT]


@dataclass(frozen=True)
class Comparison:
    """One load, and the sides that it runs against in each round."""

    about: str
    sides: dict[str, Load]
    # Brokers of Apache Kafka that must run meanwhile.
    brokers: int = 0
    # It takes too long for several rounds.
    has_one_round: bool = False
    # The warm-up of the brokers, in place of the side `kafka`.
    warm_up: Load | None = None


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
            "connections": partial(loads.prkdb_connections, operation, clients),
            "pipeline": partial(loads.valkey_keys, operation, 1, pipeline=clients),
            "three": partial(own, nodes=3),
            "leaders": partial(own, nodes=3, shards=3),
            "etcd-three": partial(etcd, members=3),
        }
    else:
        sides["http"] = partial(loads.http_keys, operation)
    return Comparison(about, sides)


def beside_kafka(load: Callable[[str, Setup], Figures], *systems: str) -> dict[str, Load]:
    """Returns the sides PrkDB, Kafka with syncs, and further ones."""
    return {system: partial(load, system) for system in ("prkdb", "kafka", *systems)}


def franz_go(about: str, partitions: int, seconds: float, options: str, nodes: int = 1) -> Comparison:
    """Compares a load through Kafka's protocol."""
    sides = beside_kafka(partial(loads.franz_go, partitions, seconds, options, nodes), "kafka-cache")
    warm_up = partial(loads.franz_go, partitions, min(seconds, WARMUP_SECONDS_MAX), options, nodes, "kafka")
    return Comparison(about, sides, brokers=nodes, warm_up=warm_up)


def commits(about: str, clients: int) -> Comparison:
    """Compares transactions."""
    sides = beside_kafka(partial(loads.kafka_commits, clients)) | {"native": partial(loads.native_commits, clients)}
    return Comparison(about, sides, brokers=1)


def sustained(about: str, cleanup: str) -> Comparison:
    """Compares the first ten seconds of random puts with their fifth minute."""
    early, late = partial(loads.sustained, cleanup, 0, 10), partial(loads.sustained, cleanup, 240, 60)
    return Comparison(about, {"early": early, "late": late}, has_one_round=True)


def stores(about: str, work: str, sides: dict[str, str]) -> Comparison:
    """Compares embedded stores."""
    return Comparison(about, {side: partial(embedded.measure, work, store) for side, store in sides.items()})


def fast_loop(seconds: float, flags: int, setup: Setup) -> Figures:
    """Writes as fast as the disk syncs."""
    return disk.fast_loop(seconds * setup.scale, flags)


def read_loop(setup: Setup) -> Figures:
    """Reads as many bytes as the consumer of `backlog` does."""
    return disk.read_loop(int(STREAM_BYTES * setup.scale))


def paced_loop(setup: Setup) -> Figures:
    """Writes the bytes of `delay` at the same times."""
    seconds, kept = loads.DELAY_SECONDS * setup.scale, int(loads.DELAY_KEPT_BYTES * setup.scale)
    return disk.paced_loop(loads.BATCH_BYTES, loads.DELAY_BATCHES_PER_SECOND, seconds, kept)


WAITING = "-producers 64 -one-by-one -linger 0s"
PACED = "-size 1024 -producers 16 -rate 10000 -linger 1ms"
LARGE = "-size 1024 -producers 4"
JVM_WARMUP_SECONDS = 10


def warm_up_jvm(brokers: int, setup: Setup) -> Figures:
    """Sends many requests to new brokers, which are slow until their JVM has compiled their code."""
    return loads.franz_go(16, JVM_WARMUP_SECONDS * brokers, WAITING, brokers, "kafka-cache", setup)


PRODUCE = Comparison(
    "PrkDB's own producer, on one node and on three",
    {
        "loop": partial(fast_loop, HEADLINE_SECONDS, 0),
        "direct": partial(fast_loop, DIRECT_LOOP_SECONDS, os.O_DIRECT),
        "prkdb": loads.produce,
        "three": partial(loads.produce, nodes=3),
    },
)
CONSUME = Comparison("PrkDB's own consumer", {"prkdb": partial(loads.consume, STREAM_BYTES)})
BACKLOG = Comparison(
    "a consumer that reads from memory, and from the disk",
    {
        "cached": partial(backlog.consume, STREAM_BYTES, False),
        "cold": partial(backlog.consume, STREAM_BYTES, True),
        "loop": read_loop,
    },
)
NEIGHBOUR = Comparison(
    "a producer beside a consumer that reads 10 GB from the disk",
    {"prkdb": partial(backlog.produce_beside_consumer, NEIGHBOUR_BYTES)},
)
FOLLOWED = Comparison(
    "four Kafka producers with large batches, and a consumer that keeps up",
    {side: partial(loads.franz_go, 16, HEADLINE_SECONDS, f"{LARGE} -follow", 1, side) for side in ("prkdb", "kafka-cache")},
    brokers=1,
    warm_up=partial(loads.franz_go, 16, WARMUP_SECONDS_MAX, f"{LARGE} -follow", 1, "kafka-cache"),
)

# Neighbours with the same number of brokers share them.
COMPARISONS = {
    "put": keys("puts of one client", "put", 1),
    "get": keys("gets of one client", "get", 1),
    "put-64": keys("puts of 64 clients, on one node and on three", "put", 64),
    "get-64": keys("gets of 64 clients, on one node and on three", "get", 64),
    "get-three": Comparison("gets of one client on three nodes", {"three": loads.confirmed_gets}),
    "embedded-puts": stores("single synced puts into embedded stores", "puts", embedded.PUT_STORES),
    "embedded": stores("batches, gets and indexed lookups in embedded stores", "load,lookups", embedded.STORES),
    "sustained": sustained("five minutes of puts on five million keys", "keep"),
    "compacted": sustained("the same in a compacted collection", "compact"),
    "produce": also_direct(PRODUCE, "prkdb", "three"),
    "consume": also_direct(CONSUME, "prkdb"),
    "backlog": BACKLOG,
    "neighbour": NEIGHBOUR,
    "delay": Comparison("from due to consumed at 125 MB/s", {"prkdb": loads.delay, "loop": paced_loop}),
    "start": Comparison("time to start, and idle memory", beside_kafka(loads.start)),
    "waiting-64": franz_go("64 Kafka producers that wait for each answer", 16, HEADLINE_SECONDS, WAITING),
    "waiting": franz_go("one Kafka producer that waits for each answer", 1, HEADLINE_SECONDS, "-one-by-one -linger 0s"),
    "partitions": franz_go("10 MB/s into 100 partitions", 100, PARTITIONS_SECONDS, PACED),
    "followed": FOLLOWED,
    "batches": also_direct(franz_go("four Kafka producers with large batches", 16, HEADLINE_SECONDS, LARGE), "prkdb"),
    "librdkafka": Comparison("small records through librdkafka", beside_kafka(loads.librdkafka), brokers=1),
    "commit-8": commits("transactions of 8 clients", 8),
    "commit": commits("transactions of one client", 1),
    "waiting-three": franz_go("64 Kafka producers that wait, on three nodes", 16, HEADLINE_SECONDS, WAITING, nodes=3),
    "commands": Comparison("a process for each put or get", {"prkdb": shell.prkdb_commands, "valkey": shell.valkey_commands}),
    "pipes": Comparison(
        "produce a file, and consume into a pipe", {side: partial(shell.pipes, side) for side in ("prkdb", "kcat")}
    ),
    "load-csv": Comparison("load a CSV file as keys", {"prkdb": shell.prkdb_csv, "sqlite": shell.sqlite_csv}),
    # This is last, because its input stays on the disk until the run ends.
    "many-keys": Comparison(
        "load, start, scan, back up, restore and replicate three million keys",
        {"valkey": many_keys.valkey, "prkdb": many_keys.prkdb, "sqlite": many_keys.sqlite},
    ),
}
# These take long, or need another build. They run only by name, and the docs have no table of them.
UNPUBLISHED = {"embedded-puts", "embedded", "sustained", "compacted"}
