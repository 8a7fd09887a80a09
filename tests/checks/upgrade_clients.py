"""The consumer groups and transactions that upgrade_check.py runs, and the checks of their results."""

import itertools
import json
import logging
import signal
import sys
import threading
import time
import traceback
from collections import Counter, deque
from collections.abc import Iterable
from pathlib import Path

import confluent_kafka as kafka  # type: ignore[import-not-found]
import grpc  # type: ignore[import-untyped]
from lib.nodes import TIME_LIMIT_SECONDS, Cluster, expect, wait_until

sys.path.append(str(Path(__file__).resolve().parents[2] / "proto"))
messages, services = grpc.protos_and_services("prkdb/v1/txn.proto")

PAUSE_SECONDS = 0.05
CALL_SECONDS = 10
LOG_LINES = 300
COORDINATOR_ERRORS = {"NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE", "COORDINATOR_LOAD_IN_PROGRESS", "_TRANSPORT"}


def values(cluster: Cluster, collection: str) -> list[str]:
    """Returns the values of all committed records."""
    return cluster.run(f"consume {collection} --exit-at-end --no-headers --columns value").split()


def differences(subject: str, found: Iterable[str], required: Iterable[str], allowed: Iterable[str] = ()) -> list[str]:
    """Reports lost, repeated and unexpected values. An allowed value comes from a write with an unknown outcome."""
    counts = Counter(found)
    required = set(required)
    return [
        *(f"{subject} is lost: {value}" for value in required - counts.keys()),
        *(f"{subject} is repeated: {value}, {times} times" for value, times in counts.items() if times > 1),
        *(f"{subject} is unexpected: {value}" for value in counts.keys() - required - set(allowed)),
    ]


def wait_for_commits(cluster: Cluster, group: str) -> None:
    """Waits until a group has committed the end of every partition."""

    def has_no_lag() -> bool:
        rows = cluster.run(f"consumer lag {group} -o ndjson").splitlines()
        return {json.loads(row)["lag"] for row in rows} == {0}

    wait_until(f"group '{group}' has committed all events", has_no_lag)


class Client(threading.Thread):
    """Repeats a step until it is stopped."""

    def __init__(self, name: str) -> None:
        super().__init__(name=name, daemon=True)
        self.is_over = False
        self.has_crashed = False
        self.acknowledged = 0

    def step(self, number: int) -> None:
        """Sends some requests, and counts a success in `acknowledged`."""
        raise NotImplementedError

    def run(self) -> None:
        """Runs the steps."""
        numbers = itertools.count(1)
        try:
            while not self.is_over:
                self.step(next(numbers))
                time.sleep(PAUSE_SECONDS)
        except BaseException:
            # A thread ends silently at the SystemExit of a failed wait.
            traceback.print_exc()
            self.has_crashed = True

    def progress(self) -> int:
        """Returns the number of successes. Fails if the client has crashed."""
        expect(not self.has_crashed, f"{self.name} has crashed")
        return self.acknowledged

    def state(self) -> str:
        """Describes what the client is doing."""
        frame = sys._current_frames().get(self.ident or 0)
        return f"{self.name} has {self.acknowledged} successes\n{''.join(traceback.format_stack(frame) if frame else [])}"

    def stop(self) -> None:
        """Waits for the end of the current step."""
        self.is_over = True
        self.join(TIME_LIMIT_SECONDS)
        expect(not self.is_alive() and not self.has_crashed, f"{self.name} did not stop cleanly")


class Member:
    """A `consume` process in the group `readers`, which prints events into a file."""

    def __init__(self, name: str, cluster: Cluster, binary: str) -> None:
        self.name = name
        self.output = cluster.home / f"{name}.out"
        with self.output.open("w") as file:
            self.process = cluster.spawn(binary, "consume", "events", "--group=readers", "-qf", r"%v\n", stdout=file.fileno())

    def received(self) -> list[str]:
        """Returns the events that the member has printed."""
        return self.output.read_text().split()

    def progress(self) -> int:
        """Returns the number of events. Fails if the member has exited."""
        expect(self.process.poll() is None, f"{self.name} has exited with code {self.process.returncode}")
        return len(self.received())

    def stop(self) -> None:
        """Makes the member leave its group."""
        self.process.terminate()
        code = self.process.wait(TIME_LIMIT_SECONDS)
        expect(code == 128 + signal.SIGTERM, f"{self.name} has exited with code {code}")


