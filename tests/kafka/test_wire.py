"""What client libraries hide: repeats, the order of answers, and bad requests."""

import socket
import struct

import pytest
from aiokafka.record.default_records import DefaultRecordBatchBuilder
from nodes import PATIENCE, until


def request(key, version, number, body):
    return struct.pack(">ihhih", 10 + len(body), key, version, number, -1) + body


def batch(producer, epoch, sequence, time=1):
    builder = DefaultRecordBatchBuilder(2, 0, False, producer, epoch, sequence, 1 << 20)
    builder.append(0, time, None, b"value", [])
    return bytes(builder.build())


def produce(number, data):
    head = struct.pack(">hhiih1sii", -1, -1, 60_000, 1, 1, b"t", 1, 0)
    return request(0, 3, number, head + len(data).to_bytes(4) + data)


def exchange(node, data):
    """Sends bytes, and returns the answers until the node closes the connection."""
    with socket.create_connection(tuple(node.bootstrap.split(":")), PATIENCE) as connection:
        connection.sendall(data)
        connection.shutdown(socket.SHUT_WR)
        stream, answers = connection.makefile("rb"), []
        while length := stream.read(4):
            answers.append(stream.read(int.from_bytes(length)))
        return answers


def test_batches_of_a_connection_are_judged_and_answered_in_order(node):
    node.create("t")
    cases = [
        (batch(7, 0, 0), 0, 0),
        (batch(7, 0, 0, time=2), 0, 0),  # KafkaJS encodes a repeat anew.
        (batch(7, 0, 5), 45, -1),
        (batch(7, 1, 0), 0, 1),
        (batch(7, 0, 1), 47, -1),
        (batch(8, 0, 3).replace(b"value", b"Value"), 2, -1),
        (batch(8, 0, 4), 59, -1),  # It must not overtake the batch that failed.
        (batch(-1, 0, 0), 0, 2),  # A sequence without a producer.
        (batch(-1, 0, 0).replace(b"value", b"Value"), 2, -1),
        *((batch(9, 0, number), 0, 3 + number) for number in range(100)),
        (batch(8, 0, 3), 0, 103),  # A producer that the partition does not know starts anywhere.
        (batch(8, 0, 4), 0, 104),
    ]
    sent = b"".join(produce(number, data) for number, (data, *_) in enumerate(cases))
    answers = [struct.unpack_from(">i15xhq", answer) for answer in exchange(node, sent)]
    assert answers == [(number, error, offset) for number, (_, error, offset) in enumerate(cases)]
    assert len(node.rows("consume t --exit-at-end")) == 105


def test_a_batch_behind_a_failed_one_is_told_to_try_again_and_not_that_it_leaves_a_gap(start):
    """After a gap, librdkafka takes a new epoch, and stores the batches that a former leader did not answer a second time."""
    not_leader, gap = 6, 45
    cluster = start(3, "--shards=1")
    cluster.create("t")
    cluster.prkdb("leader transfer --to 1")
    with socket.create_connection(tuple(cluster.kafka[1].split(":")), PATIENCE) as connection:
        stream = connection.makefile("rb")

        def send(producer, sequence):
            connection.sendall(produce(0, batch(producer, 0, sequence)))
            return struct.unpack_from(">19xh", stream.read(int.from_bytes(stream.read(4))))[0]

        until("node 1 leads", lambda: send(7, 0) == 0)
        cluster.prkdb("leader transfer --to 2")
        until("node 1 follows", lambda: send(7, 0) == not_leader)
        assert send(7, 1) == not_leader
        cluster.prkdb("leader transfer --to 1")
        until("node 1 leads again", lambda: send(8, 0) == 0)
        assert [send(7, 2), send(7, 3)] == [not_leader, not_leader]
        # A client that has given up the failed batch must learn of the gap.
        assert send(7, 2) == gap
        assert [send(7, 1), send(7, 2), send(7, 3), send(7, 5)] == [0, 0, 0, gap]
    assert len(cluster.rows("consume t --exit-at-end")) == 5


