"""A mirror has the keys of its source or stops, whichever side `clean` has rewritten."""

from lib.nodes import expect, kill, wait_until

from .groups import Group
from .table import BRIEF_TOMBSTONES, COMPACT, LAG, Consumer, Table, Watcher, same

GROUP = situation = Group("mirrors", has_second_cluster=True)


def source_option(table: Table) -> str:
    """Returns the option that names the source."""
    return f"--source-server {','.join(table.cluster.addresses)}"


def mirror(table: Table) -> Table:
    """Copies up to the end, checks the mirror, and returns it."""
    target = table.at(table.second)
    target.run(f"mirror run {table.name} {source_option(table)} --exit-at-end")
    target.check()
    return target


@situation
def mirror_continues_after_the_source_has_erased_its_last_record(table: Table) -> None:
    """The mirror keeps the old values until its own cluster is cleaned."""
    table.create(COMPACT)
    mirror(table)
    table.sync("abcmno", "xyz")
    table.erase()
    target = mirror(table)
    expect(target.leftovers(), "the mirror has no old values")
    target.erase()


@situation
def first_copy_of_a_cleaned_source_has_its_offsets(table: Table) -> None:
    """It gets no erased value."""
    table.create(COMPACT)
    table.night()
    table.erase()
    target = mirror(table)
    same(target.leftovers(), set())
    places = [sorted((it["partition"], it["offset"]) for it in side.log()) for side in (table, target)]
    same(*places)


@situation
def mirror_continues_after_clean_and_crash_of_the_target(table: Table) -> None:
    """The source still has the records that the mirror has removed."""
    table.create(COMPACT)
    table.night()
    target = mirror(table)
    target.erase()
    target.crash()
    table.sync("b", "a")
    mirror(table).erase()


@situation
def mirror_continues_when_only_the_target_has_removed_its_last_tombstone(table: Table) -> None:
    """The comparison must step back to an earlier record."""
    table.create(f"{BRIEF_TOMBSTONES} --partitions 1")
    table.sync(removed="xyz")
    mirror(table).remove_tombstones()
    table.sync("x")
    mirror(table)


@situation
def mirror_continues_when_only_the_source_has_removed_its_last_tombstone(table: Table) -> None:
    """The mirror had copied the tombstone."""
    table.create(f"{BRIEF_TOMBSTONES} --partitions 1")
    table.sync(removed="xyz")
    mirror(table)
    table.remove_tombstones()
    table.sync("x")
    mirror(table)


@situation
def mirror_stops_when_the_source_has_removed_an_unread_tombstone(table: Table) -> None:
    """It cannot be promoted either."""
    table.create(BRIEF_TOMBSTONES)
    target = mirror(table)
    table.sync(removed="b")
    table.remove_tombstones()
    target.run(f"mirror run {table.name} {source_option(table)} --exit-at-end", 7)
    target.run(f"mirror promote {table.name} {source_option(table)} --yes", 7)


@situation
def running_mirror_follows_loads_reverts_and_cleans_on_both_sides(table: Table) -> None:
    """The removal of the lag reaches the mirror too."""
    table.create(LAG)
    target = mirror(table)
    process = target.spawn(f"mirror run {table.name} {source_option(table)}")
    load = table.night()
    table.sweep()
    target.sweep()
    table.revert(load)
    table.alter("--compaction-lag 0")
    table.sync("q", "c")
    table.erase()
    target = table.at(table.second)
    wait_until("the mirror has the keys", lambda: target.scan() == table.keys)
    target.await_lag()
    target.erase()
    same(process.poll(), None)
    kill(process)


@situation
def hint_of_clean_for_a_mirror_without_compaction_works(table: Table) -> None:
    """Compaction is enabled at the source."""
    table.create()
    table.night()
    expect("at its source" in mirror(table).run("clean {}", 7), "there is no hint")
    table.alter(COMPACT)
    mirror(table).erase()


@situation
def mirror_continues_after_compaction_was_enabled_for_one_clean(table: Table) -> None:
    """The mirror runs once while compaction is enabled."""
    table.create()
    mirror(table)
    table.sync("abcmno", "xyz")
    table.alter(COMPACT)
    table.erase()
    mirror(table).erase()
    table.alter("--cleanup keep")
    table.sync("x")
    mirror(table)


@situation
def truncation_inside_a_batch_is_erased_on_both_sides(table: Table) -> None:
    """The mirror then compares a batch that both sides have cut."""
    table.run("collection create {} --partitions 1")
    table.prepare("abcdef")
    table.run("batch-put -c {} night.jsonl")
    mirror(table)
    table.run("collection truncate {} --before 3 --yes")
    table.keys = dict(list(table.keys.items())[3:])
    table.erase("--removable")
    mirror(table).erase("--removable")
    table.sync("a")
    mirror(table)


@situation
def readers_of_a_mirror_get_the_deletions_of_a_load(table: Table) -> None:
    """The mirror itself refuses loads."""
    table.create(COMPACT)
    target = mirror(table)
    readers = Consumer(target), Watcher(target)
    target.run(target.at(target.cluster).prepare("a"), 7)
    table.night()
    table.erase()
    mirror(table).erase()
    target.keys = table.keys
    for reader in readers:
        reader.follow()


@situation
def promoted_mirror_continues_the_loads_and_the_group(table: Table) -> None:
    """The writers of the source are unknown there, and a `clean` of the source does not count as growth."""
    table.create(LAG)
    consumer = Consumer(table)
    old = table.night()
    table.sweep()
    consumer.table = target = mirror(table)
    promote = f"mirror promote {table.name} {source_option(table)} --yes"
    target.run(promote)
    same(target.sync().writer, None)
    target.refuses_revert(old, 3)
    load = target.sync("bc", "a")
    target.sweep()
    target.revert(load)
    consumer.follow()
    table.alter("--compaction-lag 0")
    table.erase()
    target.run(promote)


@situation
def mirror_of_a_lost_source_is_loaded_and_erased(table: Table) -> None:
    """The new records follow a gap."""
    table.create(COMPACT)
    table.night()
    target = mirror(table)
    target.run("mirror promote {} --source-lost --yes")
    target.sync("bc", "a")
    target.erase()
