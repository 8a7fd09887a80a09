"""The librdkafka worker of test_failover.py: worker.py BOOTSTRAP TOPIC PROTOCOL MEMBERS."""

import os
import select
import sys
import threading

from confluent_kafka import Consumer, Producer

CONFIG = {"bootstrap.servers": sys.argv[1], "reconnect.backoff.max.ms": 500, "log_level": 2}
TOPIC, PROTOCOL, MEMBERS = sys.argv[2:]


def say(line):
    os.write(1, f"{line}\n".encode())


def consume(member):
    def tell(change):
        return lambda _, partitions: [say(f"owner {member} {change} {one.partition}") for one in partitions]

    # With more frequent commits, many fail at once in a failover, and librdkafka reconnects after each of them.
    group = {"group.id": TOPIC, "group.protocol": PROTOCOL, "auto.offset.reset": "earliest", "auto.commit.interval.ms": 2000}
    consumer = Consumer(CONFIG | group | ({"heartbeat.interval.ms": 500} if PROTOCOL == "classic" else {}))
    consumer.subscribe([TOPIC], on_assign=tell("takes"), on_revoke=tell("releases"), on_lost=tell("loses"))
    while True:
        one = consumer.poll()
        say(f"error {one.error()}" if one.error() else f"read {one.partition()} {one.offset()} {int(one.value())}")


def delivered(error, message):
    say(f"failed {error}" if error else f"acked {int(message.value())}")


for member in range(int(MEMBERS)):
    threading.Thread(target=consume, args=[member]).start()
producer, count = Producer(CONFIG | {"enable.idempotence": True}), 0
while not select.select([sys.stdin], [], [], 0.01)[0]:
    producer.produce(TOPIC, str(count), partition=count % 3, on_delivery=delivered)
    producer.poll(0)
    count += 1
producer.flush()
say(f"sent {count}")
