"""Kafka consumers and PrkDB's commands share groups."""

import subprocess

import pytest
from confluent_kafka import KafkaError, TopicPartition
from confluent_kafka.admin import NewTopic
from nodes import PATIENCE, PRKDB, read, result, run, until


def share(members, each):
    until(f"{each} partitions each", lambda: all([not one.poll(0.02) and len(one.assignment()) == each for one in members]))


def test_offsets_are_shared_and_reset(node):
    node.create("t")
    node.produce("t", [{"value": str(number)} for number in range(10)])
    node.prkdb("consume t --group g --commit-on-write -n 3")
    member = node.member("t")
    assert read(member, 7)[0].offset() == 3
    member.commit(offsets=[TopicPartition("t", 0, 6, metadata="why")], asynchronous=False)
    assert member.committed([TopicPartition("t", 0)], PATIENCE)[0].metadata == "why"
    shown = run("kafka-consumer-groups", "--bootstrap-server", node.bootstrap, "--describe", "--group", "g")
    assert "g t 0 6 10 4 rdkafka-" in " ".join(shown.split())
    assert "Kafka clients" in node.prkdb("consume t --group g --commit-on-write -n 1", code=7)
    node.prkdb("reset-offset g --topic t --to-offset 1", code=7)
    node.prkdb("reset-offset g --topic t --to-offset 1 --force-active --confirm g")
    assert read(member, 1)[0].offset() == 1
    member.close()
    node.prkdb("consumer wait g --state empty")
    run("kafka-consumer-groups", "--bootstrap-server", node.bootstrap, "--delete-offsets", "--group", "g", "--topic", "t")
    assert len(node.rows("consume t --group g --commit-on-write --exit-at-end")) == 10
    node.prkdb("consumer wait g --state empty")
    result(node.admin.delete_consumer_groups(["g"]))
    assert node.rows("consumer list") == []


def test_a_kafka_consumer_is_refused_beside_our_own(node):
    node.create("t", 2)
    with subprocess.Popen([PRKDB, "consume", "t", "--commit-on-write", "--group", "g"], env=node.environment) as ours:
        try:
            node.prkdb("consumer wait g --state stable --allow-new")
            (member,) = result(node.admin.describe_consumer_groups(["g"])).members
            assert [one.partition for one in member.assignment.topic_partitions] == [0, 1]
            assert node.member("t").poll(PATIENCE).error().code() == KafkaError.INCONSISTENT_GROUP_PROTOCOL
        finally:
            ours.kill()


@pytest.mark.parametrize("strategy", ["range", "cooperative-sticky"])
def test_members_share_partitions_and_keep_them_over_a_restart_of_the_node(node, strategy):
    node.create("t", 4)
    members = [node.member("t", {"partition.assignment.strategy": strategy}) for _ in range(2)]
    share(members, 2)
    ids = [member.memberid() for member in members]
    node.kill(1)
    node.start(1)
    assert all(id in node.prkdb("consumer members g -o json") for id in ids)
    node.prkdb(f"consumer remove-member g {ids[1]}")
    members[1].close()
    share(members[:1], 4)
    assert members[0].memberid() == ids[0]


def test_a_member_that_never_returns_expires_at_the_next_coordinator(node):
    node.create("t")
    member = node.member("t", {"group.instance.id": "pod", "session.timeout.ms": 3000})
    share([member], 1)
    member.close()
    node.kill(1)
    node.start(1)
    node.prkdb("consumer wait g --state empty")
    assert "removed a Kafka consumer" in node.nodes[1].log.read_text()


def test_a_member_subscribes_to_70_kb_of_names(node):
    node.create("t")
    assert not node.produce("t", [{"value": "x"}])
    member = node.member("t")
    names = [f"{number:03}".ljust(240, "x") for number in range(300)]
    for created in node.admin.create_topics([NewTopic(name, 1) for name in names], request_timeout=PATIENCE).values():
        created.result(PATIENCE)
    member.subscribe(["t", *names])
    read(member, 1)
    share([member], 301)


def test_the_offsets_topic_is_refused_and_not_misread(node):
    node.create("t")
    share([node.member("t")], 1)
    assert node.member("__consumer_offsets", {"group.id": "monitor"}).poll(PATIENCE).error().code() == KafkaError.TOPIC_EXCEPTION
