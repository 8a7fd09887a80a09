"""Answers that tools depend on: invalid records, racks and the quorum. And a coordinator that is absent."""

import threading

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from nodes import PATIENCE, Cluster, run, until
from test_transactions import producer


def test_a_refused_batch_names_its_invalid_records(node):
    def invalid(keys):
        """Sends one batch, and returns the numbers of the records that are called invalid."""
        writer, errors = Producer(node.config | {"linger.ms": 60_000, "batch.num.messages": len(keys)}), []
        writer.list_topics("t", PATIENCE)
        for key in keys:
            writer.produce("t", "value", key, on_delivery=lambda error, _: errors.append(error.code()))
        assert writer.flush(PATIENCE) == 0 and len(errors) == len(keys)
        return [number for number, code in enumerate(errors) if code == KafkaError.INVALID_RECORD]

    node.create("t", config={"cleanup.policy": "compact"})
    assert invalid(["a", None, "b", "", None]) == [1, 4]
    assert invalid(["a"] + [None] * 10_001) == list(range(10_002)), "beyond kafka-record-errors, no record is called valid"
    assert node.rows("consume t --exit-at-end") == []


def test_tools_see_racks_and_the_quorum_and_a_producer_outlasts_an_absent_coordinator(tmp_path, request):
    cluster = Cluster(tmp_path, 3, ())
    request.addfinalizer(cluster.stop)
    for node, options in {3: (), 2: ("--rack=b",), 1: ("--rack=a",)}.items():
        cluster.options = options
        cluster.launch(node)
    for node in cluster.nodes.values():
        node.ready()

    def racks():
        return {node.id: node.rack for node in cluster.admin.describe_cluster().result(PATIENCE).nodes}

    def brokers_of_writer():
        """librdkafka asks one node, which may be the killed one, and waits for it until the timeout."""
        try:
            return set(writer.list_topics(timeout=2).brokers)
        except KafkaException as error:
            assert error.args[0].code() in (KafkaError._TIMED_OUT, KafkaError._TRANSPORT)

    def transaction():
        writer.begin_transaction()
        writer.send_offsets_to_transaction([TopicPartition("t", 0, 0)], reader.consumer_group_metadata(), PATIENCE)
        writer.commit_transaction(PATIENCE)
        commits.append(True)

    until("all racks are known", lambda: racks() == {1: "a", 2: "b", 3: None})
    cluster.create("t")
    until("node 1 leads", lambda: cluster.prkdb("leader transfer --to 1 -o json", code=None))
    reader, writer, commits = Consumer(cluster.config | {"group.id": "g"}), producer(cluster), []
    cluster.consumers.append(reader)
    transaction()
    cluster.kill(1)
    until("the coordinator leaves the metadata", lambda: brokers_of_writer() == {2, 3})
    # A blocked call ignores its timeout.
    threading.Thread(target=transaction, daemon=True).start()
    table = run("kafka-metadata-quorum", "--bootstrap-server", cluster.kafka[2], "describe", "--replication")
    rows = {int(row[0]): (int(row[3]), row[-1]) for row in map(str.split, table.splitlines()[1:])}
    assert sorted(status for _, status in rows.values()) == ["Follower", "Follower", "Leader"], table
    assert rows[1][0] > 0 and min(rows.values())[0] == 0, table
    until("the next transaction commits", lambda: len(commits) == 2)
