"""Which figures the docs show, and in which tables. `tables` explains how a cell is written."""

from .chart import Bar, Panel
from .tables import Table

CLIENTS = [("put", "put, 1 client"), ("put-64", "put, 64 clients"), ("get", "get, 1 client"), ("get-64", "get, 64 clients")]
MANY_CLIENTS = CLIENTS[1::2]
KAFKA_HEADER = ["", "PrkDB", "Kafka, synced", "Kafka, not synced", "PrkDB / Kafka, synced"]
KAFKA_SIDES = "prkdb kafka kafka-cache prkdb/kafka"
LOOP_SIDES = "prkdb prkdb-direct loop direct prkdb/loop prkdb-direct/loop"
STORE_HEADER = ["", "PrkDB", "fjall", "LMDB", "redb", "SQLite"]
STORE_SIDES = "engine fjall lmdb redb sqlite"
THREE_SIDES = "three three-direct three/prkdb three-direct/prkdb-direct"


def row(label: str, comparison: str, sides: str, figure: str) -> list[str]:
    """Returns a row with one figure of several sides. The side `-` leaves its cell empty."""
    return [label, *("" if side == "-" else f"{comparison} {side} {figure}" for side in sides.split())]


def waiting(comparison: str, who: str) -> list[list[str]]:
    """Returns the rows of producers that wait for each answer."""
    return [
        row(f"{who}, records/s", comparison, KAFKA_SIDES, "rate"),
        row(f"{who}, p99, ms", comparison, KAFKA_SIDES, "p99_ms"),
    ]


def stream(comparison: str, sides: str) -> list[list[str]]:
    """Returns the rows of a load that produces, and then consumes."""
    return [
        row("produce, MB/s", comparison, sides, "mb_s"),
        row("produce, server CPU, s/GB", comparison, sides, "cpu_s_gb"),
        row("consume, MB/s", comparison, sides, "read_mb_s"),
        row("consume, server CPU, s/GB", comparison, sides, "read_cpu_s_gb"),
    ]


