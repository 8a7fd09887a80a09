#!/usr/bin/env python3
"""Upgrades a cluster node by node while clients write, and says whether anything was lost.

Nodes of the old binary start on this machine. As docs/guide/service.md says, the check creates a backup, and then restarts one
node after the other with the new binary, each as soon as `prkdb status` ends with 0. Meanwhile clients of both binaries put,
delete and read keys of their own, and produce events. A consumer group with a member of each binary reads the events, a Kafka
worker copies them in transactions, and two gRPC clients increment a counter in transactions. upgrade-check.sh installs their
libraries.

Before the last node is upgraded, the check kills a leader that has the new binary. It also rolls that node back to the old
binary, makes it the leader, and upgrades it again. Every client must make progress after each step. A new mirror must
work at each step too.

It fails if a read differs from what was acknowledged, anything is lost or repeated, a node or a client exits, a shard has
other replicas than were asked for, or the cluster does not end healthy at the level of the new binary.
Finally, it damages the data, and fails unless its comparisons report each kind of damage.
"""

import argparse
import json
import os
import random
import re
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster, Node, expect, free_addresses, wait_until
from upgrade_clients import Client, Copier, Incrementer, Member, differences, judge_tickets, values, wait_for_commits

KEYS_OF_WRITER = 20
EVENTS_OF_CALL = 50
# Written once, by the old binary, before the shards are spread.
RESTING = {f"resting-{number}": f"value-{number}" for number in range(10_000)}
PARTITIONS = 8
BETWEEN_SECONDS = 3
NOT_FOUND = 3
REFUSED = 7
NEW_LEVEL = 11


class Writer(Client):
    """A client with keys of its own, which it compares with what was acknowledged."""

    def __init__(self, name: str, binary: str, servers: str) -> None:
        super().__init__(name)
        self.binary, self.servers = binary, servers
        self.chance = random.Random(name)
        self.counts: Counter[str] = Counter()
        self.longest_seconds = 0.0
        self.failed: list[str] = []
        self.wrong: list[str] = []
        # What a key may have: more than one value after a write whose outcome is unknown.
        self.may_have: dict[str, set[str | None]] = {}
        self.produced: list[str] = []
        self.maybe_produced: list[str] = []

    def call(self, *words: str, stdin: str = "") -> tuple[int, str]:
        """Runs a command; returns its exit code and what it printed."""
        command, began = [self.binary, "--server", self.servers, "--timeout", "10s", *words], time.monotonic()
        done = subprocess.run(command, input=stdin, text=True, capture_output=True)
        self.counts["calls"] += 1
        self.longest_seconds = max(self.longest_seconds, time.monotonic() - began)
        if done.returncode not in (0, NOT_FOUND):
            self.failed.append(f"{self.name}: {' '.join(words)}: exit code {done.returncode}: {done.stderr.strip()}")
        return done.returncode, done.stdout.removesuffix("\n")

    def write(self, key: str, value: str | None) -> None:
        """Puts or deletes a key."""
        words = ["delete", key] if value is None else ["put", key, value]
        code, _ = self.call(*words, "-c", "keys")
        if code == 0 or (value is None and code == NOT_FOUND):
            if code == NOT_FOUND and None not in self.may_have.get(key, {None}):
                self.wrong.append(f"delete {key}: not found, but it had {self.may_have[key]}")
            self.may_have[key] = {value}
            self.counts["writes"] += 1
        else:
            if code == NOT_FOUND:
                self.wrong.append(f"put {key}: the collection is not found")
            self.may_have[key] = self.may_have.get(key, {None}) | {value}

    def compare(self, key: str, value: str | None) -> None:
        """Compares the value of a key with those that it may have."""
        known = self.may_have.get(key, {None})
        if value not in known:
            self.wrong.append(f"key {key}: {value}, but it may have {known}")
        self.may_have[key] = {value}

    def read(self, key: str) -> None:
        """Gets a key, and compares it."""
        code, found = self.call("get", key, "-c", "keys")
        if code in (0, NOT_FOUND):
            self.compare(key, found if code == 0 else None)
            self.counts["reads"] += 1

    def produce(self, number: int) -> None:
        """Produces events. Their keys spread them over the partitions."""
        events = [f"{self.name}-{number}-{index}" for index in range(EVENTS_OF_CALL)]
        lines = "".join(f"{event},{event}\n" for event in events)
        code, _ = self.call("produce", "events", "-", "--format", "delimited", stdin=lines)
        if code == NOT_FOUND:
            self.wrong.append("produce: the collection is not found")
        (self.maybe_produced if code else self.produced).extend(events)
        self.acknowledged += code == 0

    def step(self, number: int) -> None:
        """Writes a key, reads a key, and produces events."""
        key = f"{self.name}-{self.chance.randrange(KEYS_OF_WRITER)}"
        self.write(key, None if self.chance.random() < 0.3 else f"v{number}")
        self.read(f"{self.name}-{self.chance.randrange(KEYS_OF_WRITER)}")
        self.produce(number)


