"""A Kafka transaction that can stay open while nodes restart."""

import contextlib
import struct
from collections.abc import Callable

from lib.kafka_wire import (
    ADD_PARTITIONS,
    END_TRANSACTION,
    INIT_PRODUCER,
    Connection,
    Producer,
    Refused,
    array,
    batch,
    check,
    string,
)
from lib.nodes import wait_until

from .fleet import Case

TIMEOUT_MS = 900_000


class Transaction:
    """Writes one key to the first partition of a collection."""

    def __init__(self, case: Case, key: str) -> None:
        self.case, self.key, self.value = case, key, case.new_value()
        self.producer = Producer(f"{case.name}-{key}", -1, -1)
        self.send(self.start)
        added = array([string(case.name) + array([struct.pack(">i", 0)])])
        self.send(lambda it: check(struct.unpack(">h", it.ask(ADD_PARTITIONS, 1, self.head() + added)[-2:])[0]))
        records = batch([(key.encode(), self.value.encode())], self.producer)
        self.send(lambda it: it.produce(case.name, 1, records, self.producer))

    def send(self, request: Callable[[Connection], None]) -> None:
        """Sends a request to each node in turn, until the responsible node accepts it."""

        def is_accepted(broker: str) -> bool:
            with contextlib.suppress(Refused, ConnectionError), contextlib.closing(Connection(broker)) as connection:
                request(connection)
                return True
            return False

        wait_until("a node accepts the Kafka request", lambda: any(map(is_accepted, self.case.fleet.brokers)))

    def start(self, connection: Connection) -> None:
        """Gets the producer's ID."""
        response = connection.ask(INIT_PRODUCER, 1, string(self.producer.name) + struct.pack(">i", TIMEOUT_MS))
        _, code, number, epoch = struct.unpack(">ihqh", response)
        check(code)
        self.producer = Producer(self.producer.name, number, epoch)

    def head(self) -> bytes:
        """Returns the start of a request to the coordinator."""
        return string(self.producer.name) + struct.pack(">qh", self.producer.id, self.producer.epoch)

    def end(self, commits: bool) -> None:
        """Commits or aborts, and waits until that is visible."""
        body = self.head() + struct.pack(">?", commits)
        self.send(lambda it: check(struct.unpack(">ih", it.ask(END_TRANSACTION, 1, body))[1]))
        wait_until("the transaction has ended", lambda: self.producer.name not in self.case.run("transaction list"))
        if commits:
            self.case.keys[self.key] = self.value
