#!/usr/bin/env python3
"""Causes the situations of docs/guide/runbooks.md, runs the commands of their sections, and checks that each ends.

usage: runbooks_check.py PRKDB-BINARY [SITUATION...]

The situations `full` and `pair` need root, since they mount a small disk. full-disk.sh checks a single node with a full disk.
"""

import json
import random
import shlex
import shutil
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster, Node, free_addresses, wait_until

BINARY = str(Path(sys.argv[1]).resolve())
FLIGHTS = Path(__file__).resolve().parents[2] / "examples/data/flights.csv.zst"
SMALL = ("--segment-bytes", "16MiB")


def attempt(cluster: Cluster, line: str) -> subprocess.CompletedProcess[str]:
    """Runs a command that may fail."""
    return subprocess.run([BINARY, *shlex.split(line)], cwd=cluster.home, env=cluster.env, capture_output=True, text=True)


def reasons(cluster: Cluster) -> set[str]:
    """Returns the reasons of `status`."""
    document = json.loads(attempt(cluster, "status -o json").stdout or "{}")
    return {reason["code"] for reason in document.get("reasons", [{"code": "no answer"}])}


def begins(cluster: Cluster, *codes: str) -> None:
    """Waits until `status` has one of these reasons."""
    wait_until(f"the status has one of {codes}", lambda: bool(reasons(cluster) & set(codes)))


def ends(cluster: Cluster) -> None:
    """Waits until `status` has no reason, and writes a key."""
    wait_until("the status has no reason", lambda: not reasons(cluster))
    cluster.run("put after the-end")


def add_node(cluster: Cluster, number: int, *options: str) -> Node:
    """Starts a node with an empty directory, and tells the command line of it."""
    address = free_addresses(1)[0]
    node = Node(BINARY, cluster.home, "--node-id", str(number), *SMALL, *options, name=f"new{number}", listen=address)
    cluster.env["PRKDB_SERVER"] += f",{address}"
    return cluster.enter_context(node)


def recover(cluster: Cluster, lost: str) -> None:
    """Runs the two commands of the runbook."""
    plan = attempt(cluster, f"recover --lost {lost} --dry-run")
    assert plan.returncode == 0, plan.stderr
    cluster.run(f"recover --lost {lost} --confirm {plan.stderr.split()[-1]}")


def node() -> None:
    """A node is down, and then gone for good."""
    with Cluster(BINARY, 3, *SMALL) as cluster:
        third = cluster.nodes[2]
        third.kill()
        begins(cluster, "node_down")
        third.start()
        cluster.run(f"health --ready --node {third.server} --wait 2m")
        ends(cluster)
        third.kill()
        begins(cluster, "node_down")
        add_node(cluster, 4, "--join", cluster.addresses[0])
        cluster.run("member remove 3 --yes --wait")
        cluster.env["PRKDB_SERVER"] = cluster.addresses[0]
        ends(cluster)


def disk() -> None:
    """A disk is lost."""
    with Cluster(BINARY, 3, *SMALL) as cluster:
        cluster.run("put k kept")
        cluster.nodes[2].kill()
        begins(cluster, "node_down")
        third = add_node(cluster, 3, "--join", cluster.addresses[0])
        cluster.run(f"health --ready --node {third.server} --wait 2m")
        cluster.env["PRKDB_SERVER"] = third.server
        ends(cluster)
        assert cluster.run("get k --consistency stale").strip() == "kept"


def replaced() -> None:
    """A node that was started with --join and without an ID gets a new disk, and starts with its old command line."""
    with Cluster(BINARY, 1, *SMALL) as cluster:
        joined = []
        for number, address in enumerate(free_addresses(2), 2):
            one = Node(BINARY, cluster.home, *SMALL, "--join", cluster.addresses[0], name=f"new{number}", listen=address)
            joined.append(cluster.enter_context(one))
        cluster.run("put k kept")
        ends(cluster)
        members = cluster.run("member list -o csv --columns node,address")
        joined[1].kill()
        begins(cluster, "node_down")
        shutil.rmtree(joined[1].dir)
        joined[1].start()
        cluster.run(f"health --ready --node {joined[1].server} --wait 2m")
        ends(cluster)
        assert cluster.run("member list -o csv --columns node,address") == members
        joined[0].kill()
        cluster.run("put without second")
        assert cluster.run(f"-s {joined[1].server} get k --consistency stale").strip() == "kept"


