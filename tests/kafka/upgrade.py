"""Topics and groups that an earlier release has stored. It needs that release: PRKDB_OLD=BINARY run.sh BINARY upgrade.py."""

import os

import nodes
from test_compaction import SMALL, churn, compact_until, stored, write
from test_groups import share

from lib.polled import Connection, Member, settle  # isort: skip

OLD, NEW = os.environ["PRKDB_OLD"], nodes.PRKDB


def restart(cluster, node, monkeypatch):
    cluster.kill(node)
    monkeypatch.setattr(nodes, "PRKDB", NEW)
    cluster.start(node)


def test_a_stored_topic_opens_whole_and_follows_the_new_rules(start, monkeypatch):
    monkeypatch.setattr(nodes, "PRKDB", OLD)
    node = start(1, *SMALL)
    node.create("t", 2, {"cleanup.policy": "compact"})
    node.create("lag", 1, {"cleanup.policy": "compact", "min.compaction.lag.ms": "86400000"})
    write(node, (0, "a", "1"), (0, "a", "2"), (1, "b", "1"))
    compact_until(node, [("a", "2")])
    restart(node, 1, monkeypatch)
    assert (stored(node), stored(node, 1), node.prkdb("get -c t a").strip()) == ([("a", "2")], [("b", "1")], "2")
    write(node, (0, "k", "1"), (0, "k", "2"), topic="lag")
    write(node, (1, "a", "other"), (1, "b", "2"), (1, "k" * 70_000, None))
    compact_until(node, [("a", "other"), ("b", "2"), ("k" * 70_000, None)], 1)
    churn(node)
    assert (stored(node), stored(node, topic="lag")) == ([("a", "2")], [("k", "1"), ("k", "2")])


def test_a_group_keeps_its_members_at_old_and_new_coordinators(start, monkeypatch):
    def settle_at(node):
        nodes.until("the leader", lambda: cluster.prkdb(f"leader transfer --to {node} -o json", code=None))
        connection = Connection(cluster.kafka[node])
        for member in members:
            member.connection = connection
        settle(members)
        return [(member.epoch, member.owned) for member in members]

    def join(name, node):
        members.append(Member(None, "g", name, ["t"]))
        shares = settle_at(node)
        assert [len(*owned.values()) for _, owned in shares] == [12 // len(members)] * len(members)
        return shares

    monkeypatch.setattr(nodes, "PRKDB", OLD)
    cluster, members = start(3), []
    cluster.create("t", 12)
    shares = join("a", 1)
    for node in (1, 2):
        restart(cluster, node, monkeypatch)
    assert settle_at(1) == shares
    shares = join("b", 1)
    assert settle_at(3) == shares
    shares = join("c", 3)
    restart(cluster, 3, monkeypatch)
    assert settle_at(2) == shares
    share([cluster.member("t", {"group.id": "other", "group.protocol": "consumer", "group.remote.assignor": "range"})], 12)
    shares = join("d", 2)
    assert settle_at(3) == shares
    assert members[0].commit(0, 0, epoch=members[0].epoch - 1) == 0