class Load:
    """All clients. They run from its creation until `finish`."""

    def __init__(self, cluster: Cluster, binaries: list[str], writers: int, brokers: str) -> None:
        self.cluster = cluster
        self.writers = [Writer(f"w{number}", binaries[number % 2], ",".join(cluster.addresses)) for number in range(writers)]
        self.members = [Member(f"member{number}", cluster, binary) for number, binary in enumerate(binaries)]
        self.incrementers = [Incrementer(f"incrementer{number}", cluster.addresses) for number in range(2)]
        self.copier = Copier(brokers)
        self.threads = [*self.writers, *self.incrementers, self.copier]
        for thread in self.threads:
            thread.start()

    def continue_after(self, event: str) -> None:
        """Runs for some seconds, and then requires a new success from every client."""
        time.sleep(BETWEEN_SECONDS)
        clients: list[Client | Member] = [*self.threads, *self.members]
        before = {client: client.progress() for client in clients}

        def wait_for(client: Client | Member) -> None:
            try:
                wait_until(f"{client.name} continues after {event}", lambda: client.progress() > before[client])
            except SystemExit:
                if isinstance(client, Client):
                    print(client.state())
                raise

        for client in clients:
            wait_for(client)
        print(f"all clients continue after {event}")

    def finish(self) -> None:
        """Stops the writes, and stops the groups when they have read everything."""
        for client in *self.writers, *self.incrementers:
            client.stop()
        for group in "readers", "copiers":
            wait_for_commits(self.cluster, group)
        self.copier.stop()
        for member in self.members:
            member.stop()
        wait_until("all Kafka transactions have ended", lambda: not rows(self.cluster, "transaction list"))


def rows(cluster: Cluster, line: str) -> list[dict[str, Any]]:
    """Returns the rows that a command lists."""
    return [json.loads(row) for row in cluster.run(f"{line} -o ndjson").splitlines()]


def level(cluster: Cluster) -> int:
    """Returns the highest level that a leader has logged: no command shows it."""
    lines = [line for node in cluster.nodes for line in node.log.read_text().splitlines()]
    raised = [line for line in lines if "the level of the cluster is raised" in line]
    return max((int(re.findall(r'"level":(\d+)', line)[0]) for line in raised), default=0)


def wait_until_healthy(cluster: Cluster) -> None:
    """Waits until `prkdb status` ends with 0."""
    try:
        wait_until("prkdb status ends with 0", lambda: cluster.attempt("status").returncode == 0)
    except SystemExit as error:
        raise SystemExit(f"{error}\n{cluster.attempt('status -o json').stdout}") from None


def prepare(cluster: Cluster, replicas: int | None, shards: int) -> None:
    """Creates the collections and the resting keys, and spreads them over the shards."""
    cluster.run(f"collection create keys --partitions {PARTITIONS} {'--movable' if replicas else ''}")
    cluster.run(f"collection create events --partitions {PARTITIONS} --no-index")
    cluster.run(f"collection create copies --partitions {PARTITIONS} --no-index")
    cluster.run("collection create tickets --partitions 1")
    cluster.run("batch-put - -c keys --format delimited", "".join(f"{key},{value}\n" for key, value in RESTING.items()))
    if replicas:
        cluster.run(f"rebalance --replicas {replicas} --shards {shards} --wait 2m")
    wait_until_healthy(cluster)


