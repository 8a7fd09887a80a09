"""Requests that are lost, or that arrive after their client has given them up."""

import contextlib
import os
import random
import select
import signal
import socket
import struct
import threading
import urllib.error
import urllib.request
from collections import Counter
from pathlib import Path

import pytest
from confluent_kafka import KafkaError, KafkaException
from nodes import PATIENCE, PRKDB, Cluster, Node, free_addresses, run, until
from test_transactions import LossyProxy, producer

# isort: split
from lib import kafka_wire as wire

TRANSACTIONS = int(os.environ.get("PRKDB_TRANSACTIONS", "100"))


def connect(address: str) -> socket.socket:
    host, port = address.split(":")
    return socket.create_connection((host, int(port)), PATIENCE)


class RandomProxy(LossyProxy):
    """Closes a connection at one request in thirty, before or after the node has received it."""

    rng = random.Random(int(os.environ.get("PRKDB_SEED", "1")))
    # Held during an abort, and while a connection that sends batches is cut. `cut` explains why they must not overlap.
    abort_lock = threading.Lock()

    def relay(self, client: socket.socket, broker: str) -> None:
        def frame(source: socket.socket) -> bytes:
            size = source.recv(4, socket.MSG_WAITALL)
            return size and size + source.recv(int.from_bytes(size), socket.MSG_WAITALL)

        def forward(message: bytes, target: socket.socket, is_coordinator: bool) -> bool:
            is_dropped = self.rng.randrange(60) == 0
            if not message or (is_dropped and is_coordinator):
                self.cut(client)
                return False
            if is_dropped and self.abort_lock.acquire(blocking=False):
                self.cut(client)
                self.abort_lock.release()
                return False
            target.sendall(message)
            return True

        with contextlib.suppress(OSError), client, connect(broker) as server:
            while request := frame(client):
                # librdkafka sends these on a connection without batches.
                is_coordinator = int.from_bytes(request[4:6]) in (wire.INIT_PRODUCER, wire.ADD_PARTITIONS, wire.END_TRANSACTION)
                if not (forward(request, server, is_coordinator) and forward(frame(server), client, is_coordinator)):
                    break


