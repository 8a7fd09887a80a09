"""Compacted topics. The rules themselves are checked by the model test of the storage engine."""

import json
import os
import subprocess

import pytest
from confluent_kafka import KafkaError, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions
from nodes import PRKDB, result, until

SMALL = ("--segment-bytes=1MiB", "--checkpoint-bytes=1MiB")


@pytest.fixture
def node(start):
    return start(1, *SMALL)


def change(node, name, value):
    entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
    result(node.admin.incremental_alter_configs([ConfigResource("topic", "t", incremental_configs=[entry])]))


def write(node, *records, topic="t"):
    assert not node.produce(topic, [{"partition": partition, "key": key, "value": value} for partition, key, value in records])


def stored(node, partition=0, topic="t"):
    # A retention may remove records that the reader has not reached yet.
    rows = node.rows(f"consume {topic} --partition {partition} --exit-at-end --skip-trimmed")
    return [(row["key"], row["value"]) for row in rows if row["key"] != "filler"]


def churn(node, partition=0, topic="t"):
    write(node, *[(partition, "filler", "x" * 10_000)] * 150, topic=topic)


def compact_until(node, expected, partition=0, topic="t"):
    until(f"only {expected} is left", lambda: churn(node, partition, topic) or stored(node, partition, topic) == expected)


@pytest.mark.parametrize("policy", ["compact", "compact,delete"])
def test_each_partition_is_compacted_by_itself(node, policy):
    node.create("t", 2, {"cleanup.policy": policy, "delete.retention.ms": "1"})
    write(node, (0, "total", "1"), (0, "total", "17"), (0, "open", "yes"), (0, "", "a"), (0, "", "b"))
    write(node, (1, "total", "4"), (1, "open", "no"), (1, "open", None))
    compact_until(node, [("total", "4")], 1)
    compact_until(node, [("total", "17"), ("open", "yes"), ("", "b")])
    node.kill(1)
    node.start(1)
    write(node, (0, "total", "18"))
    compact_until(node, [("open", "yes"), ("", "b"), ("total", "18")])
    if policy == "compact":
        assert node.prkdb("get -c t total").strip() == "18"
    else:
        change(node, "retention.ms", "1")
        compact_until(node, [])


def test_a_topic_becomes_compacted_on_every_node_and_keeps_its_lag(start):
    cluster = start(3, *SMALL)
    cluster.create("t")
    cluster.prkdb("collection create witness --no-index --cleanup compact --partitions 1")
    for topic in ("t", "witness"):
        write(cluster, (0, "a", "1"), (0, "a", "2"), topic=topic)
    cluster.prkdb("collection alter t --compaction-lag 1d")
    change(cluster, "cleanup.policy", "compact")
    compact_until(cluster, [("a", "2")], topic="witness")
    assert stored(cluster) == [("a", "1"), ("a", "2")]
    assert json.loads(cluster.prkdb("collection describe t -o json"))["compaction_lag_ms"] == 86_400_000
    cluster.kill(until("a leader", lambda: cluster.rows("shard list")[1]["leader"]))
    assert stored(cluster) == [("a", "1"), ("a", "2")]
    cluster.prkdb("collection alter t --compaction-lag 0s")
    compact_until(cluster, [("a", "2")])


def test_a_collection_with_a_lag_is_compacted_when_the_lag_is_removed(node):
    node.prkdb("collection create t --cleanup compact --partitions 1 --compaction-lag 1d")
    node.prkdb("collection create t --cleanup compact --partitions 1 --compaction-lag 2d", code=7)
    write(node, (0, "a", "1"), (0, "a", "2"))
    churn(node)
    result(node.admin.alter_configs([ConfigResource("topic", "t", {"cleanup.policy": "compact"})]))
    compact_until(node, [("a", "2")])
    assert node.prkdb("get -c t a").strip() == "2"


def test_a_topic_is_compacted_among_events_that_stay(node):
    node.create("t", 1, {"cleanup.policy": "compact,delete"})
    node.create("events")
    write(node, *[(0, "a", str(number)) for number in range(20)])
    until("compaction", lambda: churn(node, 0, "events") or stored(node) == [("a", "19")])


def test_a_watch_follows_added_partitions(start):
    node = start(1, "--shards=3")
    node.create("t", 1, {"cleanup.policy": "compact"})
    write(node, (0, "a", "1"))
    command = [PRKDB, "watch", "-c", "t", "--initial", "-o", "ndjson"]
    with subprocess.Popen(command, env=node.environment, stdout=subprocess.PIPE, text=True) as watch:
        try:
            keys = (row["key"] for row in map(json.loads, watch.stdout) if row.get("key"))
            assert next(keys) == "a"
            result(node.admin.create_partitions([NewPartitions("t", 3)]))
            write(node, (2, "b", "2"))
            assert next(keys) == "b"
        finally:
            watch.kill()
    assert node.prkdb("scan -c t --count").strip() == "2"


def test_a_consumer_reaches_the_end_of_a_partition_that_compaction_has_emptied(node):
    node.create("t", 2, {"cleanup.policy": "compact", "delete.retention.ms": "0"})
    write(node, *[(0, "k", os.urandom(100_000).hex())] * 19, (0, "k", None))
    until("compaction", lambda: churn(node, 1) or not stored(node))
    member = node.member("t", {"enable.partition.eof": True, "check.crcs": True})
    (end,) = until("the end", lambda: [one for one in member.consume(1, 0.1) if one.partition() == 0])
    assert (end.error().code(), end.offset()) == (KafkaError._PARTITION_EOF, 20)


def test_records_are_deleted_by_hand_only_with_the_policy_delete(node):
    node.create("t", 1, {"cleanup.policy": "compact", "prkdb.key.index": "false"})
    write(node, (0, "a", "1"), (0, "b", "2"))
    assert "no key index" in node.prkdb("put -c t a 1", code=1)
    assert [error.code() for error in node.produce("t", [{"value": "no key"}])] == [KafkaError.INVALID_RECORD]
    with pytest.raises(Exception, match="POLICY_VIOLATION"):
        result(node.admin.delete_records([TopicPartition("t", 0, 1)]))
    change(node, "cleanup.policy", "delete, compact")
    result(node.admin.delete_records([TopicPartition("t", 0, 1)]))
    assert stored(node) == [("b", "2")]
