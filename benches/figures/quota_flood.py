#!/usr/bin/env python3
"""Measures what a write rate does to a user who floods a node, and to another user. Needs kcat.

usage: quota_flood.py PRKDB-BINARY [MIB-PER-SECOND [SECONDS]]     default: 2 30

The user ads writes as fast as it can by gRPC, HTTP and Kafka at once. Its rate is the growth of its collections, and not what the
quota has counted. The user shop puts a key over HTTP every 10 ms: before, during and after the flood. The exit code is 1 if the
rate misses the quota by more than 10 %, a record is lost or doubled, or the p99 of shop is over twice that of the quiet node.
"""

import contextlib
import http.client
import json
import os
import statistics
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import TIME_LIMIT_SECONDS, Cluster, free_addresses, kill

PROTOCOLS = ("grpc", "http", "kafka")
LINE = os.urandom(500).hex().encode() + b"\n"
LINES_AT_ONCE = 64
HTTP_CONNECTIONS = 4
PUT_EVERY_SECONDS = 0.01
# The flood first empties the bucket, which holds one second.
WARM_UP_SECONDS = 3


def put(connection: http.client.HTTPConnection, token: str, path: str, value: bytes) -> None:
    """Puts a key over HTTP."""
    connection.request("PUT", f"/v1/collections/{path}", value, {"Authorization": f"Bearer {token}"})
    answer = connection.getresponse()
    body = answer.read()
    if answer.status >= 300:
        raise SystemExit(f"FAILED: put {path}: {answer.status} {body!r}")


def latencies_ms(address: str, token: str, seconds: float) -> list[float]:
    """Returns the times of small puts."""
    times, end = [], time.monotonic() + seconds
    with contextlib.closing(http.client.HTTPConnection(address, timeout=TIME_LIMIT_SECONDS)) as connection:
        while (began := time.monotonic()) < end:
            put(connection, token, "shop/keys/k", b"v")
            times.append((time.monotonic() - began) * 1000)
            time.sleep(PUT_EVERY_SECONDS)
    return times


def flood_http(address: str, token: str, stop: threading.Event) -> int:
    """Puts large values until it is stopped, and returns their number."""
    count = 0
    with contextlib.closing(http.client.HTTPConnection(address, timeout=TIME_LIMIT_SECONDS)) as connection:
        while not stop.is_set():
            put(connection, token, f"ads.http/keys/{threading.get_ident()}-{count}", LINE * LINES_AT_ONCE)
            count += 1
    return count


def flood_pipe(command: list[str], env: dict[str, str], stop: threading.Event) -> int:
    """Feeds lines to a producer until it is stopped, and returns their number."""
    count, process = 0, subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True)
    assert process.stdin is not None
    try:
        while not stop.is_set():
            process.stdin.write(LINE.decode() * LINES_AT_ONCE)
            count += LINES_AT_ONCE
        process.stdin.close()
        if process.wait(5 * TIME_LIMIT_SECONDS):
            raise SystemExit(f"FAILED: {command[0]} ended with exit code {process.returncode}")
    finally:
        kill(process)
    return count


def stored_bytes(cluster: Cluster) -> tuple[float, list[float]]:
    """Returns the time, and the bytes that were appended by each protocol."""
    node, page = cluster.nodes[0], cluster.run("metrics -o prometheus")
    series = [f'prkdb_collection_append_bytes_total{{collection="ads.{protocol}"}}' for protocol in PROTOCOLS]
    return time.monotonic(), [node.metric(name, page) for name in series]


def records(cluster: Cluster, protocol: str) -> int:
    """Returns the number of records that a protocol has stored."""
    return int(json.loads(cluster.run(f"collection describe ads.{protocol} -o json"))["partitions"][0]["log_end"])


def producers(cluster: Cluster, kafka: str, token: str) -> dict[str, list[str]]:
    """Returns the commands that flood by gRPC and by Kafka."""
    settings = ["security.protocol=SASL_PLAINTEXT", "sasl.mechanisms=PLAIN", "sasl.username=ads", f"sasl.password={token}"]
    settings += ["enable.idempotence=true", "queue.buffering.max.kbytes=4096"]
    return {
        "grpc": [cluster.binary, "-q", "produce", "ads.grpc", "--compression", "none"],
        "kafka": ["kcat", "-P", "-q", "-b", kafka, "-t", "ads.kafka", *(word for it in settings for word in ("-X", it))],
    }


def p99(times: list[float]) -> float:
    """Returns the 99th percentile."""
    return statistics.quantiles(times, n=100)[-1]


def main(binary: str, quota_mib: float = 2, seconds: float = 30) -> None:
    """Runs the flood, and prints the figures."""
    (kafka,) = free_addresses(1)
    with Cluster(binary, 1, "--kafka", kafka, has_key=True) as cluster:
        ads, shop = (cluster.run(f"user create {name} --role owner:{name}*").strip() for name in ("ads", "shop"))
        for collection in "shop", "ads.http", "ads.grpc --no-index", "ads.kafka --no-index":
            cluster.run(f"collection create {collection} --partitions 1")
        cluster.run(f"quota set --user ads --write-rate {quota_mib}MiB")
        address, stop = cluster.nodes[0].http, threading.Event()
        quiet = latencies_ms(address, shop, seconds / 2)
        with ThreadPoolExecutor(2 + HTTP_CONNECTIONS) as pool:
            env = cluster.env | {"PRKDB_TOKEN": ads}
            floods = {name: [pool.submit(flood_pipe, it, env, stop)] for name, it in producers(cluster, kafka, ads).items()}
            floods["http"] = [pool.submit(flood_http, address, ads, stop) for _ in range(HTTP_CONNECTIONS)]
            try:
                time.sleep(WARM_UP_SECONDS)
                began, before = stored_bytes(cluster)
                flooded = latencies_ms(address, shop, seconds)
                ended, after = stored_bytes(cluster)
                print(cluster.run("client list -o table"), cluster.run("quota list -o table"), sep="\n")
            finally:
                stop.set()
            sent = [sum(flood.result() for flood in floods[protocol]) for protocol in PROTOCOLS]
        quiet += latencies_ms(address, shop, seconds / 2)
        found = [records(cluster, protocol) for protocol in PROTOCOLS]
    rates = [(end - start) / (ended - began) / 2**20 for start, end in zip(before, after, strict=True)]
    print("| protocol | MiB/s | records sent | records stored |\n|---|---|---|---|")
    for row in zip([*PROTOCOLS, "all"], [*rates, sum(rates)], [*sent, sum(sent)], [*found, sum(found)], strict=True):
        print("| {} | {:.2f} | {:,} | {:,} |".format(*row))
    share, ratio = sum(rates) / quota_mib, p99(flooded) / p99(quiet)
    print(f"\nads got {share:.1%} of its quota of {quota_mib} MiB/s")
    print(f"shop, median: {statistics.median(flooded):.1f} ms in the flood, {statistics.median(quiet):.1f} ms on the quiet node")
    print(f"shop, p99: {p99(flooded):.1f} ms in the flood, {p99(quiet):.1f} ms on the quiet node: {ratio:.2f} times")
    sys.exit(abs(share - 1) > 0.1 or sent != found or ratio > 2)


if __name__ == "__main__":
    if not 2 <= len(sys.argv) <= 4:
        raise SystemExit(__doc__)
    main(sys.argv[1], *map(float, sys.argv[2:]))
