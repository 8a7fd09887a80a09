"""A reader that has missed a removed tombstone is told so whatever happens later, and no other reader is refused."""

from lib.nodes import expect

from .groups import Group
from .mirrors import mirror, source_option
from .readers import let_retention_pass
from .table import BRIEF_TOMBSTONES, RANGES, Consumer, Table, Watcher, replay, rows, same

GROUP = situation = Group("deletions", has_second_cluster=True)
REPLICATED = replicated = Group("replicated_deletions", "--shards 2", nodes=3)

REFUSED = 7
MISSED = "removed a deletion"


class Stale:
    """A group and a watch that have read the key `b`, and whose tombstone compaction has removed since."""

    def __init__(self, table: Table, options: str = "--partitions 1") -> None:
        table.create(f"{BRIEF_TOMBSTONES} {options}")
        self.consumer, self.watcher = Consumer(table), Watcher(table)
        table.sync("a", "b")
        table.remove_tombstones()

    def are_told(self) -> None:
        """Checks that neither reader can continue."""
        self.consumer.is_told(MISSED)
        self.watcher.is_told("too old")


class Late:
    """A group that begins after the removal of a tombstone, and stops before the offset of that tombstone."""

    def __init__(self, table: Table) -> None:
        table.create(f"{BRIEF_TOMBSTONES} --partitions 1")
        table.sync("a", "b")
        table.remove_tombstones()
        let_retention_pass(table, "before")
        self.table = table
        self.keys = replay({}, rows(table.run("consume {} --group {} -n 2 --commit-on-write -o ndjson")))
        let_retention_pass(table, "after")

    def finish(self, table: Table | None = None, group: str = "{}") -> None:
        """Reads the remaining records, and checks the copy of the keys."""
        table = table or self.table
        output = table.run(f"consume {table.name} --group {group} --exit-at-end --commit-on-write -o ndjson")
        same(replay(dict(self.keys), rows(output)), table.keys)


@situation
def readers_are_told_after_the_tombstone_retention_is_raised(table: Table) -> None:
    """A crash does not change that."""
    stale = Stale(table)
    table.alter("--tombstone-retention 30d")
    stale.are_told()
    table.crash()
    stale.are_told()


@situation
def readers_are_told_after_compaction_is_disabled(table: Table) -> None:
    """A crash and later writes do not change that."""
    stale = Stale(table)
    table.alter("--cleanup keep")
    stale.are_told()
    table.put("c")
    table.crash()
    stale.are_told()


@situation
def readers_are_told_after_a_retention_replaces_compaction(table: Table) -> None:
    """The retention removes nothing."""
    stale = Stale(table)
    table.alter("--cleanup expire --retention 30d")
    stale.are_told()


@situation
def readers_are_told_after_compaction_is_disabled_and_enabled(table: Table) -> None:
    """The new settings have a lag and a long retention, and the segments are cleaned again."""
    stale = Stale(table, "--partitions 3")
    table.alter("--cleanup keep")
    table.alter("--cleanup compact --compaction-lag 1h --tombstone-retention 7d")
    table.sync("c", "m")
    table.sweep()
    stale.are_told()


@situation
def readers_are_told_after_a_rename(table: Table) -> None:
    """Compaction is disabled under the new name."""
    stale = Stale(table)
    table.run("collection rename {} {}-renamed --yes")
    table.name += "-renamed"
    table.alter("--cleanup keep")
    stale.are_told()


@situation
def readers_are_told_after_a_split(table: Table) -> None:
    """The deleted key would belong to the child."""
    stale = Stale(table, RANGES)
    table.alter("--tombstone-retention 30d")
    table.split(0, "b")
    table.sweep()
    stale.are_told()


@situation
def readers_are_told_after_a_removal_in_another_collection(table: Table) -> None:
    """The shard then writes its list of removals again."""
    stale = Stale(table)
    table.alter("--cleanup keep")
    let_retention_pass(table)
    stale.are_told()


@situation
def readers_are_told_of_a_missed_expiry(table: Table) -> None:
    """The node wrote the tombstone."""
    table.create(f"{BRIEF_TOMBSTONES} --partitions 1")
    consumer, watcher = Consumer(table), Watcher(table)
    table.run("expire -c {} b")
    del table.keys["b"]
    table.remove_tombstones()
    table.alter("--tombstone-retention 30d")
    consumer.is_told(MISSED)
    watcher.is_told("too old")


