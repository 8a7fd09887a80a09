"""Which figures the docs show, and in which tables. `tables` explains how a cell is written."""

from .chart import Bar, Panel
from .headline import Headline
from .tables import Table

# More is better for these figures. All other figures are costs, such as times.
RATES = {"rate", "mb_s", "disk_mb_s", "read_mb_s", "read_disk_mb_s", "puts_s", "gets_s_1", "gets_s_2", "lookups_s"}
KAFKAS = ["Kafka, synced", "Kafka, not synced"]
KAFKA_SIDES = "prkdb kafka kafka-cache"


def header(corner: str, *peers: str, own: str = "PrkDB") -> list[str]:
    """Returns the header for the rows of `beside`."""
    return [corner, own, *(text for peer in peers for text in (peer, "ratio"))]


def row(label: str, comparison: str, sides: str, figure: str) -> list[str]:
    """Returns a row with one figure of several sides. The side `-` leaves its cell empty."""
    return [label, *("" if side == "-" else f"{comparison} {side} {figure}" for side in sides.split())]


def beside(label: str, comparison: str, sides: str, figure: str) -> list[str]:
    """Returns a row with the first side, and then each peer with a ratio that is above 1 if the first side is better."""
    own, *peers = sides.split()
    columns = [own]
    for peer in peers:
        ratio = f"{own}/{peer}" if figure in RATES else f"{peer}/{own}"
        columns += [peer, "-" if peer == "-" else ratio]
    return row(label, comparison, " ".join(columns), figure)


def short(label: str, comparison: str, sides: str, figure: str) -> list[str]:
    """Returns the row of `beside` without the peers' own figures."""
    return [label, *beside(label, comparison, sides, figure)[1::2]]


def two_costs(label: str, comparison: str, own: str, base: str) -> list[str]:
    """Returns a row like that of `beside`, for two costs that the side `prkdb` measures."""
    return [label, *(f"{comparison} prkdb {figure}" for figure in (own, base, f"{base}/{own}"))]


def rate_and_delay(label: str, comparison: str, sides: str, unit: str) -> list[list[str]]:
    """Returns the rows of clients that wait for each response."""
    return [beside(f"{label}, {unit}/s", comparison, sides, "rate"), beside(f"{label}, p99, ms", comparison, sides, "p99_ms")]


def stream(comparison: str, sides: str, prefix: str = "") -> list[list[str]]:
    """Returns the rows of a load that produces, and then consumes."""
    return [
        beside(f"{prefix}produce, MB/s", comparison, sides, "mb_s"),
        beside(f"{prefix}produce, CPU s/GB", comparison, sides, "cpu_s_gb"),
        beside(f"{prefix}consume, MB/s", comparison, sides, "read_mb_s"),
        beside(f"{prefix}consume, CPU s/GB", comparison, sides, "read_cpu_s_gb"),
    ]


def keys(operation: str) -> Table:
    """Returns the table of an operation. Each row has only the peers whose clients connect in the same way."""
    many, unit = f"{operation}-64", f"{operation}s"
    rows = [
        *rate_and_delay("one client", operation, "prkdb valkey etcd", unit),
        beside(f"one call, {unit}/s", operation, "calls valkey etcd", "rate"),
        beside(f"one HTTP request, {unit}/s", operation, "http valkey etcd", "rate"),
        *rate_and_delay("64 connections", many, "connections valkey -", unit),
        beside(f"64 pipelined, {unit}/s", many, "prkdb pipeline -", "rate"),
        *rate_and_delay("64 calls", many, "calls - etcd", unit),
    ]
    return Table(header("", "Valkey", "etcd"), rows)


def commands(comparison: str, peer: str, labels: dict[str, str]) -> list[list[str]]:
    """Returns the rows with the elapsed time and the clients' CPU time of commands."""
    return [
        beside(f"{label}, {kind}", comparison, f"prkdb {peer}", f"{name}_{unit}")
        for name, label in labels.items()
        for kind, unit in (("elapsed", "s"), ("CPU", "cpu_s"))
    ]


STORE_SIDES = "engine fjall lmdb redb sqlite"

