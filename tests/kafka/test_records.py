"""Records pass between Kafka clients and PrkDB's own."""

from confluent_kafka import KafkaError, TopicPartition
from confluent_kafka.admin import OffsetSpec
from nodes import read, result

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]


def test_each_side_reads_every_codec_of_the_other(node):
    node.create("t")
    for codec in CODECS:
        assert not node.produce("t", [{"value": codec * 50}] * 20, {"compression.type": codec, "enable.idempotence": True})
        node.prkdb(f"produce t - --format lines --compression {codec}", input=f"{codec * 50}\n" * 20)
    expected = [codec * 50 for codec in CODECS for _ in range(40)]
    assert [row["value"] for row in node.rows("consume t --exit-at-end")] == expected
    member = node.member("t", {"check.crcs": True, "max.partition.fetch.bytes": 10})
    assert [message.value().decode() for message in read(member, 200)] == expected


def test_offsets_by_time_and_after_a_deletion(node):
    node.create("t")
    node.produce("t", [{"value": "x", "timestamp": time} for time in (10, 30, 90, 20, 90)])
    assert result(node.admin.delete_records([TopicPartition("t", 0, 1)])).low_watermark == 1
    specs = [OffsetSpec.earliest(), OffsetSpec.latest(), OffsetSpec.max_timestamp(), *map(OffsetSpec.for_timestamp, (31, 91))]
    assert [result(node.admin.list_offsets({TopicPartition("t", 0): spec})).offset for spec in specs] == [1, 5, 2, 2, -1]


def test_a_key_stays_in_the_partition_that_its_producer_chose(node):
    node.create("t", 3, {"cleanup.policy": "compact"})
    assert not node.produce("t", [{"key": f"k{n % 6}", "value": str(n), "partition": 2} for n in range(6000)], {"linger.ms": 500})
    for number in range(6):
        assert node.prkdb(f"get -c t k{number}").strip() == str(5994 + number)
        node.prkdb([f"put -c t k{number} new", f"delete -c t k{number}", f"expire -c t k{number} --in 1h"][number % 3])
    assert [row["partition"] for row in node.rows("consume t --exit-at-end")] == [2] * 6006
    assert [error.code() for error in node.produce("t", [{"value": "no key"}])] == [KafkaError.INVALID_RECORD]


def test_a_collection_takes_any_partition_after_it_was_told_to(node):
    records = [{"key": f"k{number}", "value": "v", "partition": 0} for number in range(20)]
    codes = [error.code() for error in node.produce("default", records, {"linger.ms": 60_000})]
    # Some keys belong to this partition, and are refused with their batch.
    assert (len(codes), set(codes)) == (20, {KafkaError.INVALID_RECORD, KafkaError._INVALID_DIFFERENT_RECORD})
    node.prkdb("collection alter default --partitioner client")
    assert '"client"' in node.prkdb("collection describe default -o json")
    assert not node.produce("default", [*records, {"key": "", "value": "an event"}])
    assert node.prkdb("scan --count").strip() == "20"


def test_topics_are_restored_from_a_backup_with_records_that_only_kafka_clients_write(node):
    node.create("events", 2)
    node.create("table", 2, {"cleanup.policy": "compact"})
    assert not node.produce("events", [{"key": "", "value": "v"}, {"key": None, "value": None}])
    assert not node.produce("table", [{"key": f"k{number}", "value": "v", "partition": 1} for number in range(20)])
    large = [{"key": "", "value": "v"}, {"key": "k" * 70_000, "value": "v" * 2_000_000}]
    assert not node.produce("table", large, {"message.max.bytes": 4_000_000})
    assert not node.produce("default", [{"key": "", "value": "v"}])
    node.prkdb("backup create b")
    for topic in ("events", "table", "default"):
        node.prkdb(f"backup restore b --collection {topic} --as {topic}2")
    columns = "--exit-at-end --columns partition,offset,timestamp,key,value"
    for topic, count in (("events", 2), ("table", 22)):
        before, after = (sorted(node.rows(f"consume {name} {columns}"), key=str) for name in (topic, f"{topic}2"))
        assert (after, len(after)) == (before, count)
    assert [(row["key"], row["value"]) for row in node.rows(f"consume default2 {columns}")] == [("", "v")]


def test_whatever_consume_prints_can_be_produced(node):
    node.create("t")
    records = [{"key": "", "value": "v", "headers": [("none", None), ("empty", b"")]}, {"key": None, "value": None}]
    assert not node.produce("t", records)
    node.prkdb("produce copy --create=1 --format jsonl", input=node.prkdb("consume t --exit-at-end -o ndjson"))
    first, second = read(node.member("copy"), 2)
    assert (first.key(), first.headers(), second.key(), second.value()) == (b"", records[0]["headers"], None, None)
