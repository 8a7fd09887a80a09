"""Kafka clients whose topics are cleaned, synchronised with a file, truncated, dropped or restored."""

import shutil
import subprocess
from collections import Counter

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import NewPartitions
from nodes import PATIENCE, PRKDB, read, result, run, until
from readers import NAMES, command, follow
from test_transactions import producer

COMPACT = {"cleanup.policy": "compact", "delete.retention.ms": "0"}
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
HASHED = {"partitioner": "murmur2_random"}
# The Java client's hash assigns these keys to partitions 0 and 1 of two.
KEYS = ["a", "d"]


def send(writer, records, topic="t", partition=0):
    """Writes (key, value) pairs, and returns the acknowledged (offset, key, value) triples."""
    reports = []
    for key, value in records:
        writer.produce(topic, value, key, partition, on_delivery=lambda *report: reports.append(report))
    assert writer.flush(PATIENCE) == 0
    assert [error for error, _ in reports] == [None] * len(records)
    return [(message.offset(), *record) for (_, message), record in zip(reports, records, strict=True)]


def write(node, records, topic="t", partition=0, codec="none"):
    writer = Producer(node.config | {"compression.type": codec, "linger.ms": 1000, "enable.idempotence": True})
    # The records form one batch only if the producer knows the partition.
    writer.list_topics(topic, PATIENCE)
    return send(writer, records, topic, partition)


def numbered(prefix, count):
    return [(f"{prefix}{number}", f"{prefix}-{number}") for number in range(count)]


def values(records):
    return [record[-1] for record in records]


def transact(writer, records, is_committed, partition=0):
    writer.begin_transaction()
    written = send(writer, records, partition=partition)
    (writer.commit_transaction if is_committed else writer.abort_transaction)(PATIENCE)
    return written if is_committed else []


