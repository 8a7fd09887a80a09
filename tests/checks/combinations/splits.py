"""A split leaves values in the parent, and copies them to the child. `clean` must erase both."""

from .groups import Group
from .readers import let_retention_pass
from .table import BRIEF_TOMBSTONES, COMPACT, LAG, RANGES, Consumer, Follower, Table, Watcher, rows, same

GROUP = situation = Group("splits", "--shards 2")


def create_split(table: Table, options: str = COMPACT) -> None:
    """Creates a collection whose child has inherited the keys from `m` on."""
    table.create(f"{RANGES} {options}")
    table.split(0, "m")


def move(table: Table, partition: int) -> None:
    """Moves a partition to both shards in turn."""
    for shard in 1, 2:
        table.run(f"partition move {table.name}:{partition} --to-shard {shard} --wait")


@situation
def load_after_a_split_is_erased(table: Table) -> None:
    """The load updates and deletes inherited keys."""
    create_split(table)
    table.night()
    table.erase()
    same(table.sync().writer, None)


@situation
def load_before_a_split_is_erased(table: Table) -> None:
    """The child has no record of its own."""
    table.create(f"{RANGES} {COMPACT}")
    table.night()
    table.split(0, "m")
    table.erase()


@situation
def load_after_two_splits_is_erased(table: Table) -> None:
    """The last partition has inherited its keys twice."""
    create_split(table)
    table.split(1, "w")
    table.night()
    table.erase()


@situation
def load_between_two_splits_of_the_parent_is_erased(table: Table) -> None:
    """The parent has two children."""
    create_split(table)
    table.night()
    table.split(0, "b")
    table.sync("c")
    table.erase()


@situation
def second_load_is_erased_after_a_clean_and_a_crash(table: Table) -> None:
    """The parent must also remove the values that the first `clean` has kept."""
    create_split(table)
    table.night()
    table.erase()
    table.crash()
    table.sync("on", "z")
    table.erase()


@situation
def compaction_that_is_enabled_after_a_split_erases_inherited_values(table: Table) -> None:
    """This follows the guide for a collection that has kept every record."""
    create_split(table, "")
    table.night()
    table.run("clean {}", 7)
    table.alter(COMPACT)
    table.erase()


@situation
def moved_partitions_leave_no_old_values(table: Table) -> None:
    """The parent and the child have been in both shards."""
    create_split(table)
    table.night()
    move(table, 0)
    move(table, 1)
    table.erase()


@situation
def moves_after_clean_bring_no_value_back(table: Table) -> None:
    """The partitions are copied from rewritten segments."""
    create_split(table)
    table.night()
    table.erase()
    move(table, 0)
    move(table, 1)
    same(table.leftovers(), set())
    table.sync("o", "z")
    table.erase()


@situation
def truncated_parent_is_erased_in_the_child(table: Table) -> None:
    """The next load inserts the removed keys again."""
    create_split(table, "")
    table.sync("x")
    table.run("collection truncate {} --before latest --partition 0 --yes")
    table.keys = {"x": table.keys["x"]}
    table.erase("--removable")
    table.sync("amy")
    table.check()


@situation
def dropped_collection_is_erased_with_its_inherited_copies(table: Table) -> None:
    """Both shards have had its values."""
    create_split(table, "")
    table.night()
    table.run("collection drop {} --confirm {}")
    table.sweep()
    same(table.stored(), set())


@situation
def expired_inherited_value_is_erased(table: Table) -> None:
    """`expire` writes the value again, to the child."""
    create_split(table)
    table.run("expire -c {} x --in 1ms")
    del table.keys["x"]
    table.erase()


@situation
def revert_restores_inherited_values_after_clean(table: Table) -> None:
    """The lag keeps the values in the parent."""
    create_split(table, LAG)
    load = table.night()
    table.run("clean {}", 8)
    table.revert(load)


@situation
def load_before_a_split_is_reverted_after_clean(table: Table) -> None:
    """The revert writes to a partition that the load did not know."""
    table.create(RANGES)
    load = table.night()
    table.split(0, "m")
    table.sweep()
    table.revert(load)


@situation
def revert_is_refused_when_the_parent_has_lost_the_earlier_values(table: Table) -> None:
    """The child itself has no hole."""
    create_split(table)
    load = table.sync("z", "y")
    table.erase()
    table.refuses_revert(load)


@situation
def stopped_readers_continue_after_a_split_a_load_and_clean(table: Table) -> None:
    """Their positions are from before the split, and the end of the parent is removed."""
    table.create(f"{RANGES} {COMPACT}")
    readers = Consumer(table), Watcher(table)
    table.sync("z")
    table.split(0, "m")
    table.sync("xz", "ny")
    table.erase()
    for reader in *readers, Watcher(table):
        reader.follow()


@situation
def running_readers_follow_a_split_a_load_and_clean(table: Table) -> None:
    """They reach the child while the parent is rewritten."""
    table.create(f"{RANGES} {COMPACT}")
    with Follower(table, "consume {} --group {}") as consumer, Follower(table, "watch -c {} --initial") as watcher:
        consumer.arrives()
        watcher.arrives()
        table.split(0, "m")
        table.night()
        table.erase()
        consumer.arrives()
        watcher.arrives()


