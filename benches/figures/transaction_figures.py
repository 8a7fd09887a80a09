#!/usr/bin/env python3
"""Measures transactions against running servers in turn, and prints the medians as a Markdown table.

usage: transaction_figures.py ROUNDS SECONDS NAME,kafka|native,ADDRESS...

A transaction writes a record of 100 bytes to each of two partitions. `kafka` uses librdkafka, and `native` calls
Txn/CommitEvents; this needs the packages confluent-kafka and grpcio. Start Kafka with
`KAFKA_SERVER_PROPS=log.flush.interval.messages=1 kafka/kafka.sh start`, so that both servers sync every write.
"""

import multiprocessing
import statistics
import sys
import time
import uuid
from collections import defaultdict
from collections.abc import Callable

import grpc  # type: ignore
from confluent_kafka import Producer  # type: ignore
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore
from kafka_figures import cell

VALUE = bytes(100)
PATIENCE = 60
# The field and the value of a colocated collection in its settings.
PLACEMENT, COLOCATED = 5, 2

# Runs one transaction, and returns the seconds of its commit.
Transaction = Callable[[], float]


def field(number: int, value: bytes | int) -> bytes:
    """Encodes a protobuf field whose number is below 16, and whose value or length is below 16,384."""
    size = value if isinstance(value, int) else len(value)
    varint = bytes([size]) if size < 128 else bytes([size & 127 | 128, size >> 7])
    return bytes([number << 3]) + varint if isinstance(value, int) else bytes([number << 3 | 2]) + varint + value


def timed(call: Callable[[], object]) -> float:
    """Returns the seconds of a call."""
    began = time.perf_counter()
    call()
    return time.perf_counter() - began


def create(kind: str, address: str, topic: str) -> None:
    """Creates a topic with two partitions."""
    if kind == "kafka":
        admin = AdminClient({"bootstrap.servers": address})
        admin.create_topics([NewTopic(topic, 2, 1)])[topic].result(PATIENCE)
        return
    with grpc.insecure_channel(address) as channel:
        channel.unary_unary("/prkdb.v1.Collections/Create")(
            field(1, topic.encode()) + field(2, field(1, 2) + field(PLACEMENT, COLOCATED))
        )


def native(address: str, topic: str) -> Transaction:
    """Returns a transaction that is one call."""
    commit = grpc.insecure_channel(address).unary_unary("/prkdb.v1.Txn/CommitEvents")
    request = b"".join(
        field(2, field(1, topic.encode()) + field(2, partition) + field(4, field(2, VALUE))) for partition in (0, 1)
    )
    return lambda: timed(lambda: commit(request))


def kafka(address: str, topic: str) -> Transaction:
    """Returns a transaction of a producer of its own."""
    producer = Producer(
        {"bootstrap.servers": address, "transactional.id": uuid.uuid4().hex, "linger.ms": 0, "retry.backoff.ms": 1}
    )
    producer.init_transactions(PATIENCE)
    producer.list_topics(topic, PATIENCE)

    def transaction() -> float:
        producer.begin_transaction()
        for partition in (0, 1):
            producer.produce(topic, VALUE, partition=partition)
        # The commit sends the records first, so it contains all waiting.
        return timed(lambda: producer.commit_transaction(PATIENCE))

    return transaction


def client(kind: str, address: str, topic: str, seconds: float) -> list[float]:
    """Runs transactions one after the other, after a first one that finds the leaders."""
    transaction = (kafka if kind == "kafka" else native)(address, topic)
    transaction()
    end, commits = time.monotonic() + seconds, []
    while time.monotonic() < end:
        commits.append(transaction())
    return commits


def main() -> None:
    """Measures all rounds."""
    if len(sys.argv) < 4:
        sys.exit(__doc__)
    rounds, seconds, servers = int(sys.argv[1]), float(sys.argv[2]), sys.argv[3:]
    figures: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    with multiprocessing.get_context("spawn").Pool(8) as pool:
        for server in servers * (rounds + 1):
            (_, kind, address), topic = server.split(","), uuid.uuid4().hex
            create(kind, address, topic)
            for clients in (1, 8):
                commits = [one for own in pool.starmap(client, [(kind, address, topic, seconds)] * clients, 1) for one in own]
                figures[f"{clients} at once, transactions/s"][server].append(len(commits) / seconds)
                figures[f"{clients} at once, commit p50, ms"][server].append(statistics.median(commits) * 1000)
    print("| |", " | ".join(server.split(",")[0] for server in servers), "|")
    print("|---" * (len(servers) + 1) + "|")
    for name, row in figures.items():
        print(f"| {name} |", " | ".join(map(cell, row.values())), "|")


if __name__ == "__main__":
    main()
