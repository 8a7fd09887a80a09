"""A Kafka client gets the defaults that it requests, and the guide lists the safe settings."""

import http.client
from pathlib import Path

from confluent_kafka import Producer, TopicPartition
from nodes import PATIENCE, read, until


def test_guide_has_the_three_safe_settings():
    guide = (Path(__file__).resolve().parents[2] / "docs/guide/kafka.md").read_text()
    for setting in ("auto.offset.reset=earliest", "isolation.level=read_committed", "enable.auto.commit=false"):
        assert setting in guide


def test_consumer_that_requests_the_latest_offset_skips_the_stored_records(node):
    node.create("t")
    node.produce("t", [{"value": "old"}])
    ends = []
    reader = node.member("t", {"auto.offset.reset": "latest", "enable.partition.eof": True})
    until("the end is reached", lambda: ends.extend(reader.consume(1, 0.05)) or ends)
    assert [(message.offset(), message.value() == b"old") for message in ends] == [(1, False)]
    node.produce("t", [{"value": "new"}])
    assert read(reader, 1)[0].value() == b"new"
    assert reader.position([TopicPartition("t", 0)])[0].offset == 2


def test_event_stream_resumes_after_an_aborted_transaction_was_truncated(node):
    """The stream's last ID was before the aborted records, so resuming it returned status 416."""
    node.kill(1)
    node.http = "127.0.0.1:0"
    node.start(1)
    node.create("t")
    node.produce("t", [{"value": "kept"}])
    writer = Producer(node.config | {"transactional.id": "id"})
    writer.init_transactions(PATIENCE)
    writer.begin_transaction()
    writer.produce("t", "aborted")
    writer.flush(PATIENCE)
    writer.abort_transaction(PATIENCE)

    def stream(last_id):
        connection = http.client.HTTPConnection(node.nodes[1].http, timeout=PATIENCE)
        connection.request("GET", "/v1/collections/t/records", headers={"Accept": "text/event-stream", "Last-Event-ID": last_id})
        return connection.getresponse()

    with stream("") as events:
        ids = (line.decode().removeprefix("id:").strip() for line in events if line.startswith(b"id:"))
        last_id = next(it for it in ids if it.startswith("0:2"))
    node.prkdb("collection truncate t --before latest --yes")
    with stream(last_id) as events:
        assert events.status == 200
