"""Consumers on a node whose memory for responses is short."""

import select
import struct

from nodes import PATIENCE
from test_retries import connect, kafka_request, of_partition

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
