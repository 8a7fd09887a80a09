"""Consumers of each client, as processes that print the values of a topic."""

import subprocess
import threading
from pathlib import Path

CLIENTS = Path(__file__).parent / "clients"
NAMES = [
    *["kafka-go", "kafka-go-committed", "franz-go", "sarama", "sarama-2.1"],
    *["librdkafka", "kafka-python", "aiokafka", "kafkajs", "java"],
]


def command(name, bootstrap, topic):
    """Returns the command of a client that starts at the oldest record, in a group with its name."""
    if name == "java":
        return ["kafka-console-consumer", "--bootstrap-server", bootstrap, "--topic", topic, "--group", name, "--from-beginning"]
    if name == "kafkajs":
        return ["node", CLIENTS / "reader.js", bootstrap, topic, name, "earliest"]
    program = ["python", CLIENTS / "reader.py"] if name in ("librdkafka", "kafka-python", "aiokafka") else ["go-reader"]
    return [*program, bootstrap, topic, name]


def follow(request, words):
    """Starts a reader until the test ends. Returns the list that receives its lines."""
    process, values = subprocess.Popen(words, stdout=subprocess.PIPE, text=True), []
    request.addfinalizer(process.kill)

    def listen():
        for line in process.stdout:
            values.append(line.rstrip("\n"))

    threading.Thread(target=listen, daemon=True).start()
    return values
