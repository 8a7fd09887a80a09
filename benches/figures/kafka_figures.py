#!/usr/bin/env python3
"""Measures librdkafka against running servers in turn, and prints the medians as a Markdown table.

usage: kafka_figures.py RK ROUNDS RECORDS NAME,ADDRESS,PID...

RK is a build of kafka/rk.c. Each round uses a new topic, which the servers create automatically. Start Kafka with
`KAFKA_SERVER_PROPS=log.flush.interval.messages=1 kafka/kafka.sh start`, so that both sync every batch.
"""

import statistics
import subprocess
import sys
import uuid
from collections import defaultdict

RECORD_BYTES = 100
SETTINGS = {
    "produce": ["acks=all", "enable.idempotence=true", "linger.ms=5"],
    "consume": ["fetch.queue.backoff.ms=1"],
}


def measure(client: str, mode: str, server: str, topic: str, records: int) -> dict[str, float]:
    """Runs the client once."""
    _, address, pid = server.split(",")
    command = [client, mode, address, topic, str(records), str(RECORD_BYTES), str(records // 10), pid, *SETTINGS[mode]]
    printed = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
    result = dict(word.split("=") for word in printed.split()[1:])
    if int(result.get("failed", 0)) or int(result["records"]) < records:
        sys.exit(f"records are missing: {printed}")
    gigabytes = records * RECORD_BYTES / 1e9
    return {
        "MB/s": float(result.get("mb_s") or result["mb_s_excl"]),
        "server CPU, s per GB": float(result["broker_cpu_s"]) / gigabytes,
        "client CPU, s per GB": float(result["client_cpu_s"]) / gigabytes,
    }


def cell(rounds: list[float]) -> str:
    """Formats the median and the range, without the first round, which warms the servers up."""
    counted = rounds[1:]
    digits = 0 if min(counted) > 50 else 2
    return f"{statistics.median(counted):.{digits}f} ({min(counted):.{digits}f}-{max(counted):.{digits}f})"


def main() -> None:
    """Measures all rounds."""
    if len(sys.argv) < 5:
        sys.exit(__doc__)
    client, rounds, records, *servers = sys.argv[1:]
    figures: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for server in servers * (int(rounds) + 1):
        topic = uuid.uuid4().hex
        for mode in SETTINGS:
            for name, value in measure(client, mode, server, topic, int(records)).items():
                figures[f"{mode}, {name}"][server].append(value)
    print("| |", " | ".join(server.split(",")[0] for server in servers), "|")
    print("|---" * (len(servers) + 1) + "|")
    for name, row in figures.items():
        print(f"| {name} |", " | ".join(map(cell, row.values())), "|")


if __name__ == "__main__":
    main()
