"""A group neither skips records nor loses a reset when its topics or members change."""

import subprocess

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import NewPartitions
from nodes import PATIENCE, PRKDB, read, result, until
from readers import CLIENTS, follow


@pytest.fixture
def outsider(node):
    """A consumer that commits for the group without being a member."""
    consumer = Consumer({"bootstrap.servers": node.bootstrap, "group.id": "g", "enable.auto.commit": False})
    yield consumer
    consumer.close()


def commit(consumer, topic, offset):
    consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)


def transaction(node, timeout_ms=300_000):
    producer = Producer({"bootstrap.servers": node.bootstrap, "transactional.id": "x", "transaction.timeout.ms": timeout_ms})
    producer.init_transactions(PATIENCE)
    producer.begin_transaction()
    return producer


def test_added_partitions_of_every_topic_begin_at_their_first_record(node, outsider):
    for topic in "abc":
        node.create(topic)
    commit(outsider, "a", 0)
    commit(outsider, "b", 0)
    producer = transaction(node)
    producer.send_offsets_to_transaction([TopicPartition("c", 0, 0)], outsider.consumer_group_metadata(), PATIENCE)
    producer.commit_transaction(PATIENCE)
    for topic in "abc":
        result(node.admin.create_partitions([NewPartitions(topic, 2)]))
        assert outsider.committed([TopicPartition(topic, 1)], PATIENCE)[0].offset == 0, topic


def test_a_commit_without_a_member_id_does_not_undo_a_forced_reset(node, outsider):
    node.create("t")
    node.produce("t", [{"value": "v"}] * 3)
    member = node.member("t", {"group.instance.id": "pod", "session.timeout.ms": 300_000})
    member.commit(read(member, 3)[-1], asynchronous=False)
    member.close()
    node.prkdb("reset-offset g --topic t --to-offset 1 --force-active --confirm g")
    with pytest.raises(KafkaException, match="UNKNOWN_MEMBER_ID"):
        commit(outsider, "t", 3)
    member = node.member("t")
    assert read(member, 1)[0].offset() == 1
    member.close()
    node.prkdb("consumer wait g --state empty")
    with pytest.raises(KafkaException, match="UNKNOWN_MEMBER_ID"):
        commit(outsider, "t", 3)


def test_removed_records_of_an_added_partition_are_reported(node, outsider):
    node.create("t")
    commit(outsider, "t", 0)
    result(node.admin.create_partitions([NewPartitions("t", 2)]))
    node.prkdb("produce t --partition 1", input="removed\nkept\n")
    node.prkdb("collection truncate t --partition 1 --before 1 --drop-unread --yes")
    assert "would begin at offset 0" in node.prkdb("consume t --group g --commit-on-write --exit-at-end", code=1)
    assert outsider.committed([TopicPartition("t", 1)], PATIENCE)[0].offset == 0


def test_a_member_without_commits_is_described_and_keeps_its_own_start(node):
    node.create("t")
    member = node.member("t")
    until("it is assigned", lambda: not member.poll(0.02) and member.assignment())
    assert len(node.rows("consumer describe g")) == 1
    result(node.admin.create_partitions([NewPartitions("t", 2)]))
    assert member.committed([TopicPartition("t", 1)], PATIENCE)[0].offset < 0


def test_a_static_member_returns_to_new_topics_and_partitions(node):
    def restart(topic, count):
        member = node.member(topic, {"group.instance.id": "pod", "session.timeout.ms": 300_000})
        until("it is assigned", lambda: not member.poll(0.02) and [it.topic for it in member.assignment()] == [topic] * count)
        member.close()

    node.create("t")
    node.create("u")
    restart("t", 1)
    result(node.admin.create_partitions([NewPartitions("t", 2)]))
    restart("t", 2)
    restart("u", 1)


