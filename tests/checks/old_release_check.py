#!/usr/bin/env python3
"""Checks that nodes and clients refuse a running release that is too old, and that its data still opens.

usage: old_release_check.py OLD-BINARY PREVIOUS-BINARY NEW-BINARY     the old release is the one before the previous release
"""

import argparse
import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import TIME_LIMIT_SECONDS, Cluster, Node, expect, free_addresses, wait_until

UNSUPPORTED = 14
STEP = "upgrade every node"
REFUSED = (
    "get kept",
    "put kept changed",
    "delete kept",
    "scan",
    "ttl kept",
    "watch --count 1",
    "consume default --exit-at-end",
    "collection list",
    "status",
    "member list",
    "lock name -- true",
    "export",
    "get kept --consistency stale",
)
ACCEPTED = ("health --ready", "backup create taken.backup", "backup rotate rotated --keep 1", "backup verify taken.backup")


def expect_refusal(cluster: Cluster, line: str, words: str = STEP) -> None:
    """Runs a command that must fail with the upgrade step."""
    done = cluster.attempt(line)
    expect(done.returncode == UNSUPPORTED and words in done.stderr, f"{line}: exit code {done.returncode}\n{done.stderr}")


def expect_exit(node: Node) -> None:
    """Waits for a node that must refuse its cluster."""
    expect(node.process.wait(TIME_LIMIT_SECONDS) == UNSUPPORTED and STEP in node.log_end(), node.log_end())


def restart(node: Node, binary: str) -> Node:
    """Kills a node, and starts it with another binary."""
    node.kill()
    node.binary = binary
    return node.start()


def single_node(old: str, previous: str, new: str) -> None:
    """Takes the backup of a node that the client refuses, skips a release, and goes back to that one."""
    with Cluster(old) as cluster:
        cluster.run("put kept yes")
        cluster.binary = new
        for line in REFUSED:
            expect_refusal(cluster, line)
        for line in ACCEPTED:
            cluster.run(line)
        cluster.run("backup restore taken.backup --data-dir restored")
        with Node(new, cluster.home, name="restored") as restored:
            expect(cluster.run(f"get kept --server {restored.server}").strip() == "yes", "the backup has the key")
            mirror = f"mirror run default --server {restored.server} --source-server {cluster.addresses[0]}"
            expect_refusal(cluster, mirror, "upgrade the nodes of the source")
        for binary in (new, previous):
            restart(cluster.nodes[0], binary).ready()
            expect(cluster.run("get kept").strip() == "yes", f"{binary} has the key")
    print(f"a single node: {len(REFUSED) + 1} commands are refused, its backup restores, and it skips a release")


def mixed_cluster(old: str, previous: str, new: str) -> None:
    """Starts new nodes beside old ones, and then the whole stopped cluster with the new release."""
    with Cluster(old, 3, "--election-timeout=2s..3s") as cluster:
        cluster.run("put kept yes")
        last = cluster.nodes[2]
        expect_exit(restart(last, new))
        restart(last, previous).ready()
        joining = Node(new, cluster.home, "--join", last.server, name="joining", listen=free_addresses(1)[0])
        cluster.callback(joining.start().kill)
        expect_exit(joining)
        expect(joining.server not in cluster.run("member list"), "a refused node is no member")
        cluster.binary = new
        expect_refusal(cluster, f"status --server {last.server}")

        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes[:2]:
            restart(node, new)
        ready = f"health --ready --server {cluster.addresses[0]}"
        wait_until("a node waits for the third one", lambda: "does not respond" in cluster.attempt(ready).stderr)
        restart(last, new)
        for node in cluster.nodes:
            node.ready()
        cluster.run("put added yes")
        expect(cluster.run("get kept").strip() == "yes", "the cluster has the key")
    print("a cluster: new nodes and status refuse old members, and it skips a release after a stop of all nodes")


def main() -> None:
    """Runs both checks."""
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("old", "previous", "new"):
        parser.add_argument(name, type=os.path.realpath)
    args = parser.parse_args()
    single_node(args.old, args.previous, args.new)
    mixed_cluster(args.old, args.previous, args.new)


if __name__ == "__main__":
    main()