@situation
def group_is_told_in_each_command_after_compaction_is_disabled(table: Table) -> None:
    """A refused attempt must not renew the commit."""
    stale = Stale(table)
    table.alter("--cleanup keep")
    for _ in range(2):
        stale.consumer.is_told(MISSED)
    table.run("consumer lag {} --fail-above 1000", 10)
    expect(MISSED in table.attempt("consumer describe {}").stderr, "consumer describe does not warn")
    expect(table.attempt("consume {} --group {} --no-commit --exit-at-end").returncode, "--no-commit is not told")


@situation
def group_continues_with_skip_trimmed_after_compaction_is_disabled(table: Table) -> None:
    """It needs the option only once."""
    stale = Stale(table)
    table.alter("--cleanup keep")
    stale.consumer.take(table.run(f"{stale.consumer.command()} --skip-trimmed"))
    del stale.consumer.keys["b"]
    table.put("c")
    stale.consumer.follow()


@situation
def group_is_still_told_after_a_reset_to_its_current_offsets(table: Table) -> None:
    """`--to-current` keeps the offsets, but it renewed the time of the commit, which hid the missed deletion."""
    stale = Stale(table)
    table.attempt("reset-offset {} --all-topics --to-current --yes")
    stale.consumer.is_told(MISSED)


@situation
def group_is_still_told_after_it_is_moved_back(table: Table) -> None:
    """`--shift-by` is relative to the stale offset, so the group keeps its copy of the keys."""
    stale = Stale(table)
    done = table.attempt("reset-offset {} --all-topics --shift-by -1 --yes")
    if MISSED not in done.stderr:
        stale.consumer.is_told(MISSED)


@situation
def readers_that_have_read_the_tombstone_continue_after_a_change_of_settings(table: Table) -> None:
    """The tombstone was the last record, so their offset is exactly the end of the removal."""
    table.create(f"{BRIEF_TOMBSTONES} --partitions 3")
    readers = Consumer(table), Watcher(table)
    table.sync(removed="bny")
    for reader in readers:
        reader.follow()
    table.remove_tombstones()
    table.alter("--tombstone-retention 30d")
    table.sync("a")
    table.sync("a", "c")
    table.erase()
    for reader in readers:
        reader.follow()


@situation
def watch_that_began_after_the_removal_continues_across_a_gap(table: Table) -> None:
    """It stops during its initial keys. The later gap has only overwritten values."""
    Stale(table, "--partitions 3")
    table.alter("--tombstone-retention 30d")
    events = rows(table.run("watch -c {} --initial -n 2 -o ndjson"))
    table.sync("acx")
    table.sync("acx")
    table.erase()
    events += rows(table.run(f"watch -c {table.name} --from {events[-1]['token']} --exit-at-end -o ndjson"))
    same(replay({}, events), table.keys)


@situation
def group_that_began_after_the_removal_continues(table: Table) -> None:
    """Its commit is older than the tombstone retention, and the node has crashed."""
    late = Late(table)
    table.crash()
    table.run("consumer lag {} --fail-above 1000")
    late.finish()


@situation
def group_that_began_after_the_removal_is_told_of_the_next(table: Table) -> None:
    """It has read the key of the second tombstone."""
    late = Late(table)
    table.sync(removed=list(late.keys))
    table.remove_tombstones()
    table.alter("--cleanup keep")
    expect(MISSED in table.run("consume {} --group {} --exit-at-end --commit-on-write", 1), "another error")


@situation
def group_that_began_after_the_removal_is_copied(table: Table) -> None:
    """Both `--to-group` and a mirror accept its offset."""
    late = Late(table)
    table.run("reset-offset {}-copy --all-topics --to-group {} --allow-new --yes")
    late.finish(group="{}-copy")
    late.finish(mirror(table))


@situation
def stale_offset_is_not_copied_to_another_group(table: Table) -> None:
    """The refusal does not create the group, and its hint works."""
    Stale(table)
    table.alter("--cleanup keep")
    for options in "--all-topics --dry-run", "--all-topics --yes", "--topic {}:0 --yes":
        expect(MISSED in table.run(f"reset-offset {{}}-copy --to-group {{}} --allow-new {options}", REFUSED), "another error")
    table.run("consumer describe {}-copy", 3)
    table.run("reset-offset {}-copy --topic {} --to-earliest --allow-new --yes")
    same(replay({}, rows(table.run("consume {} --group {}-copy --exit-at-end --commit-on-write -o ndjson"))), table.keys)


