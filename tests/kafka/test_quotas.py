"""Rates and spaces as Kafka clients and HTTP callers meet them, and the list of clients.

No test measures a rate: a user with one byte per second is in debt for a day after one large request.
"""

import contextlib
import json
import socket
import struct
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor, as_completed

import pytest
from aiokafka.record.default_records import DefaultRecordBatchBuilder
from nodes import PATIENCE, PRKDB, until

from lib.nodes import Cluster, free_addresses  # isort: skip

LARGE = b"x" * 100_000
DAY_MS = 86_400_000
POLICY_VIOLATION, INVALID_REQUEST, CLUSTER_AUTHORIZATION_FAILED = 44, 42, 31
NAME = "<b>\x1b[2J\n"


def text(value):
    return b"\xff\xff" if value is None else struct.pack(">h", len(value)) + value.encode()


def array(*items):
    return struct.pack(">i", len(items)) + b"".join(items)


class Connection:
    def __init__(self, stack, address, token):
        self.socket = stack.enter_context(socket.create_connection(tuple(address.split(":")), PATIENCE))
        self.answers = stack.enter_context(self.socket.makefile("rb"))
        self.call(17, 1, text("PLAIN"))
        login = f"\0user\0{token}".encode()
        assert self.call(36, 0, len(login).to_bytes(4) + login)[:2] == b"\0\0"

    def call(self, key, version, body):
        body = struct.pack(">hhi", key, version, 1) + text(NAME) + body
        self.socket.sendall(len(body).to_bytes(4) + body)
        return self.answers.read(int.from_bytes(self.answers.read(4)))[4:]

    def produce(self, value):
        """Returns the error code and the throttle time."""
        builder = DefaultRecordBatchBuilder(2, 0, False, -1, -1, -1, 1 << 20)
        builder.append(0, 1, b"k", value, [])
        batch = bytes(builder.build())
        topic = text("t") + array(struct.pack(">ii", 0, len(batch)) + batch)
        answer = self.call(0, 3, struct.pack(">hhi", -1, -1, 60_000) + array(topic))
        return int.from_bytes(answer[15:17]), int.from_bytes(answer[-4:])

    def fetch(self):
        """Returns the number of large values, and the throttle time."""
        topic = text("t") + array(struct.pack(">iqi", 0, 0, 1 << 20))
        answer = self.call(1, 4, struct.pack(">iiiib", -1, 0, 1, 1 << 20, 0) + array(topic))
        assert answer[19:21] == b"\0\0"
        return answer.count(LARGE), int.from_bytes(answer[:4])

    def alter(self, user, key, value, kind="user", validate_only=False):
        """Returns the error code. A value of None removes the quota."""
        entry = array(text(kind) + text(user)) + array(text(key) + struct.pack(">d?", value or 0, value is None))
        return int.from_bytes(self.call(49, 0, array(entry) + bytes([validate_only]))[8:10])


class Secured:
    """Nodes with the admin ann, and the user ads, who owns the collection t."""

    def __init__(self, stack, count):
        self.stack, self.cluster = stack, Cluster(PRKDB, count, has_key=True)
        self.kafka = free_addresses(count)
        for node, address in zip(self.cluster.nodes, self.kafka, strict=True):
            node.options.append(f"--kafka={address}")
        stack.enter_context(self.cluster)
        roles = {"ann": "admin", "ads": "owner:t"}
        self.tokens = {name: self.run(f"user create {name} --role {role}").strip() for name, role in roles.items()}
        self.run("collection create t --partitions 1 --partitioner kafka")

    def run(self, line):
        return self.cluster.run(f"{line} --timeout 100s")

    def rows(self, line):
        return [json.loads(row) for row in self.run(f"{line} -o ndjson").splitlines()]

    def metric(self, series):
        return self.cluster.nodes[0].metric(series, self.run("metrics -o prometheus"))

    def connect(self, user, node=0):
        return Connection(self.stack, self.kafka[node], self.tokens[user])

    def http(self, path, body=None, method=None, user="ads", headers=()):
        """Returns the status and the body of the response."""
        headers = {"Authorization": f"Bearer {self.tokens[user]}", "User-Agent": "importer", **dict(headers)}
        url = f"http://{self.cluster.nodes[0].http}/v1/{path}"
        request = urllib.request.Request(url, body, headers, method=method or ("PUT" if body else "GET"))
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=PATIENCE) as answer:
                return answer.status, answer.read()
        except urllib.error.HTTPError as error:
            return error.code, error.read()


@pytest.fixture
def secured():
    with contextlib.ExitStack() as stack:
        yield lambda count: Secured(stack, count)