def full() -> None:
    """The disk of a follower fills before the others, and the operator drops the largest collection."""
    cluster = Cluster(BINARY, 3, *SMALL, "--election-timeout", "2s..3s")
    small = cluster.nodes[2]
    small.dir.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=120m", "small", small.dir], check=True)
    cluster.callback(lambda: subprocess.run(["umount", "--lazy", small.dir]))
    with cluster:
        lines = "".join(random.Random(line).randbytes(5000).hex() + "\n" for line in range(1000))
        for _ in range(15):
            cluster.run("produce clicks --create=1 --compression none", lines)
        begins(cluster, "disk_full")
        assert attempt(cluster, "drain 2").returncode == 7
        cluster.run("collection drop clicks --confirm clicks")
        ends(cluster)
        cluster.nodes[1].kill()
        cluster.run("put without second")


def pair() -> None:
    """One of two voters is full, and the operator truncates less than would normally cause a checkpoint."""
    cluster = Cluster(BINARY, 2, *SMALL, "--election-timeout", "2s..3s")
    small = cluster.nodes[1]
    small.dir.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=130m", "small", small.dir], check=True)
    cluster.callback(lambda: subprocess.run(["umount", "--lazy", small.dir]))
    with cluster:
        (cluster.home / "lines").write_text("".join(random.Random(line).randbytes(5000).hex() + "\n" for line in range(200)))
        cluster.run("put k kept")
        records = 0
        while attempt(cluster, "produce clicks lines --create=1 --compression none --timeout 10s").returncode == 0:
            records += 200
        begins(cluster, "disk_full")
        assert cluster.run("get k").strip() == "kept"
        cluster.run(f"collection truncate clicks --before {records - 200} --drop-unread --yes")
        ends(cluster)


def rack() -> None:
    """One rack has a majority; after the rebalance it is lost, and comes back."""
    cluster = Cluster(BINARY, 5, *SMALL)
    for one, name in zip(cluster.nodes, "aaabc", strict=True):
        one.options += ["--rack", name]
    with cluster:
        begins(cluster, "rack_majority")
        add_node(cluster, 6, "--join", cluster.addresses[0], "--rack", "b")
        cluster.run("rebalance --replicas 3 --shards 2 --wait")
        ends(cluster)
        for one in cluster.nodes[:3]:
            one.kill()
        begins(cluster, "node_down")
        cluster.run("put without-rack a")
        for one in cluster.nodes[:3]:
            one.start()
        ends(cluster)


def majority() -> None:
    """Two of three disks are gone."""
    with Cluster(BINARY, 3, *SMALL) as cluster:
        cluster.run("put k kept")
        cluster.run(f"-s {cluster.addresses[0]} get k --consistency follower")
        for one in cluster.nodes[1:]:
            one.kill()
        begins(cluster, "no_quorum", "leaderless_shard")
        recover(cluster, "2,3")
        cluster.env["PRKDB_SERVER"] = cluster.addresses[0]
        ends(cluster)
        assert cluster.run("get k").strip() == "kept"


def site() -> None:
    """Three nodes and a standby have the flights, and the three are destroyed."""
    with Cluster(BINARY, 3, *SMALL) as cluster:
        voters, standby = cluster.env["PRKDB_SERVER"], add_node(cluster, 4, "--standby")
        cluster.env["PRKDB_SERVER"] = voters
        cluster.run(f"replication add {standby.server}")
        cluster.run("collection create flights")
        cluster.run(f"batch-put {FLIGHTS} -c flights --key-column year,month,day,carrier,flight,origin,sched_dep_time")
        flights = cluster.run("scan -c flights -o csv --columns key,value")
        cluster.run("consume flights --group billing --commit-on-write --count 100000")
        offsets = "consumer describe billing -o csv --columns partition,current"
        committed = cluster.run(offsets)
        cluster.run("replication wait")
        for one in cluster.nodes:
            one.kill()
            shutil.rmtree(one.dir)
        cluster.env["PRKDB_SERVER"] = standby.server
        begins(cluster, "no_quorum", "leaderless_shard")
        began = time.monotonic()
        recover(cluster, "1,2,3")
        cluster.run("put first write")
        print(f"the standby has taken a write {time.monotonic() - began:.1f} s after the dry run began")
        assert cluster.run(offsets) == committed
        cluster.env["PRKDB_SERVER"] = ",".join(add_node(cluster, number, "--join", standby.server).server for number in (5, 6))
        ends(cluster)
        standby.kill()
        assert cluster.run("scan -c flights -o csv --columns key,value") == flights and cluster.run(offsets) == committed
        print(f"two new nodes have all {cluster.run('scan -c flights --count').strip()} flights, and the group's offsets")


