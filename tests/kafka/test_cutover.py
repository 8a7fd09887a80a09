"""Mirrors of a real Apache Kafka, and the steps of docs/guide/move-from-kafka.md."""

import contextlib
import subprocess
import time

import pytest
from apache import PASSWORD, Kafka
from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from nodes import PATIENCE, PRKDB, read, run, until
from readers import NAMES, command, follow
from test_streams import count
from test_transactions import producer

COMPACTED = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0"}


@pytest.fixture
def start_kafka(tmp_path, request):
    def start_kafka(brokers):
        kafka = Kafka(tmp_path / "kafka", brokers)
        request.addfinalizer(kafka.stop)
        kafka.start(*kafka.ids)
        return kafka

    return start_kafka


def records(cluster, topic):
    """Returns every field of each committed record."""
    reader = Consumer(cluster.config | {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True})
    with contextlib.closing(reader):
        left, found = set(reader.list_topics(topic, PATIENCE).topics[topic].partitions), []
        reader.assign([TopicPartition(topic, partition, -2) for partition in left])
        while left:
            it = reader.poll(PATIENCE)
            if it.error():
                assert it.error().code() == KafkaError._PARTITION_EOF
                left.discard(it.partition())
            else:
                found.append((it.partition(), it.offset(), it.key(), it.value(), it.timestamp(), it.headers()))
    return sorted(found, key=lambda it: it[:2])


def transact(writer, topic, values, commits=True):
    """Writes the values to partitions 0 and 1 in turn."""
    writer.begin_transaction()
    for number, value in enumerate(values):
        writer.produce(topic, value, partition=number % 2, headers={"number": str(number)})
    assert writer.flush(PATIENCE) == 0
    (writer.commit_transaction if commits else writer.abort_transaction)(PATIENCE)


def compact(kafka, topic):
    """Overwrites and deletes keys, until the broker has removed the first record."""

    def is_compacted():
        kafka.produce(topic, [{"key": "filler", "value": "filler"}])
        return records(kafka, topic)[0][1] > 0

    assert not kafka.produce(topic, [{"key": f"key-{n % 7}", "value": f"price-{n}"} for n in range(40)])
    assert not kafka.produce(topic, [{"key": "key-0", "value": None}])
    until("Kafka compacts the topic", is_compacted)


def promote(cluster, kafka):
    """Repeats the promotion while Kafka still has members of closed clients, or has not written a marker."""

    def is_promoted():
        words = [PRKDB, "mirror", "promote", "--source-kafka", kafka.bootstrap, "--yes", "--timeout=60s"]
        done = subprocess.run(words, env=cluster.environment, capture_output=True, text=True)
        is_early = "has members at the source" in done.stderr or "a transaction is open" in done.stderr
        assert done.returncode == (7 if is_early else 0), done.stderr
        return not is_early

    until("the promotion is accepted", is_promoted)


def test_login_with_tls_and_scram(start_kafka, node, tmp_path):
    kafka = start_kafka(1)
    kafka.create("t", 2)
    assert not kafka.produce("t", [{"value": f"order-{n}"} for n in range(100)], {"compression.type": "zstd"})

    def mirror(password, code):
        login = f"sasl.mechanism=SCRAM-SHA-512\nsasl.username=mirror\nsasl.password={password}\n"
        (tmp_path / "login").write_text(f"security.protocol=SASL_SSL\nssl.ca.location={kafka.ca}\n{login}")
        return node.prkdb(f"mirror run --source-kafka {kafka.secure} --source-config login --exit-at-end", code=code)

    assert "wrong-password" not in mirror("wrong-password", 6)
    mirror(PASSWORD, 0)
    assert records(node, "t") == records(kafka, "t")