def check_placement(cluster: Cluster, replicas: int, shards: int) -> dict[int, list[int]]:
    """Checks the replicas of each data shard, and that both collections are spread. Returns the nodes of each data shard."""
    listed = [row for row in rows(cluster, "shard list") if row["shard"]]
    placement = {row["shard"]: sorted(row["nodes"]) for row in listed}
    expect(len(placement) == shards, f"there are not {shards} data shards: {placement}")
    for row in listed:
        expect(row["replicas"] == len(set(row["nodes"])) == replicas, f"a shard has not {replicas} replicas: {row}")
    used = {node for nodes in placement.values() for node in nodes}
    expect(len(used) == min(len(cluster.nodes), replicas * shards), f"a node has no data shard: {placement}")
    for name in "keys", "events":
        spread = {row["shard"] for row in rows(cluster, f"collection describe {name}")}
        expect(len(spread) == min(shards, PARTITIONS), f"the collection {name} is only in the shards {spread}")
    return placement


def upgrade(cluster: Cluster, node: Node, binary: str) -> None:
    """Restarts a node with another binary, and waits as the guide says."""
    node.stop()
    start(cluster, node, binary)


def start(cluster: Cluster, node: Node, binary: str) -> None:
    """Starts a stopped node, and waits until the cluster is healthy."""
    cluster.binary = node.binary = binary
    node.start().ready()
    cluster.run(f"health --node {node.server} --wait 2m")
    wait_until_healthy(cluster)


def run_until_accepted(cluster: Cluster, line: str) -> None:
    """Retries a command that transfers leadership, because the node gives up after five seconds. Prints each refusal."""

    def is_accepted() -> bool:
        done = cluster.attempt(line)
        expect(done.returncode in (0, REFUSED), f"prkdb {line}: exit code {done.returncode}\n{done.stderr}")
        if done.returncode:
            print(f"retrying {line}: {done.stderr.strip()}")
        return done.returncode == 0

    wait_until(f"prkdb {line} succeeds", is_accepted)


def lead_from_first_node(cluster: Cluster) -> None:
    """Makes node 1 the leader of shard 0, and of the data shards unless --replicas has placed them."""
    run_until_accepted(cluster, "leader transfer --to 1")
    wait_until("node 1 leads", lambda: rows(cluster, "shard list")[0]["leader"] == 1)


def kill_leader(cluster: Cluster, load: Load) -> None:
    """Kills node 1 while it leads, and starts it again after the clients have continued without it."""
    node = cluster.nodes[0]
    lead_from_first_node(cluster)
    load.continue_after("the transfer of the leadership to the new binary")
    # An election on a busy machine may have changed the leader.
    lead_from_first_node(cluster)
    led = [row["shard"] for row in rows(cluster, "shard list") if row["leader"] == 1]
    expect(led, "node 1 has lost its leadership before it was killed")
    node.kill()
    load.continue_after(f"the leader of the shards {led} was killed")
    start(cluster, node, node.binary)


def roll_back(cluster: Cluster, load: Load, old: str, new: str) -> None:
    """Makes the old binary lead with a directory that the new binary has written, and upgrades that node again."""
    upgrade(cluster, cluster.nodes[0], old)
    lead_from_first_node(cluster)
    load.continue_after("the rollback of node1")
    upgrade(cluster, cluster.nodes[0], new)
    load.continue_after("the second upgrade of node1")


def add_standby(cluster: Cluster) -> None:
    """Adds a standby, which is upgraded last."""
    options = "--node-id", "101", "--standby"
    node = Node(cluster.binary, cluster.home, *options, name="standby", listen=free_addresses(1)[0], env=cluster.env)
    cluster.nodes.append(cluster.enter_context(node))
    run_until_accepted(cluster, f"replication add {node.server} --wait")


def lose(cluster: Cluster, node: Node, number: int) -> None:
    """Kills a node, and removes it while node 1, which has the new binary, leads."""
    run_until_accepted(cluster, "leader transfer --to 1")
    node.kill()
    cluster.nodes.remove(node)
    cluster.env["PRKDB_SERVER"] = ",".join(other.server for other in cluster.nodes)
    cluster.run(f"member remove {number} --yes --wait")
    wait_until_healthy(cluster)


