"""Kafka clients with ranges that split and partitions that move."""

from confluent_kafka import KafkaError, Producer, TopicPartition
from nodes import PATIENCE, read


def test_a_key_in_the_wrong_range_is_refused(node):
    node.prkdb("collection create t --partitioner range --split-keys m")
    assert node.produce("t", [{"key": "a", "value": "1", "partition": 0}, {"key": "x", "value": "2", "partition": 1}]) == []
    node.prkdb("partition split t:1 --at t --wait --yes")
    for partition in (0, 1):
        (error,) = node.produce("t", [{"key": "x", "value": "3", "partition": partition}])
        assert error.code() == KafkaError.INVALID_RECORD
    assert node.produce("t", [{"key": "x", "value": "4", "partition": 2}]) == []
    assert [row["value"] for row in node.rows("scan -c t")] == ["1", "4"]


def test_an_idempotent_producer_and_a_group_follow_moves(start):
    node = start(1, "--shards=2")
    node.create("t")
    producer, member, errors = Producer(node.config | {"enable.idempotence": True}), node.member("t"), []
    for turn in range(4):
        for number in range(100 * turn, 100 * turn + 100):
            producer.produce("t", str(number), on_delivery=lambda error, _: errors.append(error))
        (partition,) = node.rows("collection describe t")
        node.prkdb(f"partition move t:0 --to-shard {3 - partition['shard']} --wait")
        assert member.committed([TopicPartition("t", 0)], PATIENCE)[0].offset == 100 * turn or turn == 0
        assert [(one.offset(), int(one.value())) for one in read(member, 100)] == [(100 * turn + n,) * 2 for n in range(100)]
        member.commit(asynchronous=False)
    assert producer.flush(PATIENCE) == 0 and errors == [None] * 400