def messages(node, topic="t", partition=0, offset=-2, config=None):
    """Returns the messages of a partition, from an offset or from its start."""
    usual = {"group.id": "audit", "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}
    consumer = Consumer(node.config | usual | {"auto.offset.reset": "error", "fetch.wait.max.ms": 10} | (config or {}))
    try:
        consumer.assign([TopicPartition(topic, partition, offset)])
        found = []
        while not (message := until("a message", lambda: consumer.consume(1, 0.1))[0]).error():
            found.append(message)
        assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
        return found
    finally:
        consumer.close()


def triple(message):
    return message.offset(), message.key() and message.key().decode(), message.value() and message.value().decode()


def stored(node, *arguments, **options):
    return [triple(message) for message in messages(node, *arguments, **options)]


def table(node, topic="t", partitions=1):
    """Returns the table that a Kafka application builds from a topic."""
    latest = {key: value for partition in range(partitions) for _, key, value in stored(node, topic, partition)}
    return {key: value for key, value in latest.items() if value is not None}


def outsider(node, group="g"):
    node.consumers.append(Consumer(node.config | {"group.id": group, "enable.auto.commit": False}))
    return node.consumers[-1]


def commit(node, offset, group="g"):
    outsider(node, group).commit(offsets=[TopicPartition("t", 0, offset)], asynchronous=False)


def committed(node, group="g"):
    return outsider(node, group).committed([TopicPartition("t", 0)], PATIENCE)[0].offset


def erase(node, topic="t", partitions=1):
    """Cleans until the tombstones are removed too, which takes more than one sweep."""

    def has_tombstones():
        return any(None in values(stored(node, topic, partition)) for partition in range(partitions))

    until("the tombstones are removed", lambda: node.prkdb(f"clean {topic}") and not has_tombstones())


def restart(node):
    node.kill(1)
    node.start(1)


def restore(node, options=""):
    """Replaces the node with its backup `b`."""
    node.kill(1)
    shutil.rmtree(node.nodes[1].dir)
    node.prkdb(f"backup restore b --node-id 1 --data-dir {node.nodes[1].dir} {options}")
    node.start(1)


def recreate(node, partitions=1, config=None):
    node.prkdb("collection drop t --confirm t")
    node.create("t", partitions, config)


def delete_records(node, offset, partition=0):
    return result(node.admin.delete_records([TopicPartition("t", partition, offset)])).low_watermark


# Each of these functions creates the topic `t` with two partitions, and returns the records that remain in partition 1.


def compacted_batches(node):
    node.create("t", 2, COMPACT)
    # KafkaJS has no other codec, and a short value would not be compressed.
    old = write(node, [(key, value * 20) for key, value in numbered("a", 9)], partition=1, codec="gzip")
    new = write(node, [("a0", "new-0"), ("a4", None), ("a8", "new-8"), ("a7", None)], partition=1)
    last = write(node, [("z", "last")], partition=1)
    erase(node, partitions=2)
    return [*old[1:4], *old[5:7], new[0], new[2], *last]


def last_batch_without_its_last_record(node):
    node.create("t", 2, COMPACT)
    written = write(node, [("a", "erased"), ("b", "kept"), ("a", None)], partition=1)
    erase(node, partitions=2)
    return written[1:2]


def removed_tombstone_at_the_end(node):
    node.create("t", 2, COMPACT)
    written = write(node, numbered("a", 3), partition=1)
    write(node, [("a1", None)], partition=1)
    erase(node, partitions=2)
    return written[::2]


def emptied_partition(node):
    node.create("t", 2, COMPACT)
    write(node, [("a", "erased")], partition=1)
    write(node, [("a", None)], partition=1)
    erase(node, partitions=2)
    return []


def erased_transaction_at_the_end(node):
    node.create("t", 2)
    writer = producer(node)
    written = [one for number in range(4) for one in transact(writer, numbered(f"t{number}", 3), number % 2 == 0, 1)]
    node.prkdb("clean --removable")
    return written


def truncated_batch(node):
    node.create("t", 2)
    written = write(node, [(key, value * 20) for key, value in numbered("a", 9)], partition=1, codec="gzip")
    assert delete_records(node, 4, 1) == 4
    node.prkdb("clean --removable")
    return written[4:]


def reused_name(node):
    node.create("t", 2)
    write(node, numbered("old", 3), partition=1)
    recreate(node, 2)
    return []


def synchronised_collection(node):
    node.prkdb("collection create t --partitions 2 --partitioner kafka --cleanup compact --tombstone-retention 0s")
    synchronise(node, dict(numbered("a", 40)))
    wanted = dict(numbered("a", 30)) | {"a3": "changed"}
    synchronise(node, wanted, "--max-delete 10")
    erase(node, partitions=2)
    assert table(node, partitions=2) == wanted
    return [*stored(node), *stored(node, partition=1)]


SHAPES = [
    *[compacted_batches, last_batch_without_its_last_record, removed_tombstone_at_the_end, emptied_partition],
    *[erased_transaction_at_the_end, truncated_batch, reused_name, synchronised_collection],
]


def expect_from_all(readers, expected, has_transactions=False):
    """Waits until each reader has printed the expected values, and fails at the first surplus value."""

    def has_all(name):
        seen = Counter(readers[name][:])
        if has_transactions and name.startswith("kafka-go"):
            # It does not know control batches, so it delivers the marker of a transaction, as it does from Kafka.
            del seen["\0" * 6]
        assert seen <= Counter(expected), f"{name} has read {readers[name][:50]} instead of {expected}"
        return seen == Counter(expected)

    for name in readers:
        until(f"{name} has read {expected}", lambda name=name: has_all(name))


@pytest.mark.parametrize("shape", SHAPES)
def test_every_client_reads_the_remaining_records_once(node, request, shape):
    """kafka-go would repeat its partition without end if it got an empty batch in place of a removed last batch."""
    expected = values(shape(node))
    readers = {name: follow(request, command(name, node.bootstrap, "t")) for name in NAMES}
    # Each round trip to partition 0 gives the clients time to fetch at the end of partition 1.
    for number, partition in enumerate([0, 0, 0, 1, 0]):
        expected += values(write(node, [(KEYS[partition], f"next-{number}")], partition=partition))
        expect_from_all(readers, expected, has_transactions=shape is erased_transaction_at_the_end)


def test_every_running_client_reads_the_collection_that_reuses_its_name(node, request):
    node.create("t")
    expected = values(write(node, numbered("old", 5)))
    # As with Kafka, franz-go reports the changed ID of the topic to its application, and does not continue.
    # The reader of kafka-go exits if a commit is refused, which happens after the node has removed the members.
    names = [name for name in NAMES if not name.startswith(("franz-go", "kafka-go"))]
    readers = {name: follow(request, command(name, node.bootstrap, "t")) for name in names}
    expect_from_all(readers, expected)
    node.prkdb("collection drop t --confirm t")
    # A reader may have created the topic automatically.
    node.prkdb("collection create t --no-index --partitions 1", code=None)
    new = set(values(write(node, numbered("new", 8))))
    # A member can read records twice, because it is removed from its group and cannot commit them.
    for name, seen in readers.items():
        until(f"{name} has read the new records", lambda seen=seen: new <= set(seen[:]))


@pytest.mark.parametrize("policy", ["compact", "compact,delete"])
def test_clean_keeps_offsets_times_and_headers_with_every_codec(node, policy):
    node.create("t", len(CODECS), COMPACT | {"cleanup.policy": policy})
    for partition, codec in enumerate(CODECS):
        records = [
            {"partition": partition, "key": f"{codec}{key}", "value": f"{codec}-{offset}" * 30, "timestamp": 9000 - offset}
            | {"headers": [("h", str(offset)), ("h", None)]}
            for offset, key in enumerate("abcab")
        ]
        assert not node.produce("t", records, {"compression.type": codec, "linger.ms": 1000})
    node.prkdb("clean t")
    restart(node)
    for partition, codec in enumerate(CODECS):
        found = [(*triple(one), one.timestamp()[1], one.headers()) for one in messages(node, partition=partition)]
        assert found == [
            (offset, f"{codec}{key}", f"{codec}-{offset}" * 30, 9000 - offset, [("h", b"%d" % offset), ("h", None)])
            for offset, key in enumerate("cab", 2)
        ]
        assert outsider(node).offsets_for_times([TopicPartition("t", partition, 8000)], PATIENCE)[0].offset == 2


def test_keys_in_compressed_batches_have_their_latest_values(node):
    node.create("t", 1, COMPACT)
    expected = {}

    def check():
        assert {row["key"]: row["value"] for row in node.rows("scan -c t")} == expected == table(node)
        for key in sorted(expected)[::40]:
            assert node.prkdb(f"get -c t {key}").strip() == expected[key]

    for step, codec in enumerate(CODECS, 1):
        changes = [(f"k{number}", f"{codec}-{number}" * 9 if number % 7 else None) for number in range(step, 200, step)]
        write(node, changes, codec=codec)
        expected = {key: value for key, value in (expected | dict(changes)).items() if value}
        check()
        node.prkdb("clean t")
        check()
    restart(node)
    check()
    # The same offsets now hold other batches, so a cache must not return the old ones.
    for generation in "xy":
        result(node.admin.delete_topics(["t"]))
        node.create("t", 1, COMPACT)
        expected = {f"k{number}": f"{generation}-{number}" * 9 for number in range(200)}
        write(node, list(expected.items()), codec="zstd")
        check()


def test_clean_keeps_the_append_time(node):
    node.create("t", 1, COMPACT | {"message.timestamp.type": "LogAppendTime"})
    assert not node.produce("t", [{"key": key, "value": "v", "timestamp": 5} for key in "aba"], {"linger.ms": 1000})
    before = [(one.offset(), one.timestamp()) for one in messages(node)]
    node.prkdb("clean t")
    assert [(one.offset(), one.timestamp()) for one in messages(node)] == before[1:]


def files_with(cluster, text):
    folders = [node.dir for node in cluster.nodes.values()]
    return run("grep", "-rlsF", text, *folders, code=None).split()


def test_periodic_sweep_erases_values_under_a_running_consumer(start):
    node = start(1, "--clean-every=2s")
    node.create("t", 1, {"cleanup.policy": "compact"})
    member = node.member("t")
    written = write(node, [("a", "secret-value"), ("b", "kept")])
    assert [triple(one) for one in read(member, 2)] == written
    tombstone = write(node, [("a", None)])
    transact(producer(node), [("b", "secret-aborted")], False)
    until("the values are erased", lambda: not files_with(node, "secret-"))
    later = write(node, [("c", "later")])
    assert [triple(one) for one in read(member, 2)] == tombstone + later
    assert stored(node) == written[1:] + tombstone + later


@pytest.mark.parametrize("removal", ["compaction", "truncation", "drop", "delete-topics"])
@pytest.mark.parametrize("is_transactional", [False, True])
def test_producer_continues_after_all_its_batches_were_erased(node, removal, is_transactional):
    config = COMPACT if removal == "compaction" else {}
    node.create("t", 1, config)
    writer = producer(node) if is_transactional else Producer(node.config | {"enable.idempotence": True})

    def attempt(records):
        if not is_transactional:
            return send(writer, records)
        writer.begin_transaction()
        for key, value in records:
            writer.produce("t", value, key)
        try:
            writer.commit_transaction(PATIENCE)
        except KafkaException as failure:
            # As in Kafka, a new topic does not know the producer's sequence numbers.
            assert removal in ("drop", "delete-topics") and failure.args[0].txn_requires_abort()
            writer.abort_transaction(PATIENCE)
            return transact(writer, records, True)
        return records

    attempt([("a", "1"), ("a", None)])
    if removal == "compaction":
        erase(node)
    elif removal == "truncation":
        delete_records(node, -1)
    elif removal == "drop":
        recreate(node)
    else:
        result(node.admin.delete_topics(["t"]))
        node.create("t")
    node.prkdb("clean --removable")
    restart(node)
    written = attempt(numbered("b", 3))
    assert values(stored(node)) == values(written)


@pytest.mark.parametrize("is_committed", [False, True])
def test_open_transaction_keeps_its_outcome_across_a_restart_and_clean(node, is_committed):
    node.create("t", 1, COMPACT)
    old = write(node, [("a", "replaced-value"), ("a", "old"), ("b", "old")])
    writer = producer(node, config={"transaction.timeout.ms": 600_000})
    writer.begin_transaction()
    new = send(writer, [("a", "new"), ("b", None)])
    writer.send_offsets_to_transaction([TopicPartition("t", 0, 3)], outsider(node).consumer_group_metadata(), PATIENCE)
    restart(node)
    with subprocess.Popen([PRKDB, "clean", "t"], env=node.environment):
        assert table(node) == {"a": "old", "b": "old"}
        (writer.commit_transaction if is_committed else writer.abort_transaction)(PATIENCE)
    erase(node)
    restart(node)
    assert stored(node, config={"isolation.level": "read_uncommitted"}) == (new[:1] if is_committed else old[1:])
    assert {row["key"]: row["value"] for row in node.rows("scan -c t")} == table(node)
    assert committed(node) == (3 if is_committed else -1001)


def test_clean_succeeds_while_a_transaction_is_always_open(node):
    node.create("t", 1, COMPACT)
    write(node, [("a", "secret-value"), ("a", "kept")])
    older, newer = producer(node, "one"), producer(node, "two")
    expected, number = {"a": "kept"}, 0
    older.begin_transaction()
    send(older, [("k0", "0")])
    with subprocess.Popen([PRKDB, "clean", "t"], env=node.environment) as clean:
        while clean.poll() is None:
            newer.begin_transaction()
            send(newer, [(f"k{(number + 1) % 5}", str(number + 1))])
            if number % 3:
                older.commit_transaction(PATIENCE)
                expected[f"k{number % 5}"] = str(number)
            else:
                older.abort_transaction(PATIENCE)
            older, newer, number = newer, older, number + 1
    older.abort_transaction(PATIENCE)
    assert (clean.returncode, files_with(node, "secret-")) == (0, [])
    restart(node)
    assert table(node) == expected


def test_clean_keeps_commits_deleted_groups_and_fences(node):
    node.create("t")
    write(node, numbered("a", 9))
    for offset in 7, 2:
        commit(node, offset)
    commit(node, 5, "deleted")
    result(node.admin.delete_consumer_groups(["deleted"]))
    zombie = producer(node)
    kept = transact(zombie, [("k", "kept")], True)
    producer(node)
    node.prkdb("clean --removable")
    restart(node)
    assert (committed(node), committed(node, "deleted")) == (2, -1001)
    with pytest.raises(KafkaException, match="FENCED"):
        zombie.begin_transaction()
        zombie.produce("t", "zombie")
        zombie.commit_transaction(PATIENCE)
    assert stored(node, offset=9) == kept


def test_group_that_missed_a_removed_tombstone_is_reported_and_continues(node):
    node.create("t", 1, COMPACT)
    write(node, numbered("a", 3))
    commit(node, 3)
    write(node, [("a1", None)])
    later = write(node, [("b", "later")])
    erase(node)
    node.prkdb("consumer lag --fail-above 100", code=10)
    member = node.member("t", {"auto.offset.reset": "error"})
    (message,) = read(member, 1)
    assert [triple(message)] == later
    member.commit(message, asynchronous=False)
    node.prkdb("consumer lag --fail-above 0")


def test_new_group_is_not_reported_for_tombstones_that_were_removed_before_it_began(node):
    node.create("t", 1, COMPACT)
    write(node, numbered("a", 4))
    write(node, [("a3", None)])
    erase(node)
    member = node.member("t")
    member.commit(read(member, 3)[-1], asynchronous=False)
    node.prkdb("consumer lag --fail-above 0")


def synchronise(node, wanted, options="", **expectations):
    (node.home / "file.txt").write_text("".join(f"{key},{value}\n" for key, value in wanted.items()))
    return node.prkdb(f"batch-put -c t file.txt --sync {options}", **expectations)


@pytest.mark.parametrize("options", ["", "--atomic"])
def test_consumer_gets_exactly_the_differences_of_a_synchronised_file(node, options):
    node.prkdb("collection create t --partitions 3 --partitioner kafka --cleanup compact")
    first = dict(numbered("a", 2500))
    assert not node.produce("t", [{"key": k, "value": v} for k, v in first.items()], HASHED | {"compression.type": "lz4"})
    member = node.member("t", {"check.crcs": True})
    places = {one.key(): one.partition() for one in read(member, len(first))}
    changes = {f"a{number}": "changed" if number % 2 else None for number in range(1500)} | dict(numbered("b", 1200))
    second = {key: value for key, value in (first | changes).items() if value}
    synchronise(node, second, options, code=7)
    for _ in range(2):
        synchronise(node, second, f"--max-delete 750 {options}")
    received = read(member, len(changes))
    assert dict(triple(one)[1:] for one in received) == changes
    assert all(places.get(one.key(), one.partition()) == one.partition() for one in received)
    assert sum(len(messages(node, partition=partition)) for partition in range(3)) == len(first) + len(changes)
    node.prkdb("clean t")
    restart(node)
    assert table(node, partitions=3) == second


def test_consumer_does_not_get_the_refused_changes_of_a_bulk_write(node):
    node.prkdb("collection create t --partitions 1 --cleanup compact")
    existing = [(key, "from-kafka") for key, _ in numbered("a", 300)[::7]]
    write(node, existing, codec="snappy")
    lines = "".join(f"{key},{value}\n" for key, value in numbered("a", 300))
    node.prkdb("batch-put -c t --if-absent --on-error continue", input=lines, code=None)
    expected = dict(numbered("a", 300)) | dict(existing)
    assert sorted(one[1:] for one in stored(node)) == sorted(expected.items())
    node.prkdb(f"delete -c t {' '.join(list(expected)[:100])}")
    assert table(node) == dict(list(expected.items())[100:])


@pytest.mark.parametrize("is_committed", [False, True])
def test_sync_does_not_overwrite_a_key_of_an_open_transaction(node, is_committed):
    node.prkdb("collection create t --partitions 1 --cleanup compact")
    first = dict(numbered("a", 100))
    synchronise(node, first)
    writer = producer(node, config={"transaction.timeout.ms": 600_000})
    writer.begin_transaction()
    send(writer, [("a1", "from-kafka")])
    second = first | {"a0": "file", "a1": "file", "a2": "file"}
    (node.home / "second.txt").write_text("".join(f"{key},{value}\n" for key, value in second.items()))
    # The load retries the key until its timeout.
    load = [PRKDB, *"batch-put -c t second.txt --sync --timeout=2s".split()]
    assert subprocess.run(load, env=node.environment, cwd=node.home, timeout=PATIENCE).returncode != 0
    (writer.commit_transaction if is_committed else writer.abort_transaction)(PATIENCE)
    assert table(node)["a1"] == ("from-kafka" if is_committed else "a-1")
    synchronise(node, second)
    node.prkdb("clean t")
    assert table(node) == second == {row["key"]: row["value"] for row in node.rows("scan -c t")}


def test_sync_refuses_a_topic_whose_producers_choose_the_partitions(node):
    node.create("t", 1, {"cleanup.policy": "compact"})
    written = write(node, numbered("a", 3))
    assert "partitioner" in synchronise(node, dict(numbered("a", 4)), code=7)
    assert stored(node) == written


@pytest.mark.parametrize("partitions", [1, 3])
def test_stored_position_gets_every_record_of_a_reused_name(node, partitions):
    """Flink, Spark and MirrorMaker store their positions outside of groups."""
    node.create("t", 2)
    for partition in 0, 1:
        write(node, numbered("old", 5), partition=partition)
    commit(node, 5)
    node.prkdb("collection drop t --confirm t")
    node.prkdb("clean --removable")
    restart(node)
    node.create("t", partitions)
    if partitions == 1:
        result(node.admin.create_partitions([NewPartitions("t", 2)]))
    assert committed(node) < 0
    for partition in 0, 1:
        written = write(node, numbered("new", 8), partition=partition)
        assert written[0][0] >= 1_000_000
        assert stored(node, partition=partition, offset=5, config={"auto.offset.reset": "earliest"}) == written


def test_topic_starts_at_zero_without_commits_after_delete_topics(node):
    node.create("t")
    write(node, numbered("old", 5))
    recreate(node)
    commit(node, write(node, numbered("secret-", 5))[-1][0])
    result(node.admin.delete_topics(["t"]))
    node.create("t")
    written = write(node, numbered("new", 8))
    node.prkdb("clean --removable")
    assert not files_with(node, "secret-")
    assert written[0][0] == 0
    assert [triple(one) for one in read(node.member("t"), 8)] == written


def test_transaction_is_atomic_in_the_remaining_topic_when_another_is_dropped(node):
    node.create("t")
    node.create("u")
    writer = producer(node)
    writer.begin_transaction()
    send(writer, numbered("old", 2))
    kept = send(writer, numbered("kept", 2), "u")
    recreate(node)
    new = write(node, numbered("new", 2))
    writer.commit_transaction(PATIENCE)
    assert (stored(node), stored(node, "u")) == (new, kept)


@pytest.mark.parametrize("policy", ["earliest", "error"])
def test_delete_records_removes_unread_records_and_the_group_is_reported(node, policy):
    node.create("t")
    written = write(node, numbered("a", 9))
    commit(node, 2)
    assert "--drop-unread" in node.prkdb("collection truncate t --before 5 --yes", code=7)
    assert stored(node) == written
    assert delete_records(node, 5) == 5
    restart(node)
    node.prkdb("consumer lag --fail-above 100", code=10)
    member = node.member("t", {"auto.offset.reset": policy})
    if policy == "error":
        assert member.poll(PATIENCE).error().code() == KafkaError._AUTO_OFFSET_RESET
    else:
        assert [triple(one) for one in read(member, 4)] == written[5:]


def test_delete_records_keeps_an_open_transaction_and_refuses_an_offset_after_the_end(node):
    node.create("t")
    write(node, numbered("a", 3))
    writer = producer(node)
    writer.begin_transaction()
    written = send(writer, numbered("b", 3))
    with pytest.raises(KafkaException, match="OFFSET_OUT_OF_RANGE"):
        delete_records(node, 7)
    assert delete_records(node, 3) == 3
    writer.commit_transaction(PATIENCE)
    assert delete_records(node, 1) == 3
    assert stored(node) == written


@pytest.mark.parametrize("end", ["aborted", "erased", "compacted"])
def test_truncate_accepts_a_group_that_has_read_every_record(node, end):
    """A Kafka consumer commits the offset after its last record, although later offsets have no record for it."""
    node.create("t", 1, COMPACT | {"cleanup.policy": "compact,delete"} if end == "compacted" else {})
    write(node, numbered("a", 3))
    if end == "compacted":
        write(node, [("b", "erased"), ("b", None)])
        erase(node)
    else:
        transact(producer(node), numbered("b", 2), False)
    if end == "erased":
        node.prkdb("clean --removable")
    member = node.member("t")
    member.commit(read(member, 3)[-1], asynchronous=False)
    assert [row["lag"] for row in node.rows("consumer describe g")] == [0]
    node.prkdb("collection truncate t --before latest --yes")
    assert stored(node) == []


def test_truncate_protects_a_member_that_has_not_committed(node):
    node.create("t")
    written = write(node, numbered("a", 5))
    member = node.member("t")
    received = read(member, 5)
    node.prkdb("collection truncate t --before latest --yes", code=7)
    member.commit(received[1], asynchronous=False)
    node.prkdb("collection truncate t --before latest --keep-unread --yes")
    assert stored(node) == written[2:]


def test_reset_refuses_targets_after_the_end_and_accepts_an_export_of_kafkas_tool(node):
    node.create("t")
    old = write(node, numbered("old", 3))
    commit(node, 1)
    node.prkdb("backup create b")
    restore(node)
    new = write(node, numbered("new", 3))
    node.prkdb(f"reset-offset g --topic t --to-offset {new[-1][0] + 2}", code=7)
    node.prkdb("reset-offset g --topic t --to-datetime 2200-01-01", code=7)
    assert committed(node) == 1
    tool = ["kafka-consumer-groups", "--bootstrap-server", node.bootstrap, "--group", "g", "--reset-offsets", "--topic", "t"]
    (node.home / "plan.csv").write_text(run(*tool, "--to-offset", str(new[1][0]), "--dry-run", "--export"))
    node.prkdb("reset-offset g --from-file plan.csv")
    assert committed(node) == new[1][0]
    for offset, expected in (new[-1][0], new[-1:]), (1000, new), (2, old[2:] + new):
        node.prkdb(f"reset-offset g --topic t --to-offset {offset}")
        assert stored(node, offset=committed(node)) == expected


def test_times_deletions_and_compaction_work_across_a_restore(node):
    node.create("t", 1, COMPACT | {"cleanup.policy": "compact,delete"})
    assert not node.produce("t", [{"key": key, "value": "old", "timestamp": 1000} for key in "abc"])
    node.prkdb("backup create b")
    lost = write(node, numbered("lost", 4))
    restore(node)
    assert not node.produce("t", [{"key": key, "value": "new", "timestamp": 2000} for key in "ad"])
    new = stored(node, offset=lost[-1][0] + 1)
    assert values(new) == ["new", "new"] and new[0][0] > 2**32
    node.prkdb("clean t")
    restart(node)
    assert stored(node) == [(1, "b", "old"), (2, "c", "old"), *new]
    assert outsider(node).offsets_for_times([TopicPartition("t", 0, 1500)], PATIENCE)[0].offset == new[0][0]
    delete_records(node, lost[1][0])
    node.prkdb("clean t")
    assert stored(node) == new


def test_every_client_resumes_at_its_commit_after_a_restore(node, request):
    node.create("t")
    # Each restart raises the leader epoch, which clients store with their commits.
    for _ in range(3):
        restart(node)
    names = [name for name in NAMES if not name.startswith("sarama")]
    old = write(node, numbered("old", 3))
    position = TopicPartition("t", 0, 2, leader_epoch=messages(node)[1].leader_epoch())
    for name in names:
        outsider(node, name).commit(offsets=[position], asynchronous=False)
    node.prkdb("backup create b")
    restore(node)
    new = write(node, numbered("new", 3))
    readers = {name: follow(request, command(name, node.bootstrap, "t")) for name in names}
    expect_from_all(readers, values(old[2:] + new))
    for name in names:
        until(f"{name} commits 14 digits", lambda name=name: committed(node, name) == new[-1][0] + 1)


def copy(cluster, count):
    """Copies `count` records from `in` to `t` in transactions, and aborts an attempt before each commit."""
    member = cluster.member("in", {"session.timeout.ms": 300_000})
    writer = producer(cluster, config={"transaction.timeout.ms": 300_000})
    received = read(member, count)
    for message in received:
        transact(writer, [("aborted", "aborted")], False)
        writer.begin_transaction()
        writer.produce("t", message.value(), message.key())
        position = [TopicPartition("in", 0, message.offset() + 1)]
        writer.send_offsets_to_transaction(position, member.consumer_group_metadata(), PATIENCE)
        writer.commit_transaction(PATIENCE)
    member.close()


def test_transactional_copier_copies_each_record_once_across_a_restore(node):
    node.create("in")
    node.create("t")
    written = write(node, numbered("a", 6), "in")
    copy(node, 2)
    unfinished = producer(node)
    unfinished.begin_transaction()
    send(unfinished, [("open", "open")])
    node.prkdb("backup create b")
    copy(node, 3)
    restore(node)
    written += write(node, numbered("b", 2), "in")
    copy(node, 5)
    node.prkdb("clean --removable")
    restart(node)
    copy(node, 1)
    node.prkdb("clean --removable")
    assert values(stored(node)) == values(written) == values(stored(node, config={"isolation.level": "read_uncommitted"}))


def kill_leader(cluster):
    leader = until("a leader", lambda: cluster.rows("shard list")[1]["leader"])
    cluster.kill(leader)
    return leader


def test_replicas_agree_with_the_acknowledged_writes_after_kills_during_clean(start):
    cluster = start(3)
    cluster.create("t", 1, COMPACT)
    writer = Producer(cluster.config | {"enable.idempotence": True, "compression.type": "zstd", "reconnect.backoff.max.ms": 500})
    expected = {}
    for step in range(1, 4):
        changes = [(f"k{number}", f"{step}-{number}" * 9 if (number + step) % 4 else None) for number in range(0, 90, step)]
        expected |= {key: (offset, key, value) for offset, key, value in send(writer, changes)}
        with subprocess.Popen([PRKDB, "clean", "t"], env=cluster.environment) as clean:
            leader = kill_leader(cluster)
            send(writer, [("k0", None)])
            expected.pop("k0", None)
            cluster.start(leader)
            clean.kill()
        until("clean succeeds", lambda: subprocess.run([PRKDB, "clean", "t"], env=cluster.environment).returncode == 0)
        erase(cluster)
        assert stored(cluster) == sorted(record for record in expected.values() if record[2])