def test_exactly_the_committed_records_are_read_when_connections_drop(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    proxy = RandomProxy()
    node = Cluster(tmp_path, 1, [f"--kafka-advertise={proxy.address}"])
    request.addfinalizer(node.stop)
    request.addfinalizer(proxy.listener.close)
    node.start(1)
    node.prkdb("collection create t --no-index --partitions 2")
    threading.Thread(target=proxy.serve, args=[node.kafka[1]], daemon=True).start()
    config = proxy.config | {"log_level": 0, "reconnect.backoff.max.ms": 100, "linger.ms": 0}
    writer = producer(node, config=config)
    committed: list[str] = []
    outcomes: Counter[str] = Counter()
    for number in range(TRANSACTIONS):
        values = [f"{number}-{index}" for index in range(1 + number % 3)]
        proxy.has_cut.clear()
        writer.begin_transaction()
        try:
            for index, value in enumerate(values):
                writer.produce("t", value, partition=index % 2)
            until(
                "the records are sent, or a connection drops",
                lambda writer=writer: not writer.flush(0.02) or proxy.has_cut.is_set(),
            )
            if not proxy.has_cut.is_set():
                writer.commit_transaction(PATIENCE)
                committed += values
                outcomes["committed"] += 1
                continue
        except KafkaException as error:
            assert not error.args[0].fatal() and not error.args[0].retriable(), error
        try:
            with proxy.abort_lock:
                writer.abort_transaction(PATIENCE)
            outcomes["aborted"] += 1
        except KafkaException as error:
            # The request that begins the transaction was lost, so the node takes this for an abort of the last commit.
            assert error.args[0].code() == KafkaError.INVALID_TXN_STATE and node.rows("transaction list") == [], error
            outcomes["abort refused"] += 1
            writer = producer(node, config=config)
    print(dict(outcomes))
    assert TRANSACTIONS / 2 <= outcomes["committed"] < TRANSACTIONS, outcomes
    assert sorted(row["value"] for row in node.rows("consume t --exit-at-end")) == sorted(committed)


def test_abort_without_an_open_transaction_succeeds_unless_it_follows_a_commit(node: Cluster) -> None:
    """librdkafka aborts after a lost `AddPartitionsToTxn`, and the refusal of that abort is fatal to it."""

    def end(epoch: bytes, commits: bool) -> int:
        return int.from_bytes(client.ask(wire.END_TRANSACTION, 1, wire.string("id") + epoch + bytes([commits]))[-2:])

    node.create("t")
    with contextlib.closing(wire.Connection(node.bootstrap)) as client:
        for _ in range(2):
            epoch = client.ask(wire.INIT_PRODUCER, 1, wire.string("id") + struct.pack(">i", 60_000))[6:]
            assert [end(epoch, True), end(epoch, False)] == [KafkaError.INVALID_TXN_STATE, 0]
            client.ask(
                wire.ADD_PARTITIONS, 1, wire.string("id") + epoch + wire.array([wire.string("t") + wire.array([bytes(4)])])
            )
            assert [end(epoch, True), end(epoch, False)] == [0, KafkaError.INVALID_TXN_STATE]


def kafka_request(key: int, version: int, body: bytes) -> bytes:
    return struct.pack(">ihhih", 10 + len(body), key, version, 0, -1) + body


def of_partition(fields: bytes) -> bytes:
    return wire.array([wire.string("t") + wire.array([bytes(4) + fields])])


def produce(value: bytes, acks: int) -> bytes:
    batch = wire.batch([(b"k", value)])
    return kafka_request(wire.PRODUCE, 3, struct.pack(">hhi", -1, acks, 60_000) + of_partition(len(batch).to_bytes(4) + batch))


def test_request_is_discarded_only_if_its_client_has_timed_out(tmp_path: Path) -> None:
    """A paused node applied the requests in its sockets when it resumed, after their retries and after later changes."""
    timeout = struct.pack(">i", 60_000)
    commit = kafka_request(8, 2, wire.string("g") + struct.pack(">ihq", -1, 0, -1) + of_partition(bytes(10)))
    truncate = kafka_request(21, 0, of_partition(struct.pack(">q", -1)) + timeout)
    drop = kafka_request(20, 1, wire.array([wire.string("t")]) + timeout)
    (kafka,) = free_addresses(1)
    # Otherwise the node would refuse every connection that is already closed, because it has no owner.
    with Node(PRKDB, tmp_path, f"--kafka={kafka}", "--local-users=all") as node:

        def prkdb(line: str) -> str:
            return str(run(PRKDB, "-s", node.server, "--timeout=60s", *line.split(), env={"HOME": str(tmp_path)}))

        def put(value: bytes, headers: dict[str, str]) -> None:
            request = urllib.request.Request(f"http://{node.http}/v1/collections/t/keys/k", value, headers, method="PUT")
            urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=PATIENCE).close()

        prkdb("collection create t --partitions 1")
        put(b"first", {})
        late = [(kafka, produce(b"late", 1) + produce(b"late", -1) + truncate + drop + produce(b"unacknowledged", 0) + commit)]
        for method, path in ("PUT", "/keys/k"), ("DELETE", "/keys/k"), ("POST", "/records"), ("DELETE", "?confirm=t"):
            late.append((node.http, f"{method} /v1/collections/t{path} HTTP/1.1\r\nHost: {node.http}\r\n\r\n".encode()))
        node.process.send_signal(signal.SIGSTOP)
        os.waitpid(node.process.pid, os.WUNTRACED)
        # A client that closes without waiting has not given up, however long the node is paused. Corking sends both together.
        hasty = connect(kafka)
        hasty.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        hasty.sendall(produce(b"hasty", 1))
        hasty.shutdown(socket.SHUT_WR)
        connections = [connect(address) for address, _ in late]
        for connection, (_, data) in zip(connections, late, strict=True):
            connection.sendall(data)
        assert not select.select(connections, [], [], 1)[0]
        for connection in connections:
            connection.close()
        node.process.send_signal(signal.SIGCONT)
        with hasty:
            assert hasty.recv(1), "a half-closed connection gets its response"
        until("the batch with acks=0 is stored", lambda: "unacknowledged" in prkdb("consume t --exit-at-end"))
        put(b"last", {"If-Match": '"2"'})
        # A proxy can hide that its client has left. A condition then stops the late attempt.
        with pytest.raises(urllib.error.HTTPError, match="412"):
            put(b"last", {"If-Match": '"2"'})
        values = prkdb("consume t --exit-at-end --columns value --no-headers").split()
        assert sorted(values) == ["first", "hasty", "last", "unacknowledged"]
        until("the commit is applied, because clients do not wait for it", lambda: prkdb("consumer list -o ndjson"))


def test_http_write_is_applied_if_its_client_half_closes_at_once(tmp_path: Path) -> None:
    """The request was cancelled if the node read the end of its input before the write had started."""
    with Node(PRKDB, tmp_path) as node, connect(node.http) as connection:
        request = f"PUT /v1/collections/default/keys/k HTTP/1.1\r\nHost: {node.http}\r\nContent-Length: 1\r\n\r\nv"
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        connection.sendall(request.encode())
        connection.shutdown(socket.SHUT_WR)
        get = PRKDB, "-s", node.server, "get", "k"
        until("the value is stored", lambda: run(*get, code=None, env={"HOME": str(tmp_path)}).strip() == "v")
