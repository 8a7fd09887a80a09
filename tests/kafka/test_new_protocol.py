"""Groups with group.protocol=consumer."""

import subprocess

from confluent_kafka import ConsumerGroupType, KafkaError, TopicPartition
from confluent_kafka.admin import NewPartitions
from nodes import PATIENCE, PRKDB, read, result, run, until
from test_groups import share

NEW = {"group.protocol": "consumer"}


def test_members_share_partitions_keep_them_over_a_restart_and_get_added_ones(node):
    node.create("t", 4)
    members = [node.member("t", NEW) for _ in range(2)]
    share(members, 2)
    ids = {member.memberid() for member in members}
    node.kill(1)
    node.start(1)
    result(node.admin.create_partitions([NewPartitions("t", 6)]))
    share(members, 3)
    described = result(node.admin.describe_consumer_groups(["g"]))
    assert (described.type, {one.member_id for one in described.members}) == (ConsumerGroupType.CONSUMER, ids)
    shown = run("kafka-consumer-groups", "--bootstrap-server", node.bootstrap, "--list", "--type", "consumer")
    assert "g Consumer" in " ".join(shown.split())
    members[1].close()
    share(members[:1], 6)


def test_the_assignor_range_gives_a_member_the_same_partitions_of_each_topic(node):
    def numbers(partitions):
        return [sorted(one.partition for one in partitions if one.topic == topic) for topic in "ab"]

    def has_ranges():
        assert not any(member.poll(0.02) for member in members)
        return sorted(numbers(member.assignment()) for member in members) == ranges

    for topic in "ab":
        node.create(topic, 3)
    members = [node.member("^[ab]", NEW | {"group.remote.assignor": "range"})]
    share(members, 6)
    members.append(node.member("^[ab]", NEW))
    ranges = [[[0, 1], [0, 1]], [[2], [2]]]
    until("ranges", has_ranges)
    node.kill(1)
    node.start(1)
    described = result(node.admin.describe_consumer_groups(["g"]))
    assert described.partition_assignor == "range"
    assert sorted(numbers(one.target_assignment.topic_partitions) for one in described.members) == ranges
    assert "assignor" in node.member("a", NEW | {"group.remote.assignor": "sticky"}).poll(PATIENCE).error().str()


def test_offsets_are_shared_and_reset(node):
    node.create("t")
    node.produce("t", [{"value": str(number)} for number in range(10)])
    node.prkdb("consume t --group g --commit-on-write -n 3")
    member = node.member("t", NEW)
    assert read(member, 7)[0].offset() == 3
    member.commit(offsets=[TopicPartition("t", 0, 6)], asynchronous=False)
    assert node.prkdb("consumer describe g --no-headers --columns current").split() == ["6"]
    node.prkdb("reset-offset g --topic t --to-offset 1 --force-active --confirm g")
    assert read(member, 1)[0].offset() == 1


def test_a_pattern_follows_topics_that_are_created_renamed_and_dropped(node):
    node.create("logs.a")
    node.create("x.logs.a")
    member = node.member("^logs[.].*", NEW)

    def reads(*topics):
        until(f"{topics}", lambda: (member.poll(0.02), sorted(one.topic for one in member.assignment()))[1] == list(topics))

    reads("logs.a")
    node.create("logs.b")
    reads("logs.a", "logs.b")
    node.prkdb("collection rename logs.a logs.c")
    reads("logs.b", "logs.c")
    node.prkdb("collection drop logs.b --confirm logs.b")
    reads("logs.c")
    member.subscribe(["x.logs.a"])
    reads("x.logs.a")


def test_a_member_shares_a_group_with_our_own_client_but_not_with_a_classic_one(node):
    node.create("t", 2)
    with subprocess.Popen([PRKDB, "consume", "t", "--commit-on-write", "--group", "g"], env=node.environment) as ours:
        try:
            node.prkdb("consumer wait g --state stable --allow-new")
            share([node.member("t", NEW)], 1)
            assert node.member("t").poll(PATIENCE).error().code() == KafkaError.INCONSISTENT_GROUP_PROTOCOL
        finally:
            ours.kill()
    share([node.member("t", {"group.id": "old"})], 2)
    assert "group id does not exist" in node.member("t", NEW | {"group.id": "old"}).poll(PATIENCE).error().str()
