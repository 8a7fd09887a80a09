"""The periodic sweep does the work of `clean` without a command, while loads and readers run."""

from lib.nodes import wait_until

from .groups import Group
from .parents import create_history, truncate
from .table import COMPACT, LAG, RANGES, Consumer, Table, Watcher, same

GROUP = situation = Group("sweeps", "--shards 2 --clean-every 1s --archive file://{vault} --archive-interval 1s")


def await_sweep(table: Table) -> None:
    """Waits until the files have only the current values."""
    wait_until("a sweep has erased the old values", lambda: not table.leftovers())
    table.check()


def await_other_sweep(table: Table) -> None:
    """Waits until each shard has swept another collection."""
    other = Table(table.cluster, f"{table.name}-other", table.second)
    other.create(f"{RANGES} --split-keys m {COMPACT}")
    other.night()
    await_sweep(other)


@situation
def sweep_erases_what_a_load_has_replaced(table: Table) -> None:
    """Stopped readers continue, and a revert is refused."""
    table.create(COMPACT)
    readers = Consumer(table), Watcher(table)
    load = table.night()
    await_sweep(table)
    for reader in readers:
        reader.follow()
    table.refuses_revert(load)


@situation
def sweep_keeps_what_a_revert_needs_within_the_lag(table: Table) -> None:
    """Another collection makes the segment dirty."""
    table.create(LAG)
    load = table.night()
    await_other_sweep(table)
    same(table.stored(), table.written)
    table.revert(load)


@situation
def sweep_erases_after_the_lag_without_a_further_write(table: Table) -> None:
    """The first sweep finds the records within the lag."""
    table.create(f"{COMPACT} --compaction-lag 2s")
    table.night()
    await_sweep(table)


@situation
def sweep_erases_inherited_values_after_their_lag(table: Table) -> None:
    """The parent is in another shard than the child."""
    table.create(f"{RANGES} {COMPACT} --compaction-lag 1s")
    table.split(0, "m")
    table.night()
    await_sweep(table)


@situation
def sweep_erases_old_values_when_compaction_is_enabled_later(table: Table) -> None:
    """An earlier sweep has rewritten their segment, and kept them."""
    table.create()
    table.night()
    await_other_sweep(table)
    table.alter(COMPACT)
    await_sweep(table)


@situation
def sweep_erases_old_values_when_the_lag_is_removed(table: Table) -> None:
    """The node has crashed since the last sweep."""
    table.create(LAG)
    table.night()
    await_other_sweep(table)
    table.crash()
    table.alter("--compaction-lag 0")
    await_sweep(table)


@situation
def clean_and_splits_succeed_between_periodic_sweeps(table: Table) -> None:
    """The archive then restores the last keys."""
    table.create(f"{RANGES} {COMPACT}")
    for partition, key in enumerate("mw"):
        table.split(partition, key)
        table.sync("amx", "bny"[partition])
        table.erase()
    table.run("archive sync")
    table.run("archive restore --collection {} --as {}-copy")
    table.at(table.cluster, f"{table.name}-copy").check()


@situation
def sweep_erases_the_ranges_of_truncated_children(table: Table) -> None:
    """The parent is alone in its shard, so only its own records make a sweep due there."""
    create_history(table)
    table.split(1, "w")
    table.sync("y")
    for partition, shard in enumerate((1, 2, 2)):
        table.run(f"partition move {table.name}:{partition} --to-shard {shard} --wait")
    for partition, first_key in (2, "w"), (1, "m"):
        truncate(table, partition, first_key)
        wait_until("a sweep has erased the range", lambda: table.stored() <= {it["value"] for it in table.log()})
    table.check()
