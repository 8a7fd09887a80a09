"""A revert of `batch-put --sync` restores the earlier keys or writes nothing, whatever `clean` has removed meanwhile."""

import json
from datetime import UTC, datetime

from lib.nodes import TIME_LIMIT_SECONDS, expect, kill, wait_until

from .groups import Group
from .table import COMPACT, LAG, Load, Table, rows, same

GROUP = situation = Group("reverts")
MANY = [f"k{number:03}" for number in range(300)]


@situation
def revert_works_after_clean_without_compaction(table: Table) -> None:
    """The collection keeps its history, although its segments are rewritten."""
    table.create()
    load = table.night()
    table.sweep()
    same(table.stored(), table.written)
    table.revert(load)


@situation
def revert_works_after_clean_within_the_lag(table: Table) -> None:
    """A short tombstone retention does not remove the deletions of a load within the lag."""
    table.create(f"{LAG} --tombstone-retention 1ms")
    load = table.night()
    table.sweep()
    table.sweep()
    table.revert(load)


@situation
def atomic_load_is_reverted_after_clean_and_crash(table: Table) -> None:
    """The rewritten transaction still has its writer."""
    table.create(LAG)
    load = table.night("--atomic")
    table.sweep()
    table.crash()
    table.revert(load)


@situation
def two_loads_are_reverted_with_a_clean_after_each(table: Table) -> None:
    """The second load deletes a key of the first, and brings a deleted key back."""
    table.create(LAG)
    first = table.night()
    table.sweep()
    second = table.sync("ab", "d")
    table.sweep()
    table.revert(first, second)


@situation
def revert_is_reverted_after_clean(table: Table) -> None:
    """The `undo:` command of a revert leads to the file again."""
    table.create(LAG)
    load = table.night()
    loaded = dict(table.keys)
    undo = json.loads(table.run(f"revert -c {table.name} {load.writer} --yes -o json"))["writer"]
    table.sweep()
    table.revert(Load(undo, loaded))


@situation
def revert_by_time_works_after_clean(table: Table) -> None:
    """Rewritten records keep their timestamps."""
    table.create(LAG)
    start = datetime.now(UTC).isoformat(timespec="milliseconds")
    load = table.night()
    table.sweep()
    table.revert(Load(f"--between {start} -0s", load.before))


@situation
def revert_keeps_later_writes_after_clean(table: Table) -> None:
    """Another client has overwritten one key of the load, and deleted another."""
    table.create(LAG)
    load = table.night()
    table.put("a")
    table.delete("m")
    table.sweep()
    load.before["a"] = table.keys["a"]
    del load.before["m"]
    table.revert(load)


@situation
def revert_is_refused_after_the_earlier_values_are_erased(table: Table) -> None:
    """An updated key must not be taken for a new key."""
    table.create(COMPACT)
    load = table.night()
    table.erase()
    table.refuses_revert(load)


@situation
def revert_is_refused_when_the_load_has_replaced_every_record(table: Table) -> None:
    """The rewritten log looks as if the load were the first."""
    table.create(f"{COMPACT} --partitions 1", "ab")
    load = table.sync("ab")
    table.erase()
    table.crash()
    table.refuses_revert(load)


@situation
def partial_revert_does_not_delete_updated_keys(table: Table) -> None:
    """`--partial` skips the keys whose earlier values are erased."""
    table.create(COMPACT)
    load = table.sync("amx")
    table.erase()
    table.run(f"revert -c {table.name} {load.writer} --partial --yes", 8)
    table.check()


@situation
def old_load_does_not_look_young_in_a_merged_segment(table: Table) -> None:
    """A sweep merges the load with a new record, after it has removed the earlier values."""
    table.create(f"{COMPACT} --compaction-lag 3s --partitions 1")
    load = table.night()
    table.await_lag()
    table.put("q")
    table.sweep()
    table.refuses_revert(load)
    table.put("r")
    table.crash()
    table.refuses_revert(load)


@situation
def revert_is_refused_after_the_lag_was_removed_and_set_again(table: Table) -> None:
    """This follows the hint of `clean` for a busy collection."""
    table.create(LAG)
    load = table.night()
    expect("--compaction-lag 0" in table.run("clean {}", 8), "there is no hint")
    table.alter("--compaction-lag 0")
    table.erase()
    table.alter("--compaction-lag 1h")
    table.refuses_revert(load)


@situation
def revert_is_refused_after_compaction_was_enabled_for_one_clean(table: Table) -> None:
    """The collection has holes, although its settings keep every record."""
    table.create()
    load = table.night()
    table.alter(COMPACT)
    table.erase()
    table.alter("--cleanup keep")
    table.refuses_revert(load)


@situation
def revert_is_refused_after_a_truncation_inside_its_history(table: Table) -> None:
    """The truncation removes only the value that the load has replaced."""
    table.create("--partitions 1", "a")
    load = table.sync("ab")
    table.run("collection truncate {} --before 1 --yes")
    table.erase("--removable")
    table.refuses_revert(load)


@situation
def reverted_values_are_erased(table: Table) -> None:
    """A load has published wrong values, which must leave the disk after its revert."""
    table.create(COMPACT)
    table.revert(table.night())
    table.erase()


@situation
def unchanged_file_writes_nothing_after_clean(table: Table) -> None:
    """The keys keep their versions in the rewritten segments."""
    table.create(COMPACT)
    table.night("--atomic")
    table.erase()
    log = table.log()
    same(table.sync().writer, None)
    same(table.log(), log)
    table.sync("bm", "a")
    table.erase()


@situation
def load_inserts_keys_whose_values_have_expired(table: Table) -> None:
    """The expired values leave the disk."""
    table.create(COMPACT)
    table.run(f"put -c {table.name} e {table.new_value()} --ttl 1ms")
    table.erase()
    table.sync("e")
    table.erase()


@situation
def load_continues_during_clean(table: Table) -> None:
    """The conditions of the load hold, although the compared records move to other segments."""
    table.create(LAG)
    table.sync(MANY)
    before = table.keys
    process = table.spawn(f"{table.prepare(MANY[:200], MANY[200:])} --rate 100")
    while process.poll() is None:
        table.sweep()
    same(process.wait(TIME_LIMIT_SECONDS), 0)
    table.check()
    table.revert(Load(newest_writer(table), before))


@situation
def killed_load_is_repeated_after_clean(table: Table) -> None:
    """The writers of both runs together restore the earlier keys."""
    table.create(LAG)
    table.sync(MANY)
    before = table.keys
    line = table.prepare(MANY[:200], MANY[200:])
    process = table.spawn(f"{line} --rate 2")
    wait_until("the load has written two keys", lambda: len(table.scan().items() - before.items()) > 1)
    kill(process)
    table.sweep()
    first = newest_writer(table)
    second = json.loads(table.run(f"{line} -o json"))["writer"]
    table.check()
    table.revert(Load(first, before), Load(second, before))


@situation
def reused_name_has_neither_values_nor_writers_of_the_dropped_collection(table: Table) -> None:
    """The new collection begins after a gap."""
    table.create(LAG)
    old = table.night()
    table.run("collection drop {} --confirm {}")
    table.keys = {}
    table.create(LAG)
    table.erase("--removable")
    table.refuses_revert(old, 3)
    load = table.night()
    table.sweep()
    table.revert(load)


def newest_writer(table: Table) -> str:
    """Returns the writer that has begun last."""
    return str(max(rows(table.run("revert -c {} --list -o ndjson")), key=lambda it: it["first"])["writer"])