@situation
def no_inherited_value_outlives_its_tombstone(table: Table) -> None:
    """The keys stay deleted after a crash and another split."""
    create_split(table, BRIEF_TOMBSTONES)
    table.night()
    table.remove_tombstones()
    table.crash()
    table.split(1, "w")
    table.erase()


@situation
def watch_is_told_of_a_tombstone_that_a_child_has_removed(table: Table) -> None:
    """Its token is from before the split."""
    table.create(f"{RANGES} {BRIEF_TOMBSTONES}")
    watcher = Watcher(table)
    table.split(0, "m")
    table.sync(removed="y")
    table.remove_tombstones()
    watcher.is_told("too old")


@situation
def group_is_told_of_a_tombstone_in_a_child_that_was_empty(table: Table) -> None:
    """The group has run after the split, when the child had no record."""
    create_split(table, BRIEF_TOMBSTONES)
    consumer = Consumer(table)
    table.sync(removed="y")
    table.remove_tombstones()
    consumer.is_told("removed a deletion")


@situation
def key_is_erased_with_its_tombstone(table: Table) -> None:
    """Neither the parent, the child nor a checkpoint keeps the inherited key."""
    key = table.new_value()
    table.create(f"{RANGES} {BRIEF_TOMBSTONES}")
    table.sync([key])
    table.split(0, "m")
    table.sync(removed=[key])
    table.remove_tombstones()
    table.erase()


@situation
def truncation_inside_an_inherited_batch_is_erased(table: Table) -> None:
    """The child must cut its copy of the batch too."""
    table.run(f"collection create {table.name} {RANGES}")
    table.prepare("xyzuvw")
    table.run("batch-put -c {} night.jsonl")
    table.split(0, "m")
    table.run("collection truncate {} --before 3 --partition 0 --yes")
    table.keys = {key: table.keys[key] for key in "uvw"}
    table.erase("--removable")


@situation
def load_is_reverted_after_a_move_and_clean(table: Table) -> None:
    """The copy of a hashed partition has the writer, and the values within the lag."""
    table.create(f"{LAG} --movable")
    consumer = Consumer(table)
    load = table.night()
    move(table, 0)
    table.sweep()
    table.revert(load)
    consumer.follow()


@situation
def load_between_two_splits_is_erased(table: Table) -> None:
    """The second split gives away keys that the first child has replaced, and nobody writes to the second child."""
    create_split(table)
    table.night()
    table.split(1, "w")
    table.erase()


@situation
def deletion_between_two_splits_is_erased(table: Table) -> None:
    """A new consumer must not get the deleted value."""
    create_split(table)
    table.delete("y")
    table.split(1, "w")
    table.run("clean {}")
    same([it["value"] for it in table.log() if it["key"] == "y"], [None])
    table.erase()


@situation
def deletion_between_two_splits_is_erased_after_an_earlier_clean(table: Table) -> None:
    """The first child has settled once before."""
    create_split(table)
    table.sync("x")
    table.erase()
    table.sync(removed="y")
    table.split(1, "w")
    table.erase()


@situation
def range_that_was_emptied_between_two_splits_is_erased(table: Table) -> None:
    """The second child inherits no key, and is split once more."""
    create_split(table)
    table.sync(removed="xyz")
    table.split(1, "w")
    table.split(2, "y")
    table.erase()


@situation
def load_between_two_splits_is_reverted_within_the_lag(table: Table) -> None:
    """The second child must wait for the lag before its ancestors lose the replaced values."""
    create_split(table, LAG)
    load = table.night()
    table.split(1, "w")
    table.run("clean {}", 8)
    same(table.stored(), table.written)
    table.revert(load)


@situation
def group_is_told_of_a_tombstone_that_a_child_has_removed(table: Table) -> None:
    """Its commit is from before the split."""
    table.create(f"{RANGES} {BRIEF_TOMBSTONES}")
    consumer = Consumer(table)
    table.split(0, "m")
    table.sync(removed="y")
    table.remove_tombstones()
    consumer.is_told("removed a deletion")


@situation
def group_that_was_reset_to_the_start_of_a_child_is_in_range(table: Table) -> None:
    """It follows the hint, and starts later than one tombstone retention."""
    create_split(table, BRIEF_TOMBSTONES)
    table.sync("x")
    consumer = Consumer(table)
    table.sync(removed="y")
    table.remove_tombstones()
    consumer.is_told("removed a deletion")
    table.run("reset-offset {} --topic {} --to-earliest")
    let_retention_pass(table)
    Consumer(table)


@situation
def group_is_told_of_a_tombstone_after_two_splits(table: Table) -> None:
    """It has no commit in either child. With `--skip-trimmed`, it continues without the deletion."""
    table.create(f"{RANGES} {BRIEF_TOMBSTONES}")
    consumer = Consumer(table)
    table.split(0, "m")
    table.split(1, "w")
    table.sync("z", "y")
    table.remove_tombstones()
    consumer.is_told("removed a deletion")
    table.run("consumer lag {} --fail-above 1000", 10)
    same([it["key"] for it in rows(table.run(f"{consumer.command()} --skip-trimmed"))], ["z"])
    same(table.run(consumer.command()), "")
