"""A group or a watch arrives at the current keys after loads and `clean`, or is told that it cannot."""

from lib.nodes import expect

from .groups import Group
from .table import BRIEF_TOMBSTONES, COMPACT, LAG, Consumer, Follower, Table, Watcher, rows, same

GROUP = situation = Group("readers")


@situation
def readers_get_only_the_differences_of_a_load(table: Table) -> None:
    """An unchanged file and a `clean` add no event."""
    table.create(COMPACT)
    readers = Consumer(table), Watcher(table)
    table.night()
    for reader in readers:
        same(sorted(it["key"] for it in reader.follow()), sorted("amxdpwbny"))
    table.sync()
    table.erase()
    for reader in readers:
        same(reader.follow(), [])


@situation
def stopped_readers_get_deletions_whose_values_are_erased(table: Table) -> None:
    """The tombstones outlast several sweeps and a crash."""
    table.create(COMPACT)
    readers = Consumer(table), Watcher(table)
    table.night()
    table.erase()
    table.crash()
    table.erase()
    for reader in readers:
        reader.follow()


@situation
def stopped_readers_get_every_change_within_the_lag(table: Table) -> None:
    """They get the load and its revert."""
    table.create(LAG)
    readers = Consumer(table), Watcher(table)
    load = table.night()
    table.sweep()
    table.revert(load)
    table.sweep()
    for reader in readers:
        same(len(reader.follow()), 18)


@situation
def stopped_readers_get_no_value_of_an_erased_load(table: Table) -> None:
    """The load was reverted before `clean`."""
    table.create(COMPACT)
    readers = Consumer(table), Watcher(table)
    table.revert(table.night())
    table.erase()
    for reader in readers:
        expect({it["value"] for it in reader.follow()} <= {None, *table.keys.values()}, "an erased value was delivered")


@situation
def running_readers_follow_loads_across_clean(table: Table) -> None:
    """Their segments are replaced while they wait."""
    table.create(COMPACT)
    with Follower(table, "consume {} --group {}") as consumer, Follower(table, "watch -c {} --initial") as watcher:
        for changed, removed in ("ad", "b"), ("b", "ad"):
            table.sync(changed, removed)
            table.erase()
            consumer.arrives()
            watcher.arrives()


@situation
def no_reader_gets_an_erased_value_from_memory(table: Table) -> None:
    """A running watch has made the node decode the values, and an old token then requests them."""
    table.create(COMPACT)
    stopped = Watcher(table)
    with Follower(table, "watch -c {} --initial --prev-value") as running:
        running.arrives()
        table.night()
        running.arrives()
        table.sync("am", "dx")
        running.arrives()
        table.erase()
        printed = table.run(stopped.command()) + "".join(table.run(f"get -c {table.name} {key} --history") for key in "adx")
    expect(not any(it in printed for it in table.written - set(table.keys.values())), printed)


@situation
def group_is_told_of_a_removed_tombstone(table: Table) -> None:
    """A reset to the start then gives it the current keys."""
    table.create(BRIEF_TOMBSTONES)
    consumer = Consumer(table)
    table.night()
    table.remove_tombstones()
    table.crash()
    consumer.is_told("removed a deletion")
    table.run("consumer lag {} --fail-above 1000", 10)
    table.run("reset-offset {} --topic {} --to-earliest")
    Consumer(table)


@situation
def watch_is_told_of_a_removed_tombstone(table: Table) -> None:
    """The tombstone was the last record of its partition."""
    table.create(BRIEF_TOMBSTONES)
    watcher = Watcher(table)
    table.sync(removed="b")
    table.remove_tombstones()
    watcher.is_told("too old")
    Watcher(table)


@situation
def group_continues_when_it_has_read_the_removed_tombstones(table: Table) -> None:
    """Its commit is older than the tombstone retention."""
    table.create(BRIEF_TOMBSTONES)
    consumer = Consumer(table)
    table.night()
    consumer.follow()
    table.remove_tombstones()
    table.sync("b", "c")
    consumer.follow()


@situation
def new_group_has_no_lag_when_the_last_records_are_removed(table: Table) -> None:
    """The group must not count as behind or out of range, however old its commit becomes."""
    table.create(f"{BRIEF_TOMBSTONES} --partitions 1")
    table.sync(removed="xyz")
    table.remove_tombstones()
    consumer = Consumer(table)
    table.run("consumer lag {} --fail-above 0")
    let_retention_pass(table)
    consumer.follow()
    table.sync("x")
    consumer.follow()


@situation
def group_continues_inside_a_batch_that_clean_has_thinned(table: Table) -> None:
    """Its offset is that of a removed record."""
    table.create(f"{COMPACT} --partitions 1")
    first = rows(table.run("consume {} --group {} -n 3 --commit-on-write -o ndjson"))
    table.sync([it["key"] for it in table.log()[3:5]])
    table.erase()
    rest = rows(table.run("consume {} --group {} --exit-at-end --commit-on-write -o ndjson"))
    same(first + rest, table.log())


@situation
def truncation_to_a_group_is_erased_up_to_its_offset(table: Table) -> None:
    """`--keep-unread` puts the log start inside a batch."""
    table.run("collection create {} --no-index --partitions 1")
    values = [table.new_value() for _ in range(10)]
    table.cluster.run(f"produce {table.name}", "\n".join(values) + "\n")
    table.run("consume {} --group {} -n 4 --commit-on-write")
    table.run("collection truncate {} --before latest --keep-unread --yes")
    table.run("clean {}")
    same(table.stored(), set(values[4:]))
    same(table.run(r"consume {} --group {} --exit-at-end --commit-on-write -f '%v\n'").split(), values[4:])


@situation
def readers_continue_after_an_emptied_collection_is_erased(table: Table) -> None:
    """An empty file deletes every key."""
    table.create(COMPACT)
    readers = Consumer(table), Watcher(table)
    table.sync(removed=list(table.keys), options="--allow-empty")
    table.erase()
    table.sync("q")
    for reader in readers:
        reader.follow()


@situation
def readers_continue_after_a_rename_and_clean(table: Table) -> None:
    """The load was written under the old name."""
    table.create(COMPACT)
    readers = Consumer(table), Watcher(table)
    table.night()
    table.run("collection rename {} {}-renamed --yes")
    table.name += "-renamed"
    table.erase()
    for reader in readers:
        reader.follow()


def let_retention_pass(table: Table, suffix: str = "clock") -> None:
    """Waits until a tombstone retention has passed, by the clock of the node."""
    clock = Table(table.cluster, f"{table.name}-{suffix}", table.second)
    clock.create(BRIEF_TOMBSTONES, "a")
    clock.delete("a")
    clock.remove_tombstones()