# The name of a table is that of its markers in the docs.
TABLES = {
    "readme-headline": Table(
        KAFKA_HEADER[:-1],
        [
            row("64 producers that await each write, records/s", "waiting-64", "prkdb kafka kafka-cache", "rate"),
            row("one such producer, records/s", "waiting", "prkdb kafka kafka-cache", "rate"),
            row("100 partitions, p99 until consumed, ms", "partitions", "prkdb kafka kafka-cache", "p99_ms"),
            row("produce small records, MB/s", "librdkafka", "prkdb kafka -", "mb_s"),
            row("consume small records, MB/s", "librdkafka", "prkdb kafka -", "read_mb_s"),
        ],
        has_ranges=False,
    ),
    "headline": Table(
        ["", "PrkDB", "Kafka", "Kafka, not synced", "Valkey", "etcd"],
        [
            row("own client: produce, MB/s", "produce", "prkdb - - - -", "mb_s"),
            row("own client: consume, MB/s", "consume", "prkdb - - - -", "read_mb_s"),
            row("Kafka clients: produce large batches, MB/s", "batches", "prkdb kafka kafka-cache - -", "mb_s"),
            row("Kafka clients: the same while a consumer reads, MB/s", "followed", "prkdb - kafka-cache - -", "mb_s"),
            row("Kafka clients: 64 that wait for each answer, records/s", "waiting-64", "prkdb kafka kafka-cache - -", "rate"),
            row("Kafka clients: small batches in 100 partitions, p99, ms", "partitions", "prkdb kafka kafka-cache - -", "p99_ms"),
            row("64 connections, puts/s", "put-64", "connections - - valkey -", "rate"),
            row("64 puts in flight on one stream or pipeline, puts/s", "put-64", "prkdb - - pipeline -", "rate"),
            row("64 clients with a gRPC call for each put, puts/s", "put-64", "calls - - - etcd", "rate"),
            row("64 clients on three nodes, puts/s", "put-64", "three - - - etcd-three", "rate"),
            row("one client, gets/s", "get", "prkdb - - valkey etcd", "rate"),
        ],
        has_ranges=False,
    ),
    "embedded": Table(
        STORE_HEADER,
        [
            row("synced puts/s, one at a time", "embedded-puts", STORE_SIDES, "puts_s"),
            row("their p99, µs", "embedded-puts", STORE_SIDES, "p99_us"),
            row("synced puts/s, 256 in flight", "embedded-puts", "in-flight - - - -", "puts_s"),
            row("puts/s in batches, not synced", "embedded", STORE_SIDES, "puts_s"),
            row("gets/s, one thread", "embedded", STORE_SIDES, "gets_s_1"),
            row("gets/s, two threads", "embedded", STORE_SIDES, "gets_s_2"),
            row("lookups/s by a unique field", "embedded", "engine fjall - redb sqlite", "lookups_s"),
        ],
    ),
    "keys": Table(
        ["operations/s", "PrkDB", "PrkDB, calls", "Valkey", "etcd", "PrkDB / Valkey"],
        [row(label, name, "prkdb calls valkey etcd prkdb/valkey", "rate") for name, label in CLIENTS],
    ),
    "key-latencies": Table(
        ["ms", "PrkDB", "PrkDB, calls", "Valkey", "etcd"],
        [row(f"{label}, {p}", name, "prkdb calls valkey etcd", f"{p}_ms") for name, label in CLIENTS for p in ("p50", "p99")],
    ),
    "pairs": Table(
        ["operations/s", "PrkDB", "Valkey", "PrkDB / Valkey"],
        [
            row(f"{name.removesuffix('-64')}, {label}", name, f"{own} {peer} {own}/{peer}", "rate")
            for name, _ in MANY_CLIENTS
            for label, own, peer in (("64 connections", "connections", "valkey"), ("one stream or pipeline", "prkdb", "pipeline"))
        ],
    ),
    "sustained": Table(
        ["", "first ten seconds", "fifth minute", "ratio"],
        [
            row(f"{label}, {what}", name, "early late late/early", figure)
            for name, label in (("sustained", "kept"), ("compacted", "compacted"))
            for what, figure in (("puts/s", "rate"), ("p99, ms", "p99_ms"))
        ],
    ),
    "backlog": Table(
        ["", "from memory", "from the disk", "loop", "disk / memory", "disk / loop"],
        [
            row("consume, MB/s", "backlog", "cached cold - cold/cached -", "read_mb_s"),
            row("consume, MB/s with the records' framing", "backlog", "cached cold loop - cold/loop", "read_disk_mb_s"),
            row("server CPU, s/GB", "backlog", "cached cold - cold/cached -", "read_cpu_s_gb"),
            row("bytes read from the disk for each byte sent", "backlog", "cached cold - - -", "from_disk"),
        ],
    ),
    "neighbour": Table(
        ["", "alone", "beside the consumer", "ratio"],
        [["producer's p99, ms", *(f"neighbour prkdb {each}" for each in ("alone_p99_ms", "p99_ms", "p99_ms/alone_p99_ms"))]],
    ),
    "own-client": Table(
        ["", "PrkDB", "PrkDB, direct", "loop", "loop with `O_DIRECT`", "PrkDB / loop", "PrkDB, direct / loop"],
        [
            row("produce, MB/s", "produce", "prkdb prkdb-direct - - - -", "mb_s"),
            row("produce, MB/s with the records' framing", "produce", LOOP_SIDES, "disk_mb_s"),
            row("produce, server CPU, s/GB", "produce", LOOP_SIDES, "cpu_s_gb"),
            row("consume, MB/s", "consume", "prkdb prkdb-direct - - - -", "read_mb_s"),
            row("consume, server CPU, s/GB", "consume", "prkdb prkdb-direct - - - -", "read_cpu_s_gb"),
        ],
    ),
    "delay": Table(
        ["ms", "PrkDB, until consumed", "loop, until synced", "PrkDB / loop"],
        [
            row(label, "delay", "prkdb loop prkdb/loop", f"{p}_ms")
            for label, p in (("p50",) * 2, ("p99",) * 2, ("longest", "max"))
        ],
    ),
    "batches": Table(
        ["", "PrkDB", "PrkDB, direct", *KAFKA_HEADER[2:], "PrkDB, direct / Kafka, synced"],
        stream("batches", "prkdb prkdb-direct kafka kafka-cache prkdb/kafka prkdb-direct/kafka"),
    ),
    "followed": Table(
        ["", "PrkDB", "Kafka, not synced", "PrkDB / Kafka"],
        [
            row("produced and consumed, MB/s", "followed", "prkdb kafka-cache prkdb/kafka-cache", "mb_s"),
            row("server CPU, s/GB", "followed", "prkdb kafka-cache prkdb/kafka-cache", "cpu_s_gb"),
        ],
    ),
    "partitions": Table(
        KAFKA_HEADER,
        [
            row("rate reached, MB/s", "partitions", KAFKA_SIDES, "mb_s"),
            row("due to consumed, p50, ms", "partitions", KAFKA_SIDES, "p50_ms"),
            row("due to consumed, p99, ms", "partitions", KAFKA_SIDES, "p99_ms"),
        ],
    ),
    "waiting": Table(KAFKA_HEADER, waiting("waiting", "1 producer") + waiting("waiting-64", "64 producers")),
    "librdkafka": Table(
        ["", "PrkDB", "Kafka, synced", "PrkDB / Kafka"],
        [
            *stream("librdkafka", "prkdb kafka prkdb/kafka"),
            row("produce, client CPU, s/GB", "librdkafka", "prkdb kafka prkdb/kafka", "client_cpu_s_gb"),
            row("consume, client CPU, s/GB", "librdkafka", "prkdb kafka prkdb/kafka", "read_client_cpu_s_gb"),
        ],
    ),
    "transactions": Table(
        ["", "PrkDB, librdkafka", "Kafka, librdkafka", "PrkDB / Kafka", "PrkDB, native"],
        [
            row(f"{who}, {what}", name, "prkdb kafka prkdb/kafka native", figure)
            for name, who in (("commit", "1 client"), ("commit-8", "8 clients"))
            for what, figure in (("transactions/s", "rate"), ("commit p50, ms", "p50_ms"))
        ],
    ),
    "start": Table(
        ["", "PrkDB", "Kafka"],
        [row("ready after, s", "start", "prkdb kafka", "start_s"), row("memory, MiB", "start", "prkdb kafka", "memory_mib")],
    ),
    "cluster-keys": Table(
        ["operations/s", "three nodes", "etcd, three members", "three nodes / etcd", "three nodes / one"],
        [row(label, name, "three etcd-three three/etcd-three three/prkdb", "rate") for name, label in MANY_CLIENTS],
    ),
    "cluster-get": Table(
        ["", "three nodes"],
        [row("gets/s", "get-three", "three", "rate"), row("CPU of all nodes for one get, µs", "get-three", "three", "cpu_us")],
    ),
    "cluster-leaders": Table(
        ["operations/s", "all lead", "all lead / one leads"],
        [row(label, name, "leaders leaders/three", "rate") for name, label in MANY_CLIENTS],
    ),
    "cluster-produce": Table(
        ["", "three nodes", "three nodes, direct", "three nodes / one", "three nodes / one, both direct"],
        [
            row("produce, MB/s", "produce", THREE_SIDES, "mb_s"),
            row("CPU of all nodes, s/GB", "produce", THREE_SIDES, "cpu_s_gb"),
        ],
    ),
    "cluster-waiting": Table(KAFKA_HEADER, waiting("waiting-three", "64 producers")),
}


