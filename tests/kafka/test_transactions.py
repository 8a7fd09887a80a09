"""Transactions of librdkafka."""

import contextlib
import socket
import struct
import subprocess
import threading

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer, TopicPartition
from nodes import PATIENCE, PRKDB, Cluster, read, run, until


def producer(cluster, name="id", config=None):
    started = Producer(cluster.config | {"transactional.id": name} | (config or {}))
    started.init_transactions(PATIENCE)
    return started


def write(writer, *values):
    writer.begin_transaction()
    for value in values:
        writer.produce("t", value)
    assert writer.flush(PATIENCE) == 0


def error_of(call):
    with pytest.raises(KafkaException) as refusal:
        call()
    return refusal.value.args[0].code()


def test_readers_skip_aborted_records_and_reach_the_end(node):
    node.create("t")
    writer = producer(node)
    write(writer, "kept")
    writer.commit_transaction(PATIENCE)
    write(writer, "aborted", "aborted too")
    writer.abort_transaction(PATIENCE)
    reader = node.member("t")
    assert read(reader, 1)[0].value() == b"kept"
    until("the end is reached", lambda: not reader.consume(1, 0.05) and reader.position([TopicPartition("t", 0)])[0].offset == 3)
    reader.commit(offsets=[TopicPartition("t", 0, 1)], asynchronous=False)
    assert node.prkdb("consumer describe g --no-headers --columns lag").split() == ["0"]
    everything = node.member("t", {"group.id": "all", "isolation.level": "read_uncommitted"})
    assert [message.value() for message in read(everything, 3)] == [b"kept", b"aborted", b"aborted too"]
    # The group used to stay before the aborted records, and was out of range after their removal.
    assert len(node.rows("consume t -g native --commit-on-write --from earliest --exit-at-end")) == 1
    assert node.prkdb("consumer describe native --no-headers --columns current").split() == ["3"]
    write(writer, "undecided")
    dumped = node.rows("wal dump --data-dir node1 --allow-live --shard 1")
    assert [row["detail"] for row in dumped if row["collection"] == "t"] == [None, "aborted", "aborted", "open"]
    waited = subprocess.run(
        [PRKDB, "consume", "t", "--exit-at-end", "--timeout=3s"], env=node.environment, capture_output=True, text=True
    )
    assert (waited.returncode, waited.stdout) == (5, ""), waited.stderr
    threading.Timer(2, writer.commit_transaction, [PATIENCE]).start()
    assert [row["value"] for row in node.rows("consume t --exit-at-end")] == ["kept", "undecided"]


def test_commands_name_the_open_transaction_and_resets_pass_it(node):
    def said(line):
        return run("sh", "-c", f'"$0" {line} --timeout=60s 2>&1', PRKDB, env=node.environment)

    node.create("t")
    assert not node.produce("t", [{"value": "before"}])
    writer = producer(node, "billing", {"transaction.timeout.ms": 600_000})
    write(writer, "open")
    assert not node.produce("t", [{"value": "behind"}] * 2)
    warning = "t/0 stops at offset 1: later records wait for the open transaction 'billing'"
    for line in "consume t -g g --commit-on-write --exit-at-end", "consumer lag g", "collection truncate t --before latest --yes":
        assert warning in said(line), line
    assert [(row["log_end"], row["lag"], row["transaction"]) for row in node.rows("consumer describe g")] == [(1, 3, "billing")]
    for to, new in ("--to-datetime=-0s", 1), ("--to-offset 3", 3), ("--to-current", 3), ("--to-latest", 4):
        [row] = node.rows(f"reset-offset g --topic t {to} --yes")
        assert (row["new"], row["note"]) == (new, "transaction 'billing' is open at 1"), to
    assert node.rows("consume t -g g --commit-on-write --exit-at-end") == []
    writer.commit_transaction(PATIENCE)
    assert not node.produce("t", [{"value": "after"}])
    assert node.rows("consume t -g g --commit-on-write -n 1")[0]["value"] == "after"


