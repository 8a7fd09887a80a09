"""When a child is trimmed, its parent erases the older records of the child's range, and no other record.

These collections have no compaction, so every other value must stay.
"""

from lib.nodes import wait_until

from .archives import restore_point, restored_cluster, restored_collection
from .groups import Group
from .splits import create_split, move
from .table import COMPACT, RANGES, Consumer, Follower, Table, Watcher, same, values_in

GROUP = situation = Group("parents", "--shards 2 --archive file://{vault} --archive-interval 1h")


def create_history(table: Table) -> None:
    """Creates a parent whose batches have old values and tombstones of both ranges, and a child with a record of its own."""
    table.run(f"collection create {table.name} {RANGES}")
    for _ in range(2):
        table.prepare("axbyczmn")
        table.run("batch-put -c {} night.jsonl")
    table.delete("bn")
    table.put("z")
    table.split(0, "m")
    table.sync("ax")


def truncate(table: Table, partition: int, first_key: str) -> None:
    """Truncates a child whose range began with this key and had no end."""
    table.run(f"collection truncate {table.name} --before latest --partition {partition} --drop-unread --yes")
    table.keys = {key: value for key, value in table.keys.items() if key < first_key}


def erase_hidden(table: Table) -> None:
    """Checks that `clean` changes nothing for readers, and leaves exactly the values that they can get."""
    log = by_place(table)
    table.sweep()
    same(by_place(table), log)
    same(table.stored(), {value for _, value in log.values()} & table.written)
    table.check()


def by_place(table: Table) -> dict[tuple[int, int], tuple[str, str | None]]:
    """Returns the keys and values by their partitions and offsets."""
    return {(it["partition"], it["offset"]): (it["key"], it["value"]) for it in table.log()}


@situation
def parent_keeps_the_history_of_its_own_keys(table: Table) -> None:
    """A crash before and after `clean` changes nothing, and neither does a second `clean`."""
    create_history(table)
    own = {place: record for place, record in by_place(table).items() if record[0] < "m"}
    truncate(table, 1, "m")
    for _ in range(2):
        table.crash()
        erase_hidden(table)
        same({place: record for place, record in by_place(table).items() if place[0] == 0}, own)


@situation
def parent_keeps_the_values_of_its_other_child(table: Table) -> None:
    """The other child is created before `clean`, and a third child after it."""
    create_history(table)
    table.split(0, "c")
    truncate(table, 1, "m")
    erase_hidden(table)
    table.split(0, "b")
    table.sync("abx")
    erase_hidden(table)


@situation
def both_ancestors_erase_the_range_of_a_truncated_child(table: Table) -> None:
    """The middle partition is truncated next."""
    create_history(table)
    table.split(1, "w")
    table.sync("y")
    for partition, first_key in (2, "w"), (1, "m"):
        truncate(table, partition, first_key)
        erase_hidden(table)


@situation
def parent_is_moved_before_and_after_it_is_erased(table: Table) -> None:
    """The copy has the holes, and the later records."""
    create_history(table)
    truncate(table, 1, "m")
    for keys in "ax", "by":
        move(table, 0)
        table.sync(keys)
        erase_hidden(table)


@situation
def erased_parent_is_compacted_and_truncated(table: Table) -> None:
    """After compaction is disabled again, the parent keeps replaced values again."""
    create_history(table)
    truncate(table, 1, "m")
    erase_hidden(table)
    table.alter(COMPACT)
    table.erase()
    table.alter("--cleanup keep")
    old = table.keys["a"]
    table.sync("ax")
    erase_hidden(table)
    same(table.leftovers(), {old})
    table.run("collection truncate {} --before latest --partition 0 --yes")
    table.keys = {"x": table.keys["x"]}
    table.erase("--removable")


@situation
def readers_continue_in_an_erased_parent(table: Table) -> None:
    """They had read the child's records, and a later load can be reverted."""
    create_history(table)
    readers = Consumer(table), Watcher(table)
    with Follower(table, "watch -c {} --initial") as running:
        running.arrives()
        truncate(table, 1, "m")
        erase_hidden(table)
        table.sync("a")
        load = table.sync("a")
        erase_hidden(table)
        running.arrives()
    table.run(f"revert -c {table.name} {load.writer} --partial --yes", 8)
    table.keys = load.before
    for reader in readers:
        reader.follow()


@situation
def erased_parent_is_backed_up_and_restored(table: Table) -> None:
    """An earlier restore point still has the child's keys."""
    create_history(table)
    earlier, time = table.at(table.cluster), restore_point(table, "--base")
    truncate(table, 1, "m")
    erase_hidden(table)
    table.run("backup create {}.backup")
    same(values_in([table.cluster.home / f"{table.name}.backup"]) & table.written, table.stored())
    table.run("backup restore {}.backup --collection {} --as {}-restored")
    table.at(table.cluster, f"{table.name}-restored").check()
    with restored_cluster(table, restore_point(table)) as copy:
        copy.sync("ax")
        erase_hidden(copy)
    restored_collection(earlier, time)


@situation
def retention_by_size_of_a_child_is_erased_in_the_parent(table: Table) -> None:
    """The parent stays below the size at first, and then exceeds it too."""
    create_split(table, "")
    table.alter("--retention 20KiB")
    for key, first_key in ("w", "m"), ("d", ""):
        for _ in range(6):
            table.run(f"put -c {table.name} {key} {'p' * 8000}")
        table.keys = {other: value for other, value in table.keys.items() if other < first_key}
        wait_until(
            "the old records are removed", lambda: {it["value"] for it in table.log()} & table.written == {*table.keys.values()}
        )
        table.sweep()
        same(table.stored(), set(table.keys.values()))
