"""Topics and their settings."""

import time

import pytest
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic
from nodes import PATIENCE, read, result, run, until


def explicit(node):
    found = result(node.admin.describe_configs([ConfigResource("topic", "t")]))
    return {name: entry.value for name, entry in found.items() if not entry.is_default}


def test_settings_follow_both_sides_and_survive_a_checkpoint(node):
    node.prkdb("collection create t --no-index --retention 1h")
    change = ConfigEntry("max.message.bytes", "500", incremental_operation=AlterConfigOpType.SET)
    result(node.admin.incremental_alter_configs([ConfigResource("topic", "t", incremental_configs=[change])]))
    assert explicit(node) == {"retention.ms": "3600000", "max.message.bytes": "500"}
    node.prkdb("collection alter t --retention 2h")
    result(node.admin.create_partitions([NewPartitions("t", 5)]))
    assert explicit(node) == {"retention.ms": "7200000", "max.message.bytes": "500"}
    node.prkdb("snapshot create")
    node.kill(1)
    node.start(1)
    (error,) = node.produce("t", [{"value": "x" * 600, "partition": 4}])
    assert error.code() == KafkaError.MSG_SIZE_TOO_LARGE


def test_what_cannot_be_created_is_refused(start):
    node = start(1, "--kafka-auto-create=off")
    node.create("t")
    for topic, code in [
        (NewTopic("t"), KafkaError.TOPIC_ALREADY_EXISTS),
        (NewTopic("T"), KafkaError.TOPIC_EXCEPTION),
        (NewTopic("__prkdb_mine"), KafkaError.TOPIC_EXCEPTION),
        (NewTopic("u", 1, 3), KafkaError.INVALID_REPLICATION_FACTOR),
        (NewTopic("u", config={"retention.sm": "1"}), KafkaError.INVALID_CONFIG),
        (NewTopic("u", config={"message.timestamp.type": "NoTime"}), KafkaError.INVALID_CONFIG),
    ]:
        with pytest.raises(KafkaException) as refusal:
            result(node.admin.create_topics([topic]))
        assert refusal.value.args[0].code() == code
    result(node.admin.create_topics([NewTopic("u")], validate_only=True))
    assert "Unknown topic" in run("kcat", "-b", node.bootstrap, "-m60", "-L", "-t", "u")
    result(node.admin.delete_topics(["t"]))
    assert list(node.admin.list_topics(timeout=PATIENCE).topics) == ["default"]


def test_every_node_creates_topics_and_one_without_a_listener_is_reported(start):
    cluster = start(3)
    for node, address in cluster.kafka.items():
        command = ["kcat", "-b", address, "-m60", "-L", "-t", f"t{node}"]
        until("the topic", lambda command=command: "with 3 partitions" in run(*command))
    assert "kafka_missing" not in cluster.prkdb("status -o json", code=None)
    cluster.kill(3)
    cluster.start(3, kafka=False)
    until("the report", lambda: "kafka_missing" in cluster.prkdb("status -o json", code=None))


def test_a_reset_of_unknown_settings_is_ignored_and_spares_the_properties_of_the_node(node):
    node.create("t", 1, {"cleanup.policy": "compact"})
    changes = [ConfigEntry(name, None, incremental_operation=AlterConfigOpType.DELETE) for name in ("of.kafka.9", "partitioner")]
    changes.append(ConfigEntry("retention.ms", "5000", incremental_operation=AlterConfigOpType.SET))
    result(node.admin.incremental_alter_configs([ConfigResource("topic", "t", incremental_configs=changes)]))
    assert explicit(node) == {"cleanup.policy": "compact", "retention.ms": "5000"}
    assert '"client"' in node.prkdb("collection describe t -o json")


def test_a_name_with_two_underscores_is_a_topic_like_any_other(start):
    node = start(1, "--kafka-partitions=5")
    assert not node.produce("__heartbeat", [{"value": "beat"}])
    assert {row["name"]: row["partitions"] for row in node.rows("collection list")}["__heartbeat"] == 5
    node.prkdb("collection drop __heartbeat --confirm __heartbeat")


def test_every_reader_sees_the_append_time(node):
    node.create("t", 1, {"message.timestamp.type": "LogAppendTime"})
    began = int(time.time() * 1000)
    records = [{"value": "x" * 100, "timestamp": at} for at in (1000, 9 * 10**12, 5)]
    assert not node.produce("t", records, {"compression.type": "lz4", "linger.ms": 500, "enable.idempotence": True})
    stamps = [message.timestamp() for message in read(node.member("t", {"check.crcs": True}), 3)]
    assert all(kind == 2 and began <= at <= time.time() * 1000 for kind, at in stamps), stamps
    node.prkdb("produce copy --create=1 --format jsonl", input=node.prkdb("consume t --exit-at-end -o ndjson"))
    assert [message.timestamp()[1] for message in read(node.member("copy", {"group.id": "h"}), 3)] == [at for _, at in stamps]


def test_a_topic_is_created_through_a_node_that_knows_no_kafka_address_of_the_leader(start):
    cluster = start(3)
    cluster.kill(1, 2, 3)
    cluster.start(2, 3, kafka=False)
    cluster.start(1)
    cluster.create("t")
    assert "t" in cluster.admin.list_topics(timeout=PATIENCE).topics