@situation
def other_partitions_of_a_stale_group_are_copied(table: Table) -> None:
    """Only the partition of the deleted key is refused."""
    Stale(table, "--partitions 3")
    line = "reset-offset {}-copy --to-group {} --allow-new --yes --topic {}"
    same(sorted(table.attempt(f"{line}:{number}").returncode for number in range(3)), [0, 0, REFUSED])


@situation
def stale_group_takes_the_offsets_of_a_current_group(table: Table) -> None:
    """The check applies to the source of the copy."""
    stale = Stale(table)
    current = table.run("consume {} --group {}-current --exit-at-end --commit-on-write -o ndjson")
    stale.consumer.keys = replay({}, rows(current))
    table.run("reset-offset {} --all-topics --to-group {}-current --yes")
    table.put("c")
    stale.consumer.follow()


@situation
def mirror_does_not_copy_a_stale_offset(table: Table) -> None:
    """It copies the records and the other groups, and the reset in its hint ends the refusal."""
    Stale(table)
    table.alter("--tombstone-retention 30d")
    table.run("consume {} --group {}-current --exit-at-end --commit-on-write")
    target = table.at(table.second)
    done = target.attempt(f"mirror run {table.name} {source_option(table)} --exit-at-end")
    expect(MISSED in done.stderr, f"exit code {done.returncode}: {done.stderr}")
    target.check()
    target.run("consumer describe {}", 3)
    target.run("consumer lag {}-current --fail-above 0")
    table.run("reset-offset {} --topic {} --to-earliest --yes")
    Consumer(mirror(table))


@situation
def mirror_is_not_promoted_without_the_offset_of_a_stale_group(table: Table) -> None:
    """The group would start at the oldest record there, and keep the deleted key."""
    Stale(table)
    done = mirror(table).attempt(f"mirror promote {table.name} {source_option(table)} --yes")
    expect(done.returncode and MISSED in done.stderr, f"exit code {done.returncode}: {done.stderr}")


@situation
def mirror_of_another_collection_copies_a_stale_group(table: Table) -> None:
    """The group has not missed anything in the mirrored collection."""
    Stale(table)
    other = Table(table.cluster, f"{table.name}-other", table.second)
    other.create()
    other.run(f"consume {other.name} --group {table.name} --exit-at-end --commit-on-write")
    same(mirror(other).run(f"consume {other.name} --group {table.name} --exit-at-end --commit-on-write -o ndjson"), "")


@situation
def group_is_told_by_a_mirror_that_has_removed_the_tombstone_too(table: Table) -> None:
    """The mirror also had the offset before the removal, and its later runs must not renew that commit."""
    table.create(f"{BRIEF_TOMBSTONES} --partitions 1")
    consumer = Consumer(table)
    mirror(table)
    table.sync(removed="b")
    table.put("a")
    mirror(table).remove_tombstones()
    table.remove_tombstones()
    consumer.table = mirror(table)
    consumer.is_told(MISSED)


@situation
def group_is_told_by_a_mirror_that_has_removed_the_tombstone_before_its_source(table: Table) -> None:
    """Each cluster cleans at its own time, so the source can still have the tombstone when the offset is copied."""
    table.create(f"{BRIEF_TOMBSTONES} --partitions 1")
    consumer = Consumer(table)
    table.sync(removed="b")
    table.put("a")
    target = table.at(table.second)
    target.run(f"mirror run {table.name} {source_option(table)} --exit-at-end --skip-groups {table.name}")
    target.remove_tombstones()
    done = target.attempt(f"mirror run {table.name} {source_option(table)} --exit-at-end")
    if MISSED not in done.stderr:
        consumer.table = target
        consumer.is_told(MISSED)


@replicated
def readers_are_told_by_each_leader(table: Table) -> None:
    """Each node has removed the tombstone from its own replica. Any node refuses to copy the offset."""
    stale = Stale(table)
    let_retention_pass(table)
    table.sweep()
    table.alter("--cleanup keep")
    for node in table.cluster.nodes:
        expect(MISSED in table.run(f"-s {node.server} reset-offset c --all-topics --to-group {{}} --allow-new -y", REFUSED), node)
    for node in table.cluster.nodes:
        node.stop()
        stale.are_told()
        node.start().ready()