def test_consecutive_commits_share_a_write_and_keep_their_order(node):
    def commit(partition, offset, generation=-1):
        return 8, 2, struct.pack(">h1sihqih1siiqh", 1, b"g", generation, 0, -1, 1, 1, b"t", 1, partition, offset, 0)

    def fetch(partition):
        return 9, 1, struct.pack(">h1sih1sii", 1, b"g", 1, 1, b"t", 1, partition)

    node.create("t", 2)
    # The commit of an unknown generation and that of a missing partition fail alone. A later commit may go back.
    requests = [commit(offset % 2, offset) for offset in range(200)]
    requests += [fetch(0), commit(0, 5), commit(0, 9, generation=3), commit(7, 1), commit(1, 8), commit(1, 6), fetch(0), fetch(1)]
    requests += [commit(0, -2), fetch(0), commit(0, -1), fetch(0)]
    answers = exchange(node, b"".join(request(key, version, 0, body) for key, version, body in requests))
    assert [int.from_bytes(answer[-2:]) for answer in answers] == [0] * 202 + [25, 3] + [0] * 8
    assert [int.from_bytes(answers[index][-12:-4], signed=True) for index in (200, 206, 207, 209, 211)] == [198, 5, 6, -2, -1]
    assert len(node.rows("consume __consumer_offsets --exit-at-end")) < 200


@pytest.mark.parametrize(
    "bad", [b"GET / HTTP/1.1\r\n\r\n", b"\xff" * 4, bytes(4), request(999, 0, 1, b""), request(3, 1, 1, b"\x7f\xff\xff\xff")]
)
def test_a_bad_request_closes_its_connection_after_the_answers_before_it(node, bad):
    from_the_future = request(18, 99, 5, b"")
    assert [answer[:6] for answer in exchange(node, from_the_future + bad + from_the_future)] == [struct.pack(">ih", 5, 35)]
    node.prkdb("put k v")


def test_consumers_that_stop_reading_do_not_block_others(start):
    """Each response took its memory after it was built, and three stalled consumers held all memory for answers."""

    def fetch():
        partitions = b"".join(struct.pack(">iqi", partition, 0, 4 << 20) for partition in range(16))
        connection = socket.create_connection(tuple(node.bootstrap.split(":")), PATIENCE)
        connection.sendall(request(1, 4, 0, struct.pack(">iiiibih1si", -1, 0, 1, 50 << 20, 0, 1, 1, b"t", 16) + partitions))
        return connection, int.from_bytes(connection.recv(4, socket.MSG_WAITALL))

    node = start(1, "--memory=256MiB")
    node.create("t", 16)
    assert not node.produce("t", [{"value": b"v" * 800_000, "partition": number % 16} for number in range(64)])
    fetches = [fetch() for _ in range(5)]
    sizes = [size for _, size in fetches]
    assert min(sizes) > 800_000 and sum(sizes) < 70 << 20, sizes
    until("a stalled consumer is listed", lambda: any(row["stalled_ms"] for row in node.rows("client list")))
    for connection, _ in fetches:
        connection.close()


def test_commit_of_no_offset_is_reported_as_missing_after_new_records(node):
    node.create("t")
    node.prkdb("consume t --group g --commit-on-write --exit-at-end")
    node.prkdb("collection alter t --partitions 2 --yes")
    body = struct.pack(">h1sihqih1siiqh", 1, b"g", -1, 0, -1, 1, 1, b"t", 1, 1, -1, 0)
    assert exchange(node, request(8, 2, 0, body))[0].endswith(bytes(2))
    assert node.rows("consumer list")[0]["missing_offsets"] == 0
    node.prkdb("produce t --partition 1", input="new\n")
    assert node.rows("consumer list")[0]["missing_offsets"] == 1
    assert node.rows("metrics --match prkdb_group_missing_offsets")[0]["value"] == 1