def check_standby(cluster: Cluster) -> None:
    """Checks that the standby is a learner of every shard."""
    for shard in rows(cluster, "shard list"):
        roles = {row["node"]: row["role"] for row in rows(cluster, f"shard describe {shard['shard']}")}
        expect(roles.get(101) == "learner", f"shard {shard['shard']} has the roles {roles}")


def check_mirror(cluster: Cluster, new: str) -> None:
    """Checks that the cluster accepts a mirror."""
    name = f"mirrored-{len(rows(cluster, 'collection list'))}"
    with Cluster(new) as source:
        source.run(f"collection create {name}")
        source.run(f"put -c {name} key value")
        nodes = f"--server {cluster.env['PRKDB_SERVER']} --source-server {source.addresses[0]}"
        source.run(f"mirror run {name} --exit-at-end {nodes}")
        # A mirror without a copier would be reported as stalled.
        source.run(f"mirror promote {name} --yes {nodes}")
    cluster.run(f"get -c {name} key")


def judge(cluster: Cluster, load: Load) -> list[str]:
    """Compares everything that is stored with what was acknowledged."""
    writers = load.writers
    scan = "scan -c keys -o csv --no-headers --columns key,value"
    listed = cluster.run(scan)
    keys = dict(line.split(",") for line in listed.splitlines())
    for writer in writers:
        for key in list(writer.may_have):
            writer.compare(key, keys.pop(key, None))
    wrong = [line for writer in writers for line in writer.wrong]
    wrong += [
        f"key {key}: {keys.get(key)}, not {RESTING.get(key)}" for key in keys | RESTING if keys.get(key) != RESTING.get(key)
    ]
    for node in cluster.nodes:
        # A node answers from its own replicas, so this compares the followers too.
        if cluster.run(f"-s {node.server} {scan} --consistency follower") != listed:
            wrong.append(f"the node at {node.server} has other keys than the leaders")
    events = values(cluster, "events")
    produced = [event for writer in writers for event in writer.produced]
    wrong += differences("an event", events, produced, (event for writer in writers for event in writer.maybe_produced))
    wrong += differences("a delivery", (event for member in load.members for event in member.received()), events)
    wrong += differences("a copy", values(cluster, "copies"), events)
    return wrong + judge_tickets(cluster, load.incrementers)


def check_judge(cluster: Cluster, load: Load) -> None:
    """Loses and repeats data of every kind, and fails unless `judge` reports each fault."""
    cluster.run("reset-offset readers --topic events --shift-by=-1 --execute --yes")
    member = Member("repeating", cluster, cluster.binary)
    wait_for_commits(cluster, "readers")
    member.stop()
    load.members.append(member)
    # The groups have stopped, so they miss the second event.
    event = load.writers[0].produced[-1]
    cluster.run("produce events", f"{event}\nforeign\n")
    cluster.run("produce copies", f"{event}\n")
    cluster.run("collection truncate events --partition 0 --before 1 --drop-unread --yes")
    key = next(iter(load.writers[0].may_have))
    cluster.run(f"put -c keys {key} foreign")
    cluster.run("delete -c keys resting-0")
    cluster.run("delete -c tickets --prefix 1 --yes")
    cluster.run(f"put -c tickets 2 {cluster.run('get -c tickets 3 --raw')}")
    subjects = "an event", "a delivery", "a copy", "a ticket"
    faults = [f"{subject} is {fault}" for subject in subjects for fault in ("lost", "repeated")]
    faults += [f"key {key}:", "key resting-0:", "an event is unexpected", "a ticket's number is lost"]
    wrong = judge(cluster, load)
    for fault in faults:
        expect(any(line.startswith(fault) for line in wrong), f"an injected fault was not reported: {fault}")
    print(f"all {len(faults)} injected faults were reported")


