"""Old and new versions of Fetch, and the state readers of Kafka Streams, in partitions whose last offsets have no records."""

import itertools

import pytest
from confluent_kafka import Consumer, KafkaError, TopicPartition
from nodes import PATIENCE, Cluster, run, until
from readers import command, follow
from test_transactions import producer
from test_upkeep import COMPACT, erase, expect_from_all, numbered, restore, send, stored, values, write

from kafka import KafkaConsumer
from kafka import TopicPartition as Partition

STATE_READERS = ["app-StreamThread-1-restore-consumer", "app-global-consumer"]
FETCH_4 = ["-Xapi.version.request=false", "-Xbroker.version.fallback=0.11.0"]
TOPICS = ["swept", "emptied", "swept-gap", "gap-swept", "two-gaps", "gap-record", "aborted-gap", "used-name"]


def remove_last_batches(node, topic):
    write(node, [("gone", "erased")], topic)
    write(node, [("gone", None)], topic)
    erase(node, topic)


def add_gap(node, home):
    node.prkdb("backup create b")
    restore(node)
    (node.home / "b").rename(home)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """One node has all topics. The name of a topic lists what follows its first records, which `node.records` has."""
    node = Cluster(tmp_path_factory.mktemp("missing"), 1, [])
    try:
        node.start(1)
        node.records = {}

        def create(topic, count=3):
            node.create(topic, 1, COMPACT)
            node.records[topic] = write(node, numbered("a", count), topic)

        for topic in "swept-gap", "two-gaps", "gap-record":
            create(topic)
        remove_last_batches(node, "swept-gap")
        add_gap(node, node.home / "first")
        for topic in "gap-swept", "aborted-gap":
            create(topic)
        writer = producer(node)
        writer.begin_transaction()
        send(writer, [("a0", "aborted")], "aborted-gap")
        writer.abort_transaction(PATIENCE)
        del writer
        add_gap(node, node.home / "second")
        remove_last_batches(node, "gap-swept")
        node.records["gap-record"] += write(node, [("z", "last")], "gap-record")
        create("used-name")
        node.prkdb("collection drop used-name --confirm used-name")
        for topic, count in ("swept", 3), ("emptied", 0), ("used-name", 3):
            create(topic, count)
            remove_last_batches(node, topic)
        yield node
    finally:
        node.stop()


def first_event(node, topic, offset, client):
    """Returns the offset of the first record that a client gets, or the code of its error."""
    settings = {"group.id": "probe", "client.id": client, "enable.partition.eof": True, "auto.offset.reset": "error"}
    consumer = Consumer(node.config | settings | {"enable.auto.commit": False, "fetch.wait.max.ms": 10})
    try:
        consumer.assign([TopicPartition(topic, 0, offset)])
        (message,) = until("a message", lambda: consumer.consume(1, 0.1))
        return message.error().code() if message.error() else message.offset()
    finally:
        consumer.close()


def end_of(node, topic):
    return int(run("kcat", "-b", node.bootstrap, "-Q", "-t", f"{topic}:0:-1").split()[-1])


@pytest.mark.parametrize("topic", TOPICS)
def test_kcat_reaches_the_end_with_old_and_new_fetches(node, topic):
    kcat = ["kcat", "-b", node.bootstrap, "-C", "-t", topic, "-e", "-q", "-Xfetch.wait.max.ms=10"]
    for version in [], FETCH_4:
        assert run(*kcat, *version).split() == values(node.records[topic])
        assert run(*kcat, *version, "-o", "end") == ""


@pytest.mark.parametrize("topic", TOPICS)
def test_kafka_python_reaches_the_end_offset(node, topic):
    """Programs that read a whole topic compare their position with the end offset."""
    consumer, partition = KafkaConsumer(bootstrap_servers=node.bootstrap, fetch_max_wait_ms=10), Partition(topic, 0)
    try:
        consumer.assign([partition])
        consumer.seek_to_beginning()
        end, found = consumer.end_offsets([partition])[partition], []

        def is_at_end():
            found.extend(record.value.decode() for record in itertools.chain(*consumer.poll(100).values()))
            return consumer.position(partition) >= end

        until("the position is the end offset", is_at_end)
        assert [value for value in found if value != "aborted"] == values(node.records[topic])
    finally:
        consumer.close()


@pytest.mark.parametrize("topic", TOPICS)
def test_state_reader_restores_a_whole_topic_and_resumes_at_its_end(node, topic):
    """Streams would discard its state again and again if its own positions were out of range."""
    for client in STATE_READERS:
        for limit in {}, {"max.partition.fetch.bytes": 1}:
            assert stored(node, topic, config={"client.id": client} | limit) == node.records[topic]
        assert first_event(node, topic, end_of(node, topic), client) == KafkaError._PARTITION_EOF


@pytest.mark.parametrize("topic", ["swept-gap", "gap-swept", "two-gaps", "gap-record", "aborted-gap"])
def test_only_state_readers_are_out_of_range_after_lost_writes(node, topic):
    """A reader that stopped after the last restored record has lost nothing."""
    end = node.records[topic][2][0] + 1
    after = node.records[topic][-1][0] if topic == "gap-record" else KafkaError._PARTITION_EOF
    for client in STATE_READERS:
        assert first_event(node, topic, end, client) == after
        assert first_event(node, topic, end + 100, client) == KafkaError._AUTO_OFFSET_RESET
    assert first_event(node, topic, end + 100, "app-StreamThread-1-consumer") == after


def test_state_reader_is_in_range_among_swept_offsets(node):
    for offset in range(node.records["swept"][-1][0], end_of(node, "swept")):
        assert first_event(node, "swept", offset + 1, STATE_READERS[0]) == KafkaError._PARTITION_EOF


@pytest.mark.parametrize("topic", ["swept-gap", "gap-swept", "two-gaps", "used-name"])
def test_old_go_reader_gets_the_record_after_missing_offsets_once(node, request, topic):
    """This test is the last, because it adds records."""
    readers = {"sarama-2.1": follow(request, command("sarama-2.1", node.bootstrap, topic))}
    if topic == "gap-swept":
        # Its group has a fixed name, so a second reader would wait for the session timeout of the first.
        readers["kafka-go"] = follow(request, command("kafka-go", node.bootstrap, topic))
    for number in range(2):
        expect_from_all(readers, values(node.records[topic]))
        node.records[topic] += write(node, [(f"next{number}", f"next-{number}")], topic)
    expect_from_all(readers, values(node.records[topic]))