class RecentLog(logging.Handler):
    """Keeps the last lines of a log."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: deque[str] = deque(maxlen=LOG_LINES)

    def emit(self, record: logging.LogRecord) -> None:
        """Adds a line."""
        self.lines.append(f"{record.relativeCreated / 1000:.1f} {record.getMessage()}")


class Copier(Client):
    """Copies `events` to `copies` in Kafka transactions, which also commit the offsets of the group `copiers`."""

    def __init__(self, brokers: str) -> None:
        super().__init__("the Kafka worker")
        self.log = RecentLog()
        logger = logging.Logger("librdkafka")
        logger.addHandler(self.log)
        common = {"bootstrap.servers": brokers, "reconnect.backoff.max.ms": 1000, "debug": "cgrp,eos,topic", "logger": logger}
        group = {"group.id": "copiers", "enable.auto.commit": False, "auto.offset.reset": "earliest"}
        self.consumer = kafka.Consumer(common | group)
        self.consumer.subscribe(["events"])
        # Without the idle limit, the client can block for ever if its node stops: see docs/reference/known-issues.md.
        self.producer = kafka.Producer(common | {"transactional.id": "copier", "connections.max.idle.ms": 30_000})
        self.producer.init_transactions(TIME_LIMIT_SECONDS)
        self.aborted = 0

    def step(self, number: int) -> None:
        """Copies some events. Every fifth attempt is aborted, and its records must stay invisible."""
        records = self.consumer.consume(2000, 0.2)
        for record in records:
            if record.error():
                raise kafka.KafkaException(record.error())
        if not records:
            return
        self.producer.begin_transaction()
        try:
            for record in records:
                self.producer.produce("copies", record.value(), record.key())
            ends = {record.partition(): record.offset() + 1 for record in records}
            offsets = [kafka.TopicPartition("events", partition, end) for partition, end in ends.items()]
            self.producer.send_offsets_to_transaction(offsets, self.consumer.consumer_group_metadata(), TIME_LIMIT_SECONDS)
            self.producer.flush(TIME_LIMIT_SECONDS)
            # Steps without records must not count: the client can need exactly four of them after each abort.
            if (self.acknowledged + self.aborted + 1) % 5:
                self.producer.commit_transaction(TIME_LIMIT_SECONDS)
                self.acknowledged += 1
                return
        except kafka.KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
        self.producer.abort_transaction(TIME_LIMIT_SECONDS)
        self.aborted += 1
        wait_until("the Kafka worker has its committed offsets", self.rewind)

    def state(self) -> str:
        """Adds the end of the client library's log."""
        return "\n".join([*self.log.lines.copy(), f"{self.aborted} transactions were aborted", super().state()])

    def rewind(self) -> bool:
        """Seeks to the committed offsets. Returns false if the coordinator has moved, which the client does not retry."""
        try:
            committed = self.consumer.committed(self.consumer.assignment(), TIME_LIMIT_SECONDS)
        except kafka.KafkaException as error:
            if error.args[0].name() in COORDINATOR_ERRORS:
                return False
            raise
        for partition in committed:
            partition.offset = max(partition.offset, 0)
            self.consumer.seek(partition)
        return True

    def stop(self) -> None:
        """Also leaves the group."""
        super().stop()
        self.consumer.close()


class Incrementer(Client):
    """Increments the key `count` of `tickets` in PrkDB transactions, which also store a unique ticket under the new number."""

    def __init__(self, name: str, addresses: list[str]) -> None:
        super().__init__(name)
        options = [("grpc.enable_http_proxy", 0), ("grpc.max_reconnect_backoff_ms", 1000)]
        self.nodes = [services.TxnStub(grpc.insecure_channel(address, options)) for address in addresses]
        self.committed: list[str] = []
        self.maybe_committed: list[str] = []

    def step(self, number: int) -> None:
        """Tries one transaction at the next node."""
        node = self.nodes[number % len(self.nodes)]
        ticket = f"{self.name}-{number}"
        try:
            snapshot = node.Begin(messages.BeginTxnRequest(collection="tickets", key=b"count"), CALL_SECONDS).snapshot
            read = node.Read(messages.ReadTxnRequest(snapshot=snapshot, collection="tickets", keys=[b"count"]), CALL_SECONDS)
            count = b"%d" % (int(read.items[0].found.value or 0) + 1)
            changes = [{"key": b"count", "value": count}, {"key": count, "value": ticket.encode()}]
            request = messages.CommitTxnRequest(snapshot=snapshot, parts=[{"collection": "tickets", "changes": changes}])
            self.maybe_committed.append(ticket)
            node.Commit(request, CALL_SECONDS)
        except grpc.RpcError:
            return
        self.committed.append(self.maybe_committed.pop())
        self.acknowledged += 1


def judge_tickets(cluster: Cluster, clients: list[Incrementer]) -> list[str]:
    """Checks that each acknowledged transaction has exactly one number, and that no transaction was applied in part."""
    tickets = dict(line.split(",") for line in cluster.run("scan -c tickets -o csv --no-headers --columns key,value").split())
    count = int(tickets.pop("count", 0))
    committed = [ticket for client in clients for ticket in client.committed]
    unknown = [ticket for client in clients for ticket in client.maybe_committed]
    wrong = differences("a ticket", tickets.values(), committed, unknown)
    return wrong + differences("a ticket's number", tickets.keys(), map(str, range(1, count + 1)))