def report(load: Load, wrong: list[str]) -> None:
    """Prints the figures of all clients, and fails if anything is wrong."""
    writers = load.writers
    counts = sum((writer.counts for writer in writers), Counter[str]())
    events, failed = sum(len(writer.produced) for writer in writers), [line for writer in writers for line in writer.failed]
    longest = max(writer.longest_seconds for writer in writers)
    print(f"acknowledged: {counts['writes']} puts and deletes, {events} events, and {len(RESTING)} keys before the upgrade")
    print(f"group: its members received {[len(member.received()) for member in load.members]} events")
    print(f"Kafka transactions: {load.copier.acknowledged} committed, {load.copier.aborted} aborted")
    print(f"PrkDB transactions: {sum(client.acknowledged for client in load.incrementers)} committed")
    print(f"compared: {counts['reads']} reads during the upgrade, and every key and event after it")
    print(f"calls: {counts['calls']}, of which {len(failed)} failed; the longest took {longest:.1f} s", *failed[:10], sep="\n")
    print(f"wrong: {len(wrong)}")
    expect(not wrong, "\n".join(["the data differ from the acknowledgements", *wrong[:20]]))
    for writer in writers:
        expect(writer.counts["writes"] and writer.counts["reads"] and writer.produced, f"{writer.name} got no answers")


def arguments() -> argparse.Namespace:
    """Reads and checks the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("old", type=os.path.realpath, help="binary of the earlier release")
    add("new", type=os.path.realpath, help="binary to upgrade to")
    add("--nodes", type=int, default=3, help="number of nodes [default: 3]")
    add("--replicas", type=int, help="replicas of each data shard [default: one data shard, on every node]")
    add("--shards", type=int, help="number of data shards, with --replicas [default: one for each node]")
    add("--writers", type=int, default=4, help="number of clients; every second one has the new binary [default: 4]")
    add("--standby", action="store_true", help="add a standby before the upgrade")
    add("--lose-node", action="store_true", help="kill and remove node 3 instead of upgrading it")
    args = parser.parse_args()
    if args.lose_node and (args.nodes < 4 or args.replicas):
        parser.error("--lose-node needs at least 4 nodes, and does not work with --replicas")
    if args.nodes < 3 or args.writers < 1:
        parser.error("--nodes must be at least 3, and --writers at least 1")
    if args.replicas is not None and not 3 <= args.replicas <= args.nodes:
        parser.error("--replicas must be from 3 to the number of nodes: with fewer, a restart stops a shard")
    if args.shards is not None and (args.shards < 1 or not args.replicas):
        parser.error("--shards must be at least 1, and needs --replicas")
    args.shards = args.shards or args.nodes
    return args


def main() -> None:
    """Runs the upgrade."""
    args = arguments()
    cluster = Cluster(args.old, args.nodes)
    brokers = free_addresses(args.nodes)
    for node, broker in zip(cluster.nodes, brokers, strict=True):
        node.options += ["--kafka", broker]
    with cluster:
        prepare(cluster, args.replicas, args.shards)
        placement = args.replicas and check_placement(cluster, args.replicas, args.shards)
        if args.standby:
            add_standby(cluster)
        old_level = level(cluster)
        load = Load(cluster, [args.old, args.new], args.writers, ",".join(brokers))
        load.continue_after("their start")
        cluster.run("backup create before-upgrade.backup")
        for number, node in enumerate(cluster.nodes.copy(), 1):
            # The voters have different versions here. The rollback comes at the last moment at which it is allowed.
            if number == 2:
                kill_leader(cluster, load)
            if node is cluster.nodes[-1]:
                roll_back(cluster, load, args.old, args.new)
            expect(level(cluster) == old_level, "the level rose while a node had the old binary")
            check_mirror(cluster, args.new)
            if args.lose_node and number == 3:
                lose(cluster, node, number)
                load.continue_after(f"the removal of {node.dir.name}")
            else:
                upgrade(cluster, node, args.new)
                load.continue_after(f"the upgrade of {node.dir.name}")
        wait_until(f"the cluster has level {NEW_LEVEL}", lambda: level(cluster) == NEW_LEVEL)
        load.continue_after(f"the rise to feature level {NEW_LEVEL}")
        check_mirror(cluster, args.new)
        load.finish()
        report(load, judge(cluster, load))
        wait_until_healthy(cluster)
        if args.standby:
            check_standby(cluster)
        if placement:
            expect(check_placement(cluster, args.replicas, args.shards) == placement, "the upgrade has moved replicas")
            print(f"nodes of each data shard, before and after: {placement}")
        check_judge(cluster, load)
        for node in cluster.nodes:
            node.stop()
    print(f"{len(cluster.nodes)} nodes are healthy; the level was {old_level}, and is {NEW_LEVEL}")


if __name__ == "__main__":
    main()
