"""Puts, an idempotent producer and a group, while the cluster switches to its standby and back."""

import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from nodes import PRKDB, Node, free_addresses, until
from test_failover import Worker

ROUNDS = 10


def longest_pause(times):
    return max(later - earlier for earlier, later in itertools.pairwise(times))


def test_clients_of_the_old_voter_continue_through_each_switch(start, request):
    cluster = start(1, "--shards=2")
    grpc, kafka = free_addresses(2)
    options = ["--node-id=101", "--standby", f"--kafka={kafka}"]
    cluster.nodes[101] = Node(PRKDB, cluster.home, *options, name="standby", listen=grpc, http="none").start().ready()
    cluster.prkdb(f"replication add {grpc} --wait")
    cluster.prkdb("collection create puts --partitions 1")
    worker = Worker(cluster, "librdkafka", "classic", 2)
    request.addfinalizer(worker.process.kill)
    until("the worker has its members and commits", worker.has_settled)
    settled_at = len(worker.lines["read"])
    stop, put_times, ack_times = threading.Event(), [], []

    def put():
        while not stop.is_set():
            cluster.prkdb(f"put -c puts k{len(put_times)} v")
            put_times.append(time.monotonic())

    def time_acks():
        count = 0
        while not stop.wait(0.01):
            if len(worker.lines["acked"]) > count:
                count = len(worker.lines["acked"])
                ack_times.append(time.monotonic())

    with ThreadPoolExecutor() as pool:
        writer, timer = pool.submit(put), pool.submit(time_acks)
        try:
            for new, old in [(101, 1), (1, 101)] * ROUNDS:
                cluster.prkdb("replication wait --lag 50")
                cluster.prkdb(f"member promote {new} --demote {old}")
                assert {row["node"]: row["role"] for row in cluster.rows("member list")} == {new: "leader", old: "standby"}
                worker.wait_for_progress()
                goal = len(put_times)
                until("the puts continue", lambda goal=goal: writer.done() or len(put_times) > goal)
        finally:
            stop.set()
        writer.result()
        timer.result()
    stored = [(row["offset"], row["key"]) for row in cluster.rows("consume puts --exit-at-end")]
    assert stored == [(number, f"k{number}") for number in range(len(put_times))]
    worker.check(settled_at, f"{2 * ROUNDS} switches")
    print(f"{len(put_times)} puts with a longest pause of {longest_pause(put_times):.2f} s")
    print(f"the longest pause of the Kafka producer: {longest_pause(ack_times):.2f} s")