def test_offsets_move_with_a_commit_and_stay_after_an_abort(node):
    node.create("in")
    node.create("t")
    assert not node.produce("in", [{"value": "x"}] * 2)
    member, writer = node.member("in"), producer(node)
    read(member, 2)
    for offset, end in [(1, writer.commit_transaction), (2, writer.abort_transaction)]:
        write(writer, "copy")
        writer.send_offsets_to_transaction([TopicPartition("in", 0, offset)], member.consumer_group_metadata(), PATIENCE)
        assert "open transaction" in node.prkdb("consumer delete g --yes", code=7)
        end(PATIENCE)
        assert member.committed([TopicPartition("in", 0)], PATIENCE)[0].offset == 1


def test_a_successor_and_a_timeout_abort_and_fence(node):
    node.create("t")
    first = producer(node)
    write(first, "of the first")
    producer(node)
    assert error_of(lambda: first.commit_transaction(PATIENCE)) == KafkaError._FENCED
    slow = producer(node, "slow", {"transaction.timeout.ms": 1000})
    write(slow, "too slow")
    assert not node.produce("t", [{"value": "plain"}])
    assert read(node.member("t"), 1)[0].value() == b"plain"
    assert (
        error_of(lambda: producer(node, "long", {"transaction.timeout.ms": 3_600_001})) == KafkaError.INVALID_TRANSACTION_TIMEOUT
    )


class LossyProxy:
    """Relays one request at a time. While `is_armed` is set, it closes the connection instead of answering a `Produce`."""

    def __init__(self):
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.is_armed, self.has_cut = threading.Event(), threading.Event()
        # While librdkafka bootstraps again, an abort can miss a queued batch, with the effect that `cut` describes.
        self.config = {"bootstrap.servers": self.address, "metadata.recovery.strategy": "none"}

    def cut(self, client):
        """Closes a connection, and reports that once the client has closed it too.

        If librdkafka loses a batch's connection during an abort, the abort waits until the batch times out. That timeout
        races with the end of the abort, and can fail an assertion that ends the process.
        """
        with contextlib.suppress(OSError):
            client.shutdown(socket.SHUT_WR)
            while client.recv(1 << 16):
                pass
        self.has_cut.set()

    def serve(self, broker):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.relay, args=(self.listener.accept()[0], broker), daemon=True).start()

    def relay(self, client, broker):
        def frame(end):
            size = end.recv(4, socket.MSG_WAITALL)
            return size and size + end.recv(struct.unpack(">i", size)[0], socket.MSG_WAITALL)

        with contextlib.suppress(OSError), client, socket.create_connection(tuple(broker.split(":"))) as server:
            while request := frame(client):
                server.sendall(request)
                response = frame(server)
                if request[4:6] == b"\0\0" and self.is_armed.is_set():
                    self.is_armed.clear()
                    self.cut(client)
                    return
                client.sendall(response)


def test_batch_after_an_abort_is_not_taken_for_a_retry(tmp_path):
    """librdkafka reuses the sequences of an unanswered batch after an abort. The next transaction must keep its record."""
    proxy = LossyProxy()
    node = Cluster(tmp_path, 1, [f"--kafka-advertise={proxy.address}"])
    threading.Thread(target=proxy.serve, args=[node.kafka[1]], daemon=True).start()
    with proxy.listener, contextlib.ExitStack() as stack:
        stack.callback(node.stop)
        node.start(1)
        node.create("t")
        writer = producer(node, config=proxy.config | {"retry.backoff.ms": 1000})
        write(writer, "first")
        writer.commit_transaction(PATIENCE)
        proxy.is_armed.set()
        writer.begin_transaction()
        writer.produce("t", "same")
        assert proxy.has_cut.wait(PATIENCE)
        writer.abort_transaction(PATIENCE)
        committed = ["first"]
        for value in "same", "last":
            writer.begin_transaction()
            writer.produce("t", value)
            try:
                writer.commit_transaction(PATIENCE)
                committed.append(value)
            except KafkaException as error:
                assert error.args[0].txn_requires_abort(), error
                writer.abort_transaction(PATIENCE)
        assert committed[-1] == "last"
        until("the last commit is readable", lambda: "last" in node.prkdb("consume t --exit-at-end"))
        assert [row["value"] for row in node.rows("consume t --exit-at-end")] == committed
