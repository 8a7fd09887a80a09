"""The Python readers of test_gaps.py, which print the values of a topic: reader.py BOOTSTRAP TOPIC GROUP.

The name of the group selects the client.
"""

import asyncio
import sys

bootstrap, topic, group = sys.argv[1:4]
settings = {"bootstrap_servers": bootstrap, "group_id": group, "auto_offset_reset": "earliest"}


async def with_aiokafka():
    from aiokafka import AIOKafkaConsumer

    async with AIOKafkaConsumer(topic, **settings) as consumer:
        async for record in consumer:
            print(record.value.decode(), flush=True)


def with_kafka_python():
    from kafka import KafkaConsumer

    for record in KafkaConsumer(topic, **settings):
        print(record.value.decode(), flush=True)


def with_librdkafka():
    from confluent_kafka import Consumer

    consumer = Consumer({name.replace("_", "."): value for name, value in settings.items()})
    consumer.subscribe([topic])
    while True:
        if record := consumer.poll(1):
            print(record.error() or record.value().decode(), flush=True)


{"aiokafka": lambda: asyncio.run(with_aiokafka()), "kafka-python": with_kafka_python, "librdkafka": with_librdkafka}[group]()
