"""A mirror copies the offsets of a Kafka group that has missed no deletion."""

from nodes import Cluster, read, until
from test_upkeep import COMPACT, erase, numbered, stored, write


def test_group_that_has_read_every_record_is_promoted_after_the_reset_that_the_hint_suggests(node, tmp_path, request):
    """The group begins after the removal. It commits the offset after the last record, which is before the tombstone."""
    (tmp_path / "target").mkdir()
    target = Cluster(tmp_path / "target", 1, [])
    request.addfinalizer(target.stop)
    target.start(1)
    source = f"t --source-kafka {node.bootstrap}"
    node.create("t", 1, COMPACT | {"delete.retention.ms": "1000"})
    write(node, numbered("a", 3))
    write(node, [("a0", None)])
    target.prkdb(f"mirror run {source} --exit-at-end")
    erase(node)
    until("the mirror has removed the tombstone", lambda: target.prkdb("clean t") and len(stored(target)) == 2)
    member = node.member("t", {"enable.auto.commit": True})
    read(member, 2)
    assert member.poll(1) is None
    node.consumers.pop().close()
    node.prkdb("consumer lag g --fail-above 0")
    node.prkdb("reset-offset g --topic t --to-offset 4 --yes")
    target.prkdb(f"mirror promote {source} --yes")
