"""Consumers that keep running while `prkdb recover` loses records which they have read."""

import subprocess
import threading

import pytest
from confluent_kafka import KafkaException
from nodes import PATIENCE, PRKDB, until
from test_failover import WORKERS
from test_groups import share
from test_positions import transaction

NAMES = ["librdkafka", "java"]


class Reader:
    """The consumer of a worker. Its producer sees the end of its input at once, and sends nothing."""

    def __init__(self, cluster, name):
        self.values, self.errors = set(), []
        command = [*WORKERS[name], cluster.bootstrap, name, "classic", "1"]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        print(file=self.process.stdin, flush=True)
        threading.Thread(target=self.listen, daemon=True).start()

    def listen(self):
        for line in self.process.stdout:
            kind, *words = line.split()
            if kind == "read":
                self.values.add(int(words[2]))
            elif kind == "failed":
                self.errors.append(line)


def test_running_consumers_get_every_record_that_is_written_after_a_recovery(start, request):
    cluster, readers = start(3), []

    def produce(numbers):
        for name in NAMES:
            cluster.prkdb(f"produce {name} --partition 0", input="".join(f"{number}\n" for number in numbers))
        for reader in readers:
            until(f"a consumer has {numbers}", lambda reader=reader: reader.errors or reader.values >= set(numbers))
            assert not reader.errors

    for name in NAMES:
        cluster.prkdb(f"collection create {name} --no-index --partitions 3")
        readers.append(Reader(cluster, name))
        request.addfinalizer(readers[-1].process.kill)
    produce(range(50))
    cluster.prkdb("collection create ledger --no-index --partitions 1")
    producer = transaction(cluster)
    producer.produce("ledger", "kept")
    producer.commit_transaction(PATIENCE)
    cluster.prkdb(f"-s {cluster.grpc[3]} scan --count --consistency follower")
    cluster.kill(3)
    produce(range(50, 100))
    producer.begin_transaction()
    producer.produce("ledger", "lost")
    producer.flush(PATIENCE)
    cluster.kill(1, 2)
    cluster.launch(3)

    def plan():
        command = [PRKDB, "recover", "--lost=1,2", "--dry-run"]
        done = subprocess.run(command, env=cluster.environment, capture_output=True, text=True)
        return done.returncode == 0 and done.stderr

    cluster.prkdb(f"recover --lost=1,2 --confirm {until('the dry run succeeds', plan).split()[-1]}")
    cluster.nodes[3].ready()
    produce(range(100, 200))
    for name in NAMES:
        stored = [int(row["value"]) for row in cluster.rows(f"consume {name} --exit-at-end")]
        assert stored == [*range(50), *range(100, 200)]

    # The survivor has missed the beginning of this transaction.
    with pytest.raises(KafkaException, match="FENCED|INVALID_PRODUCER_ID_MAPPING"):
        producer.commit_transaction(PATIENCE)

    # This consumer does not refresh its metadata automatically, like one that still knows a partition that was lost.
    cluster.prkdb("collection create grown --no-index --partitions 1")
    member = cluster.member("grown", {"topic.metadata.refresh.interval.ms": 3_600_000})
    share([member], 1)
    cluster.prkdb("collection alter grown --partitions 2")
    share([member], 2)