def lifetime() -> None:
    """Under load: a standby is added and takes over, the cluster grows to three and five nodes, gets a new disk, and shrinks."""
    acknowledged: list[str] = []
    may_write, is_over = threading.Lock(), threading.Event()

    def write() -> None:
        number = 0
        while not is_over.wait(0.02):
            number += 1
            with may_write:
                if attempt(cluster, f"put w{number} {number} -c load").returncode == 0:
                    acknowledged.append(f"w{number},{number}")

    def settle(voters: list[Node]) -> None:
        cluster.env["PRKDB_SERVER"] = ",".join(one.server for one in voters)
        for one in voters:
            cluster.run(f"health --ready --node {one.server} --wait 2m")
        ends(cluster)
        before = len(acknowledged)
        wait_until("more writes are acknowledged", lambda: len(acknowledged) > before + 10)
        for shard in range(3):
            roles = cluster.run(f"shard describe {shard} -o csv --no-headers --columns role").split()
            assert roles.count("leader") + roles.count("follower") == len(voters), (shard, roles)
        expected = set(acknowledged)
        for one in voters:
            stored = cluster.run(f"-s {one.server} scan -c load --consistency follower -o csv --columns key,value")
            assert expected <= set(stored.split()), f"{one.server} has lost writes"

    with Cluster(BINARY, 1, *SMALL, "--shards", "2") as cluster, ThreadPoolExecutor() as pool:
        cluster.run("collection create load --partitions 4")
        writer = pool.submit(write)
        try:
            standby = add_node(cluster, 101, "--standby")
            cluster.run(f"-s {cluster.addresses[0]} replication add {standby.server} --wait")
            settle(cluster.nodes)
            # Writes do not wait for a standby, so only a planned switch keeps all of them.
            with may_write:
                cluster.run("replication wait")
                cluster.nodes[0].kill()
                cluster.env["PRKDB_SERVER"] = standby.server
            recover(cluster, "1")
            voters = [standby]
            for numbers in (), (2, 3), (4, 5):
                voters += [add_node(cluster, number, "--join", standby.server) for number in numbers]
                settle(voters)
            voters[2].kill()
            shutil.rmtree(voters[2].dir)
            voters[2].start()
            settle(voters)
            for number in 101, 5:
                cluster.run(f"member remove {number} --yes --wait")
            settle(voters[1:4])
        finally:
            is_over.set()
        writer.result()
        settled = set(cluster.run("scan -c load -o csv --columns key,value").split())
        assert set(acknowledged) <= settled
        print(f"all {len(acknowledged)} acknowledged writes are stored")


def move() -> None:
    """A replica is to move to a node that dies, and a partition falls behind its writers."""
    with Cluster(BINARY, 4, *SMALL, "--move-rate", "1KiB") as cluster:
        cluster.run("rebalance --replicas 3 --shards 2 --wait")
        cluster.run("collection create events --no-index --partitions 1")
        lines = ("x" * 200 + "\n") * 200
        cluster.run("produce events --batch-size 5", lines)
        shard = json.loads(cluster.run("collection describe events -o ndjson"))["shard"]
        cluster.run(f"partition move events:0 --to-shard {3 - shard}")
        wait_until("it falls behind", lambda: "partition_stuck" in (cluster.run("produce events", lines), *reasons(cluster)))
        cluster.run(f"partition move events:0 --to-shard {shard}")
        ends(cluster)
        nodes = json.loads(cluster.run("shard list -o ndjson").splitlines()[shard])["nodes"]
        (target,) = {1, 2, 3, 4} - set(nodes)
        cluster.run(f"shard move {shard} --from {nodes[0]} --to {target}")
        cluster.nodes[target - 1].kill()
        begins(cluster, "move_stuck")
        cluster.run(f"shard move {shard} --from {nodes[0]} --to {nodes[0]}")
        wait_until("the move is cancelled", lambda: "move_stuck" not in reasons(cluster))


def lag() -> None:
    """A group has no members, and then records that nobody needs."""
    with Cluster(BINARY, 1, *SMALL) as cluster:

        def behind() -> int:
            return sum(json.loads(row)["lag"] for row in cluster.run("consumer describe billing -o ndjson").splitlines())

        cluster.run("collection create events --no-index --partitions 1")
        cluster.run("produce events", "first\n")
        read = "consume events --group billing --commit-on-write --exit-at-end"
        cluster.run(read)
        for remedy in read, "reset-offset billing --all-topics --to-latest --execute":
            cluster.run("produce events", "more\n" * 100)
            assert behind() == 100
            cluster.run(remedy)
            assert behind() == 0


SITUATIONS = {one.__name__: one for one in (node, disk, replaced, full, pair, rack, majority, site, lifetime, move, lag)}
for name in sys.argv[2:] or SITUATIONS:
    SITUATIONS[name]()
    print(f"{name}: ended", flush=True)