def test_kafka_and_http_share_the_rates_of_a_user(secured):
    node = secured(1)
    ads, key = node.connect("ads"), "collections/t/keys/k"
    assert ads.produce(LARGE) == (0, 0)
    assert node.http(key, LARGE)[0] < 300
    assert node.http(key) == (200, LARGE)
    assert node.http(key, method="HEAD") == (200, b"")
    assert node.http(key, headers={"If-None-Match": "*"}) == (304, b"")
    assert ads.fetch() == (2, 0)
    for direction, count in ("write", 2), ("read", 3):
        charged = node.metric(f'prkdb_user_bytes_total{{user="ads",direction="{direction}"}}')
        assert charged // len(LARGE) == count

    listed = [(row["protocol"], row["name"]) for row in node.rows("client list") if row["user"] == "ads"]
    assert sorted(listed) == [("http", "importer"), ("kafka", NAME)]
    assert "<b>\\x1b[2J\\n" in node.run("client list -o table")

    node.run("quota set --user ads --write-rate 1 --read-rate 1")
    code, throttle_ms = ads.produce(LARGE)
    assert code == 0 and throttle_ms > DAY_MS
    status, body = node.http(key, b"v")
    assert status == 429 and b"user-rate" in body
    # The answer shrinks to its first batch.
    values, throttle_ms = ads.fetch()
    assert values == 1 and throttle_ms > DAY_MS
    assert node.http(key)[0] == 429
    assert node.http("collections/t")[0] == 200
    values, throttle_ms = ads.fetch()
    assert values == 0 and throttle_ms > DAY_MS
    assert node.metric('prkdb_user_throttled_seconds_total{user="ads",direction="read"}') >= 1

    node.run("quota set --user ads --write-rate none --read-rate none")
    node.run("quota set --collections t --space 200KB")
    assert ads.produce(b"v") == (POLICY_VIOLATION, 0)
    status, body = node.http(key, b"v")
    assert status == 507 and b"quota_exceeded" in body
    assert ads.produce(None) == (0, 0)
    assert until("the leader measures", lambda: node.metric('prkdb_space_used_bytes{collections="t"}')) > 300_000
    node.run("quota set --collections t --space 1MB")
    assert ads.produce(b"v") == (0, 0)


def test_a_small_write_passes_the_debt_of_a_bulk_load(secured):
    node = secured(1)
    node.run("quota set --user ads --write-rate 4KiB")
    assert node.http("collections/t/keys/k", LARGE * 10)[0] == 200
    code, throttle_ms = node.connect("ads").produce(b"v")
    assert code == 0 and throttle_ms > 1000
    assert node.http("collections/t/keys/k", LARGE * 10)[0] == 429


def test_throttled_http_requests_leave_room_for_other_users(secured):
    node, key = secured(1), "collections/t/keys/k"
    users = ["bob", "eve", "joe", "sue"]
    for user in users:
        node.tokens[user] = node.run(f"user create {user} --role owner:t").strip()
        node.run(f"quota set --user {user} --write-rate 10")
    with ThreadPoolExecutor(210) as pool:
        calls = [pool.submit(node.http, key, b"v", user=user) for user in users * 52]
        assert any(b"requests that wait for a rate" in call.result()[1] for call in as_completed(calls))
        assert node.http(key, b"v", user="ann")[0] == 200
        for user in users:
            node.run(f"quota set --user {user} --write-rate none")


def test_any_broker_sets_and_describes_rates(secured):
    nodes = secured(2)
    first, second = nodes.connect("ann", 0), nodes.connect("ann", 1)
    assert first.alter("ads", "producer_byte_rate", 123456) == 0
    assert second.alter(None, "consumer_byte_rate", 2e6) == 0
    assert second.alter("ads", "producer_byte_rate", 7, validate_only=True) == 0
    for wrong in [
        ("ads", "request_percentage", 5),
        ("ads", "producer_byte_rate", 5, "client-id"),
        ("ads", "producer_byte_rate", float("nan")),
        ("ads", "producer_byte_rate", -1),
        ("*", "producer_byte_rate", 5),
        ("nobody", "producer_byte_rate", 5),
    ]:
        assert [broker.alter(*wrong) for broker in (first, second)] == [INVALID_REQUEST] * 2, wrong
    for node in 0, 1:
        assert nodes.connect("ads", node).alter("ads", "producer_byte_rate", None) == CLUSTER_AUTHORIZATION_FAILED
    listed = [(row["user"], row["write_rate_bytes"], row["read_rate_bytes"]) for row in nodes.rows("quota list")]
    assert listed == [("*", None, 2_000_000), ("ads", 123456, None)]

    default = array(text("user") + text(None)) + array(text("consumer_byte_rate") + struct.pack(">d", 2e6))
    own = array(text("user") + text("ads")) + array(text("producer_byte_rate") + struct.pack(">d", 123456))
    for match, name, entries in (0, "ads", [own]), (0, "ann", []), (1, None, [default]), (2, None, [default, own]):
        answer = second.call(48, 0, array(text("user") + bytes([match]) + text(name)) + b"\0")
        assert answer[4:] == b"\0\0" + text(None) + array(*entries), (match, name)
    assert first.call(48, 0, array(text("ip") + b"\2" + text(None)) + b"\0")[4:6] == INVALID_REQUEST.to_bytes(2)
    assert first.alter("ads", "producer_byte_rate", None) == 0
    assert [row["user"] for row in nodes.rows("quota list")] == ["*"]


def test_an_open_cluster_lists_an_http_caller_once_and_no_node():
    with Cluster(PRKDB, 2) as cluster:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        for node in cluster.nodes:
            url = f"http://{node.http}/v1/collections/default/keys/k"
            opener.open(urllib.request.Request(url, b"v", method="PUT"), timeout=PATIENCE).close()
        rows = json.loads(cluster.run("client list -o json --timeout 100s"))["items"]
        others = [(row["node"], row["protocol"], row["in_total_bytes"]) for row in rows if row["in_total_bytes"]]
        assert others == [(1, "http", 256), (2, "http", 256)]
        assert all(row["name"].startswith(("prkdb-client/", "Python")) for row in rows), rows
