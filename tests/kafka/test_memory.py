"""Consumers on a node whose memory is short."""

import random
import select
import struct

from confluent_kafka import TopicPartition
from nodes import PATIENCE, read
from test_retries import connect, kafka_request, of_partition
from test_transactions import producer

FETCH = 1


def test_fetches_stop_waiting_for_min_bytes_while_memory_is_short(start, request):
    """Fetches that wait with their batches must not use up the memory of all other consumers."""
    node = start(1, "--memory=256MiB")
    node.create("t")
    assert not node.produce("t", [{"value": bytes(900_000)}])
    wait_ms, min_bytes, max_bytes = 60_000, 901_000, 1 << 20
    body = struct.pack(">iiiib", -1, wait_ms, min_bytes, max_bytes, 0) + of_partition(struct.pack(">qi", 0, max_bytes))
    # Together, these need more than the 64 MiB that fetches may use.
    waiting = [connect(node.bootstrap) for _ in range(80)]
    for connection in waiting:
        request.addfinalizer(connection.close)
        connection.sendall(kafka_request(FETCH, 4, body))

    def next_response():
        connection = select.select(waiting, [], [], PATIENCE)[0][0]
        waiting.remove(connection)
        with connection.makefile("rb") as stream:
            return stream.read(int.from_bytes(stream.read(4)))

    assert 900_000 < len(next_response()) < min_bytes
    assert not node.produce("t", [{"value": bytes(1000)}])
    sizes = [len(next_response()) for _ in range(len(waiting))]
    assert max(sizes) > min_bytes, "the first response came only when all fetches had timed out"


def test_a_transaction_commits_the_first_offset_of_a_group_while_the_key_index_is_full(start):
    node, rng = start(1, "--index-memory=1MiB", "--shards=1"), random.Random(1)
    node.create("t")
    assert not node.produce("t", [{"value": "x"}])
    keys = "".join(f"{rng.randbytes(75).hex()},v\n" for _ in range(20_000))
    assert "index-memory" in node.prkdb("batch-put --batch-size 50", input=keys, code=8)
    member, writer = node.member("t"), producer(node)
    read(member, 1)
    writer.begin_transaction()
    writer.send_offsets_to_transaction([TopicPartition("t", 0, 1)], member.consumer_group_metadata(), PATIENCE)
    writer.commit_transaction(PATIENCE)
    assert member.committed([TopicPartition("t", 0)], PATIENCE)[0].offset == 1
