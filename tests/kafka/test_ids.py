"""Transactional ids: who may use one, how long it lasts, and its epoch after a timeout."""

import struct

import pytest
from confluent_kafka import KafkaError
from nodes import PATIENCE, PRKDB, run, until
from test_transactions import error_of, producer, write
from test_wire import exchange, request

FENCED, UNKNOWN = 90, 49


def text(value):
    return struct.pack(">h", len(value)) + value.encode()


def start_request(name, timeout_ms=600_000):
    return request(22, 1, 0, text(name) + struct.pack(">i", timeout_ms))


def started(node, name, timeout_ms=600_000):
    """Starts a producer, and returns its number and epoch."""
    (answer,) = exchange(node, start_request(name, timeout_ms))
    code, *known = struct.unpack(">8xhqh", answer)
    assert code == 0
    return known


def renewed(node, name, known):
    """Asks for the next epoch as a producer that has one. Returns the error code, the number and the epoch."""
    body = bytes([0, len(name) + 1]) + name.encode() + struct.pack(">iqhx", 1000, *known)
    (answer,) = exchange(node, request(22, 4, 0, body))
    return struct.unpack(">9xhqhx", answer)


def begin(node, name, known):
    """Adds t/0 to a transaction, and returns the error code."""
    body = text(name) + struct.pack(">qhi", *known, 1) + text("t") + struct.pack(">ii", 1, 0)
    return int.from_bytes(exchange(node, request(24, 2, 0, body))[0][-2:])


def end(node, name, known, is_commit):
    return int.from_bytes(exchange(node, request(26, 2, 0, text(name) + struct.pack(">qh?", *known, is_commit)))[0][-2:])


def test_a_producer_goes_on_after_a_timeout_but_not_after_a_successor_or_an_abort(node):
    node.create("t")
    slow = started(node, "slow", 1)
    assert begin(node, "slow", slow) == 0
    until("the transaction times out", lambda: not node.rows("transaction list"))
    assert begin(node, "slow", slow) == end(node, "slow", slow, True) == FENCED
    assert end(node, "slow", slow, False) == 0, "franz-go aborts before it asks for the next epoch"
    assert renewed(node, "slow", slow) == renewed(node, "slow", slow) == (0, slow[0], slow[1] + 1)
    successor = started(node, "slow")
    assert renewed(node, "slow", slow)[0] == end(node, "slow", slow, False) == FENCED
    assert begin(node, "slow", successor) == 0
    node.prkdb("transaction abort slow")
    assert renewed(node, "slow", successor)[0] == end(node, "slow", successor, False) == FENCED


def test_beyond_their_memory_only_the_longest_idle_ids_are_removed(start):
    def is_known(name):
        (answer,) = exchange(node, request(65, 0, 0, bytes([0, 2, len(name) + 1]) + name.encode() + b"\0"))
        return answer[10:12] == bytes(2)

    node = start(1, "--transactional-id-memory=1MiB")
    node.create("t")
    idle, busy = started(node, "idle"), started(node, "busy")
    assert begin(node, "busy", busy) == 0
    # An id takes about twice its length, so these need a little more than the limit.
    names = [f"{number:03}-".ljust(1000, "x") for number in range(520)]
    exchange(node, b"".join(map(start_request, names[:300])))
    started(node, "recent")
    assert is_known("idle")
    exchange(node, b"".join(map(start_request, names[300:])))
    until("the longest idle id is removed", lambda: not is_known("idle"))
    assert (begin(node, "idle", idle), begin(node, "busy", busy), is_known("recent")) == (UNKNOWN, 0, True)


@pytest.fixture
def secured(start, tmp_path):
    run(PRKDB, "auth", "init", cwd=tmp_path)
    node = start(1, "--cluster-key=cluster.key")
    node.environment["PRKDB_CLUSTER_KEY"] = "cluster.key"
    (tmp_path / "ca.pem").write_text(node.prkdb("auth ca"))
    node.config |= {"security.protocol": "SASL_SSL", "ssl.ca.location": str(tmp_path / "ca.pem"), "sasl.mechanism": "PLAIN"}
    node.prkdb("collection create t --no-index")
    return node


def test_roles_and_the_owner_decide_who_may_use_an_id(secured):
    def login(name, roles):
        return {"sasl.username": name, "sasl.password": secured.prkdb(f"user create {name} --role {roles}").strip()}

    def opens(user):
        writer = producer(secured, "billing-1", user)
        write(writer, "value")
        return writer

    def is_refused(user, name="billing-1"):
        return error_of(lambda: producer(secured, name, user)) == KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED

    def owner():
        return secured.prkdb("transaction list --no-headers --columns owner").strip()

    ann, bob, root = login("ann", "writer:t"), login("bob", "writer:t"), login("root", "admin")
    guest, billing = login("guest", "reader:*"), login("billing", "writer:t --role writer:billing*")
    assert is_refused(guest)
    writer = opens(ann)
    assert is_refused(bob) and is_refused(guest) and owner() == "ann"
    writer.commit_transaction(PATIENCE)
    writer = opens(root)
    assert owner() == "ann", "an admin fences a producer, and leaves the id to its user"
    writer = opens(ann)
    assert "not known" in secured.prkdb("transaction release other", code=3)
    secured.prkdb("transaction release billing-1")
    assert is_refused(guest)
    writer.commit_transaction(PATIENCE)
    writer = opens(bob)
    assert is_refused(ann) and owner() == "bob"
    writer = opens(billing)
    assert is_refused(bob) and owner() == "billing"
    secured.prkdb("user drop billing --yes")
    assert is_refused(guest)
    opens(ann).commit_transaction(PATIENCE)
