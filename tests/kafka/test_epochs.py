"""What a group with group.protocol=consumer stores: the epochs of its members, and rows that do not grow with the group."""

from nodes import result, until
from test_groups import share

from lib.polled import Connection, Member, settle  # isort: skip

STALE_MEMBER_EPOCH = 113


def restart(node, members):
    node.kill(1)
    node.start(1)
    connection = Connection(node.bootstrap)
    for member in members:
        member.connection = connection
    settle(members)


def test_an_epoch_from_before_a_partition_came_back_does_not_commit(node):
    def rebalance(slow):
        other = Member(slow.connection, slow.group, "other", ["t"])
        settle([other, slow])
        assert list(other.owned.values()) == [[1]]
        other.leave()

    def reset(slow):
        node.prkdb(f"reset-offset {slow.group} --topic t --to-earliest --force-active --confirm {slow.group}")

    def delete(slow):
        slow.leave()
        result(node.admin.delete_consumer_groups([slow.group]))

    def classic(slow):
        slow.leave()
        member = node.member("t", {"group.id": slow.group})
        share([member], 2)
        member.close()
        node.prkdb(f"consumer wait {slow.group} --state empty")

    node.create("t", 2)
    ways, connection = [rebalance, Member.leave, reset, classic, delete], Connection(node.bootstrap)
    members = [Member(connection, way.__name__, "slow", ["t"]) for way in ways]
    settle(members)
    old_epochs = [member.epoch for member in members]
    for way, member in zip(ways, members, strict=True):
        assert member.commit(1, 0) == 0
        way(member)
    for _ in range(2):
        restart(node, members)
        for member, old in zip(members, old_epochs, strict=True):
            assert (member.commit(1, 0, old), member.commit(1, 0)) == (STALE_MEMBER_EPOCH, 0), member.group
    assert members[0].commit(0, 0, old_epochs[0]) == 0, "it has kept this partition"


def test_a_change_writes_only_its_members_and_a_restored_group_continues(node):
    def stored():
        return len(node.prkdb("consume __consumer_offsets --exit-at-end -o ndjson"))

    def join(count):
        before = stored() if members else 0
        members.extend([Member(connection, "g", f"member-{len(members) + number:030}", ["t"]) for number in range(count)])
        settle(members)
        return stored() - before

    node.create("t", 120)
    members, connection = [], Connection(node.bootstrap)
    join(30)
    # A new member takes one partition from each of three others, and later from each of two.
    beside_few = join(1)
    join(25)
    assert join(1) < beside_few
    assert join(0) == 0
    before = [(member.epoch, *member.owned.values()) for member in members]
    node.prkdb("backup create saved")
    node.kill(1)
    node.nodes[1].dir.rename(node.home / "before")
    node.prkdb(f"backup restore saved --data-dir {node.nodes[1].dir}")
    restart(node, members)
    assert [(member.epoch, *member.owned.values()) for member in members] == before
    for member in members:
        member.leave()
    node.prkdb("consumer delete g --yes")
    until("only the last epoch remains", lambda: len(node.rows("scan -c __consumer_offsets")) == 1)


def test_a_pattern_has_the_syntax_of_kafka(node):
    for topic in "shop.orders-eu", "shopxorders-eu":
        node.create(topic)
    member = Member(Connection(node.bootstrap), "g", "one", [], r"\Qshop.orders\E[\w-.]\p{L}+")
    settle([member])
    assert len(member.owned) == 1