def test_a_plan_notes_offsets_that_it_does_not_move_as_asked(node):
    node.create("t", 2)
    producer = transaction(node)
    producer.produce("t", "aborted", partition=0)
    producer.flush(PATIENCE)
    producer.abort_transaction(PATIENCE)
    node.prkdb("reset-offset g --topic t --to-earliest --allow-new --execute")
    node.prkdb("reset-offset other --topic t:0 --to-earliest --allow-new --execute")
    assert "offsets that have no record" in node.prkdb("reset-offset g --topic t --shift-by 1 --dry-run -o json")
    assert "has no offset here" in node.prkdb("reset-offset g --topic t --to-group other --dry-run -o json")


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@pytest.mark.parametrize("first_request", ["heartbeat", "commit", "transaction"])
def test_group_restarts_when_another_collection_gets_its_topic_name(node, outsider, protocol, first_request):
    """The member kept its position and committed it for the new collection, so the group skipped the first records."""
    for topic, count in ("t", 3), ("new", 5):
        node.create(topic)
        node.produce(topic, [{"value": f"{topic}-{number}"} for number in range(count)])
    member = node.member("t", {"group.protocol": protocol})
    read(member, 3)
    producer, identity = transaction(node), member.consumer_group_metadata()
    # A paused member does not fetch, so it does not notice that the name is unused for a moment.
    member.pause(member.assignment())
    node.prkdb("collection rename t old")
    node.prkdb("collection rename new t")
    if first_request != "heartbeat":
        with pytest.raises(KafkaException, match="UNKNOWN_MEMBER_ID|ASSIGNMENT_LOST"):
            if first_request == "commit":
                commit(member, "t", 3)
            else:
                producer.send_offsets_to_transaction([TopicPartition("t", 0, 3)], identity, PATIENCE)
    producer.abort_transaction(PATIENCE)
    assert outsider.committed([TopicPartition("t", 0)], PATIENCE)[0].offset < 0
    member.resume(member.assignment())
    until("it reads the first record", lambda: (record := member.poll(0.1)) and record.value() == b"new-0")


def skips(node):
    return int(node.prkdb("metrics --match prkdb_group_skips --no-headers --columns value"))


def test_kafkajs_continues_at_the_end_of_an_added_partition_after_its_records_were_removed(node, request):
    """KafkaJS removes its commit and fetches the offset again. It got the removed first offset, and looped for ever."""
    node.create("t")
    node.prkdb("consume t --group g --commit-on-write --exit-at-end")
    result(node.admin.create_partitions([NewPartitions("t", 2)]))
    node.prkdb("produce t --partition 0", input="first\n")
    node.prkdb("produce t --partition 1", input="removed\nskipped\n")
    node.prkdb("collection truncate t --partition 1 --before 1 --drop-unread --yes")
    values = follow(request, ["node", CLIENTS / "reader.js", node.bootstrap, "t", "g"])
    until("it reads both", lambda: node.prkdb("produce t --partition 1", input="new\n") and {"first", "new"} <= {*values})
    assert "skipped" not in values
    assert skips(node) == 1


def test_commit_after_removed_records_is_counted_once(node, outsider):
    node.create("t")
    node.produce("t", [{"value": "v"}] * 9)
    commit(outsider, "t", 3)
    node.prkdb("collection truncate t --before 3 --yes")
    commit(outsider, "t", 4)
    assert skips(node) == 0
    node.prkdb("collection truncate t --before 6 --drop-unread --yes")
    for offset in 5, 9, 9:
        commit(outsider, "t", offset)
    assert skips(node) == 1


def test_dry_run_of_a_forced_reset_warns_of_kafka_members(node):
    node.create("t")
    node.produce("t", [{"value": "v"}])
    member = node.member("t")
    member.commit(read(member, 1)[-1], asynchronous=False)
    line = [PRKDB, *"reset-offset g --topic t --to-earliest --force-active --dry-run".split()]
    assert "has Kafka consumers" in subprocess.run(line, env=node.environment, capture_output=True, text=True).stderr