def task(label: str, comparison: str, peer: str, name: str) -> list[str]:
    """Returns a row with the elapsed times of a task."""
    return row(f"{label}, beside {peer}", comparison, f"prkdb {peer.lower()} {peer.lower()}/prkdb", f"{name}_s")


# A run prints this table, but no page contains it.
TASKS = Table(
    ["seconds", "PrkDB", "peer", "peer / PrkDB"],
    [
        task("single puts", "commands", "Valkey", "put"),
        task("single gets", "commands", "Valkey", "get"),
        task("produce lines", "pipes", "kcat", "produce"),
        task("consume values", "pipes", "kcat", "consume"),
        task("consume as JSON", "pipes", "kcat", "json"),
        task("load a CSV file", "load-csv", "SQLite", "load"),
        task("load keys", "many-keys", "Valkey", "load"),
        task("start", "many-keys", "Valkey", "start"),
        task("scan", "many-keys", "SQLite", "scan"),
        task("scan as CSV", "many-keys", "SQLite", "scan_csv"),
        task("new standby", "many-keys", "Valkey", "standby"),
        *(
            [f"{name}, beside cp", *(f"many-keys prkdb {each}" for each in (f"{name}_s", "copy_s", f"copy_s/{name}_s"))]
            for name in ("backup", "restore")
        ),
    ],
)


def kafka_bars(comparison: str, figure: str) -> list[Bar]:
    """Returns the bars of PrkDB, and of Kafka with and without syncs."""
    names = {"prkdb": "PrkDB", "kafka": "Kafka", "kafka-cache": "Kafka, not synced"}
    return [Bar(name, f"{comparison} {side} {figure}") for side, name in names.items()]


def key_bars(comparison: str) -> list[Bar]:
    """Returns the bars of PrkDB, Valkey and etcd."""
    return [Bar(name, f"{comparison} {name.lower()} rate") for name in ("PrkDB", "Valkey", "etcd")]


CHART = [
    Panel("Kafka clients, large batches: MB/s", kafka_bars("batches", "mb_s")),
    Panel("64 Kafka clients that wait: records/s", kafka_bars("waiting-64", "rate")),
    Panel("64 connections: puts/s", [Bar("PrkDB", "put-64 connections rate"), Bar("Valkey", "put-64 valkey rate")]),
    Panel("One client: gets/s", key_bars("get")),
]