def test_every_client_reads_a_promoted_mirror_with_holes_once(start_kafka, node, request):
    kafka = start_kafka(1)
    kafka.create("t", 2)
    writer, written = producer(kafka), []
    # Both partitions begin and end with a hole. A copy after each transaction also makes appends without a record.
    for number, commits in enumerate([False, True, True, False, False, True, False]):
        values = [f"{number}-{n}" for n in range(6)]
        transact(writer, "t", values, commits)
        written += values * commits
        if number % 3 != 1:
            node.prkdb(f"mirror run --source-kafka {kafka.bootstrap} --exit-at-end")
    promote(node, kafka)

    kcat = ["kcat", "-b", node.bootstrap, "-C", "-t", "t", "-e", "-q"]
    assert sorted(run(*kcat).split()) == sorted(written)
    readers = {name: follow(request, command(name, node.bootstrap, "t")) for name in NAMES}
    # Each round trip to partition 0 gives the clients time to fetch at the end of partition 1.
    for number, partition in enumerate([0, 0, 0, 1, 0]):
        written.append(f"new-{number}")
        assert not node.produce("t", [{"value": written[-1], "partition": partition}])
        for name, values in readers.items():
            until(f"{name} has {written[-1]}", lambda values=values: len(values) >= len(written))
            assert sorted(values) == sorted(written), name


def consume(cluster, group, topic, number):
    """Reads records as a member of a group, and commits their offsets."""
    member = cluster.member(topic, {"group.id": group})
    messages = read(member, number)
    ends = {it.partition(): it.offset() + 1 for it in messages}
    member.commit(offsets=[TopicPartition(topic, *end) for end in ends.items()], asynchronous=False)
    member.close()
    return [(it.partition(), it.offset()) for it in messages]


def test_cutover_from_three_brokers_to_three_nodes_survives_kills(start_kafka, start, tmp_path, request):
    # Kafka would remove the state of an old window.
    kafka, cluster, minute = start_kafka(3), start(3), int(time.time() / 60)
    for topic, partitions, settings in ("orders", 2, None), ("prices", 1, COMPACTED), ("words", 2, None):
        kafka.create(topic, partitions, settings)
    compact(kafka, "prices")
    count(kafka, tmp_path / "before", [(word, minute) for word in "aab"], {f"a@{minute}": "2", f"b@{minute}": "1"})
    writer, rounds = producer(kafka), iter(range(1000))

    def order(transactions):
        for _ in range(transactions):
            number = next(rounds)
            transact(writer, "orders", [f"order-{number}-{n}" for n in range(50)], commits=number % 3 != 1)

    def mirror():
        process = subprocess.Popen([PRKDB, "mirror", "run", "--source-kafka", kafka.bootstrap], env=cluster.environment)
        request.addfinalizer(process.kill)
        return process

    def is_copied():
        with contextlib.suppress(KafkaException):
            listed = {it["collection"]: it["lag"] for it in cluster.rows("mirror list")}
            return listed.get("orders") == 0 and records(cluster, "orders") == records(kafka, "orders")

    order(6)
    process = mirror()
    seen = {"billing": consume(kafka, "billing", "orders", 70)}
    until("the first copy ends", is_copied)
    for kill, restart in (kafka.kill, kafka.start), (cluster.kill, cluster.start):
        order(2)
        kill(1)
        order(4)
        until("the copy continues", is_copied)
        restart(1)
    order(2)
    process.kill()
    order(3)
    process = mirror()
    seen["search"] = consume(kafka, "search", "orders", 333)
    seen["billing"] += consume(kafka, "billing", "orders", 101)
    order(3)

    promote(cluster, kafka)
    assert process.wait(PATIENCE) == 0
    orders = records(kafka, "orders")
    assert records(cluster, "orders") == orders
    assert records(cluster, "words") == records(kafka, "words")
    # Each side compacts at its own time.
    assert set(it[:4] for it in records(cluster, "prices")) >= set(it[:4] for it in records(kafka, "prices"))
    assert cluster.prkdb("get key-4 -c prices").strip() == "price-39"
    cluster.prkdb("get key-0 -c prices", code=3)
    for group, positions in seen.items():
        positions += consume(cluster, group, "orders", len(orders) - len(positions))
        assert sorted(positions) == [it[:2] for it in orders], group
    count(cluster, tmp_path / "after", [(word, minute) for word in "ab"], {f"a@{minute}": "3", f"b@{minute}": "2"})

    promote(cluster, kafka)
    assert not kafka.produce("orders", [{"value": "forgotten", "partition": 1}])
    assert "in partition 1" in cluster.prkdb(f"mirror promote --source-kafka {kafka.bootstrap} --yes", code=7)
