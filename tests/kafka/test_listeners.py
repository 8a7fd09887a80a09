"""Listeners for several networks, and clients that are silent at first."""

import socket

import pytest
from nodes import PATIENCE, PRKDB, Cluster, free_addresses, run, until
from test_wire import request


def test_clients_get_the_addresses_of_the_listener_that_they_reached(tmp_path, request):
    cluster = Cluster(tmp_path, 3, ())
    request.addfinalizer(cluster.stop)
    second = dict(zip(cluster.kafka, free_addresses(3), strict=True))
    for node, address in second.items():
        # These options come before the first listener of `start`, so this one is the first.
        cluster.options = (f"--kafka={address}", f"--kafka-advertise=outside-{node}.invalid:{node}")
        cluster.launch(node)

    def brokers(address):
        listed = run("kcat", "-b", address, "-L", code=None)
        return sorted(line.split()[3] for line in listed.splitlines() if line.startswith("  broker "))

    until("the inner addresses", lambda: brokers(cluster.kafka[2]) == sorted(cluster.kafka.values()))
    with socket.create_connection(tuple(second[2].split(":")), PATIENCE) as outside:
        answer = metadata(outside)
    assert all(f"outside-{node}.invalid".encode() in answer for node in second)
    assert b"127.0.0.1" not in answer


def metadata(connection):
    connection.sendall(request(3, 1, 1, bytes(4)))
    stream = connection.makefile("rb")
    return stream.read(int.from_bytes(stream.read(4)))


@pytest.mark.parametrize("address", ["0.0.0.0:9092", "[::]:9092", "host:0", "one:1,two:2"])
def test_an_address_that_no_client_can_use_is_not_advertised(tmp_path, address):
    options = ["--check", "--kafka=127.0.0.1:0", f"--kafka-advertise={address}"]
    assert "kafka-advertise" in run(PRKDB, "serve", *options, code=2, cwd=tmp_path)


def test_a_silent_client_stays_while_there_is_room(start, tmp_path, request):
    roomy = start(1)
    (tmp_path / "tight").mkdir()
    tight = Cluster(tmp_path / "tight", 1, ("--max-connections=1",))
    request.addfinalizer(tight.stop)
    tight.start(1)
    stays, goes = (socket.create_connection(tuple(node.bootstrap.split(":")), PATIENCE) for node in (roomy, tight))
    with stays, goes:
        assert goes.recv(1) == b""
        assert metadata(stays)