# The table of the README.
HEADLINES = [
    Headline("64 producers", "waiting-64 prkdb kafka rate", "records/s", "synced Kafka"),
    Headline("One producer", "waiting prkdb kafka-cache rate", "records/s", "Kafka"),
    Headline("Large batches", "batches prkdb kafka-cache mb_s", "MB/s", "Kafka"),
    Headline("Pipelined puts, three nodes", "put-64 three etcd-three rate", "puts/s", "etcd"),
    Headline("Pipelined gets, three nodes", "get-64 three etcd-three rate", "gets/s", "etcd"),
    Headline("Pipelined puts", "put-64 prkdb pipeline rate", "puts/s", "synced Valkey"),
    Headline("Pipelined gets", "get-64 prkdb pipeline rate", "gets/s", "Valkey"),
    Headline("Load a CSV file", "load-csv prkdb sqlite load_s", "s", "SQLite"),
    Headline("Scan 3 million keys", "many-keys prkdb sqlite scan_s", "s", "SQLite"),
]

# The name of a table is that of its markers in the docs.
TABLES = {
    "operations": Table(
        header("seconds", "peer"),
        [
            beside("load a CSV file; SQLite", "load-csv", "prkdb sqlite", "load_s"),
            beside("load keys; Valkey", "many-keys", "prkdb valkey", "load_s"),
            beside("load keys if absent; Valkey", "many-keys", "prkdb valkey", "load_if_absent_s"),
            beside("start; Valkey", "many-keys", "prkdb valkey", "start_s"),
            beside("scan; SQLite", "many-keys", "prkdb sqlite", "scan_s"),
            beside("scan as CSV; SQLite", "many-keys", "prkdb sqlite", "scan_csv_s"),
            two_costs("back up; `cp`", "many-keys", "backup_s", "copy_s"),
            two_costs("restore; `cp`", "many-keys", "restore_s", "copy_s"),
            beside("add a standby; Valkey", "many-keys", "prkdb valkey", "standby_s"),
        ],
    ),
    "commands": Table(header("seconds", "valkey-cli"), commands("commands", "valkey", {"put": "100 puts", "get": "100 gets"})),
    "pipes": Table(
        header("seconds", "kcat"),
        commands("pipes", "kcat", {"produce": "produce", "consume": "consume values", "json": "consume as JSON"}),
    ),
    "embedded": Table(
        ["", "PrkDB", *(f"ratio to {name}" for name in ("fjall", "LMDB", "redb", "SQLite"))],
        [
            short("synced puts/s, one at a time", "embedded-puts", STORE_SIDES, "puts_s"),
            short("their p99, µs", "embedded-puts", STORE_SIDES, "p99_us"),
            short("synced puts/s, 256 in flight", "embedded-puts", "in-flight - - - -", "puts_s"),
            short("puts/s in batches, not synced", "embedded", STORE_SIDES, "puts_s"),
            short("gets/s, one thread", "embedded", STORE_SIDES, "gets_s_1"),
            short("gets/s, two threads", "embedded", STORE_SIDES, "gets_s_2"),
            short("lookups/s by a unique field", "embedded", "engine fjall - redb sqlite", "lookups_s"),
        ],
    ),
    "puts": keys("put"),
    "gets": keys("get"),
    "sustained": Table(
        header("", "first ten seconds", own="fifth minute"),
        rate_and_delay("kept", "sustained", "late early", "puts")
        + rate_and_delay("compacted", "compacted", "late early", "puts"),
    ),
    "backlog": Table(
        header("", "from memory", "loop", own="from the disk"),
        [
            beside("MB/s with framing", "backlog", "cold cached loop", "read_disk_mb_s"),
            beside("CPU s/GB", "backlog", "cold cached -", "read_cpu_s_gb"),
        ],
    ),
    "neighbour": Table(
        header("", "alone", own="beside the consumer"), [two_costs("producer's p99, ms", "neighbour", "p99_ms", "alone_p99_ms")]
    ),
    "own-producer": Table(
        header("produce", "loop", "loop with `O_DIRECT`"),
        [
            beside(f"{prefix}{label}", "produce", f"{side} loop direct", figure)
            for prefix, side in (("", "prkdb"), ("direct: ", "prkdb-direct"))
            for label, figure in (("MB/s with framing", "disk_mb_s"), ("CPU s/GB", "cpu_s_gb"))
        ],
    ),
    "own-consumer": Table(
        header("consume", "PrkDB, direct"),
        [
            beside("MB/s", "consume", "prkdb prkdb-direct", "read_mb_s"),
            beside("CPU s/GB", "consume", "prkdb prkdb-direct", "read_cpu_s_gb"),
        ],
    ),
    "delay": Table(
        header("ms", "loop, until synced", own="PrkDB, until consumed"),
        [beside(name, "delay", "prkdb loop", f"{name}_ms") for name in ("p50", "p99", "max")],
    ),
    "batches": Table(
        header("", *KAFKAS), stream("batches", KAFKA_SIDES) + stream("batches", "prkdb-direct kafka kafka-cache", "direct: ")
    ),
    "followed": Table(
        header("", "Kafka, not synced"),
        [
            beside("MB/s", "followed", "prkdb kafka-cache", "mb_s"),
            beside("CPU s/GB", "followed", "prkdb kafka-cache", "cpu_s_gb"),
        ],
    ),
    "partitions": Table(
        header("", *KAFKAS),
        [
            beside("rate reached, MB/s", "partitions", KAFKA_SIDES, "mb_s"),
            beside("until consumed, p50, ms", "partitions", KAFKA_SIDES, "p50_ms"),
            beside("until consumed, p99, ms", "partitions", KAFKA_SIDES, "p99_ms"),
        ],
    ),
    "waiting": Table(
        header("", *KAFKAS),
        rate_and_delay("1 producer", "waiting", KAFKA_SIDES, "records")
        + rate_and_delay("64 producers", "waiting-64", KAFKA_SIDES, "records"),
    ),
    "librdkafka": Table(
        header("", "Kafka, synced"),
        [
            *stream("librdkafka", "prkdb kafka"),
            beside("produce, client's CPU s/GB", "librdkafka", "prkdb kafka", "client_cpu_s_gb"),
            beside("consume, client's CPU s/GB", "librdkafka", "prkdb kafka", "read_client_cpu_s_gb"),
        ],
    ),
    "transactions": Table(
        [*header("", "Kafka, synced"), "PrkDB, native"],
        [
            [*beside(f"{who}, {what}", name, "prkdb kafka", figure), f"{name} native {figure}"]
            for name, who in (("commit", "1 client"), ("commit-8", "8 clients"))
            for what, figure in (("transactions/s", "rate"), ("commit p50, ms", "p50_ms"))
        ],
    ),
    "start": Table(
        header("", "Kafka"),
        [
            beside("ready after, s", "start", "prkdb kafka", "start_s"),
            beside("memory, MiB", "start", "prkdb kafka", "memory_mib"),
        ],
    ),
    "cluster-keys": Table(
        header("", "etcd, three members", "one node", own="three nodes"),
        [beside(f"{name}s/s", f"{name}-64", "three etcd-three prkdb", "rate") for name in ("put", "get")],
    ),
    "cluster-get": Table(
        ["", "three nodes"],
        [row("gets/s", "get-three", "three", "rate"), row("CPU of all nodes for one get, µs", "get-three", "three", "cpu_us")],
    ),
    "cluster-leaders": Table(
        header("", "one leader", own="three leaders"),
        [beside(f"{name}s/s", f"{name}-64", "leaders three", "rate") for name in ("put", "get")],
    ),
    "cluster-produce": Table(
        header("", "one node", own="three nodes"),
        [
            beside(f"{prefix}{label}", "produce", sides, figure)
            for prefix, sides in (("", "three prkdb"), ("direct: ", "three-direct prkdb-direct"))
            for label, figure in (("MB/s", "mb_s"), ("CPU s/GB", "cpu_s_gb"))
        ],
    ),
    "cluster-waiting": Table(header("", *KAFKAS), rate_and_delay("64 producers", "waiting-three", KAFKA_SIDES, "records")),
}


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
