"""Nodes with a Kafka listener, and librdkafka clients for them."""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Node, free_addresses

PRKDB = os.environ["PRKDB"]
PATIENCE = 120


def until(what, look):
    """Returns the first true result of `look`."""
    end = time.monotonic() + PATIENCE
    while not (found := look()):
        assert time.monotonic() < end, f"never happened: {what}"
        time.sleep(0.02)
    return found


def run(*command, code=0, **options):
    """Returns stdout, or stderr if the command is expected to fail."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, **options)
    assert code in (None, done.returncode), f"{command}: {done.returncode}\n{done.stdout}\n{done.stderr}"
    return done.stderr if code else done.stdout


def result(futures):
    """Waits for the one result of an admin call."""
    (future,) = futures.values()
    return future.result(PATIENCE)


class Brokers:
    """The clients of some Kafka listeners."""

    def __init__(self, bootstrap):
        self.bootstrap, self.config = bootstrap, {"bootstrap.servers": bootstrap}
        self.consumers, self._admin = [], None

    def close(self):
        self._admin = None
        for consumer in self.consumers:
            consumer.close()

    @property
    def admin(self):
        if self._admin is None:
            self._admin = AdminClient(self.config)
        return self._admin

    def create(self, topic, partitions=1, config=None):
        result(self.admin.create_topics([NewTopic(topic, partitions, config=config or {})]))

    def produce(self, topic, records, config=None):
        """Returns the errors of the records that were refused."""
        errors = []
        producer = Producer(self.config | (config or {}))
        for record in records:
            producer.produce(topic, on_delivery=lambda error, _: error and errors.append(error), **record)
        assert producer.flush(PATIENCE) == 0
        return errors

    def member(self, topic, config=None):
        """Returns a member of the group `g`."""
        usual = {"group.id": "g", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        if (config or {}).get("group.protocol") != "consumer":
            usual["heartbeat.interval.ms"] = 200
        consumer = Consumer(self.config | usual | (config or {}))
        consumer.subscribe([topic])
        self.consumers.append(consumer)
        return consumer


class Cluster(Brokers):
    def __init__(self, home, count, options):
        free = iter(free_addresses(2 * count))
        self.home, self.options, self.nodes = home, options, {}
        self.http = "none"
        self.grpc = {node: next(free) for node in range(1, count + 1)}
        self.kafka = {node: next(free) for node in self.grpc}
        super().__init__(",".join(self.kafka.values()))
        self.environment = {**os.environ, "HOME": str(home), "PRKDB_SERVER": ",".join(self.grpc.values())}

    def launch(self, node, kafka=True):
        peers = ",".join(f"{other}={address}" for other, address in self.grpc.items() if other != node)
        levels = "error,prkdb::kafka=warn,prkdb_node::groups::coordinator=info,prkdb_node::groups::classic=info"
        options = [f"--node-id={node}", f"--peers={peers}", f"--log-level={levels}", *self.options]
        options += [f"--kafka={self.kafka[node]}"] if kafka else []
        self.nodes[node] = Node(PRKDB, self.home, *options, name=f"node{node}", listen=self.grpc[node], http=self.http).start()

    def start(self, *nodes, kafka=True):
        for node in nodes:
            self.launch(node, kafka)
        for node in nodes:
            self.nodes[node].ready()

    def kill(self, *nodes):
        for node in nodes:
            self.nodes[node].kill()

    def stop(self):
        try:
            self.close()
        finally:
            self.kill(*self.nodes)
            for node in self.nodes.values():
                print(node.log_end(), file=sys.stderr)

    def prkdb(self, line, **options):
        return run(PRKDB, *line.split(), "--timeout=60s", env=self.environment, cwd=self.home, **options)

    def rows(self, line):
        return [json.loads(row) for row in self.prkdb(f"{line} -o ndjson").splitlines()]


def read(consumer, count):
    messages = consumer.consume(count, PATIENCE)
    assert [message.error() for message in messages] == [None] * count
    return messages
