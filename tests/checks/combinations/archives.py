"""Every restore point has its keys, although `clean` has replaced the segments that the archive has copied."""

import contextlib
import re
from collections.abc import Iterator

from lib.nodes import Cluster, expect

from .groups import SMALL, Group
from .table import BRIEF_TOMBSTONES, COMPACT, LAG, RANGES, Consumer, Table, Watcher, same, values_in

GROUP = situation = Group("archives", "--shards 2 --archive file://{vault} --archive-interval 1h")
TIME = re.compile(r"--at (\S+Z)")


def restore_point(table: Table, options: str = "") -> str:
    """Takes a restore point, and returns its time."""
    done = table.attempt(f"archive sync {options}")
    expect(done.returncode == 0, done.stderr)
    return str(TIME.findall(done.stdout + done.stderr)[0])


def restored_collection(table: Table, time: str) -> Table:
    """Restores a collection beside itself. `table` has the keys of that time."""
    table.run(f"archive restore --collection {table.name} --as {table.name}-copy --at {time}")
    copy = table.at(table.cluster, f"{table.name}-copy")
    copy.check()
    return copy


@contextlib.contextmanager
def restored_cluster(table: Table, time: str) -> Iterator[Table]:
    """Runs a restored cluster. `table` has the keys of that time."""
    with contextlib.closing(Cluster(table.cluster.binary, 1, *SMALL)) as cluster:
        table.run(f"archive restore --data-dir {cluster.nodes[0].dir} --at {time}")
        cluster.nodes[0].start().ready()
        copy = table.at(cluster)
        copy.check()
        yield copy


@situation
def restore_point_of_a_load_has_the_erased_values(table: Table) -> None:
    """This follows the hint of a refused revert, and continues the loads in the copy."""
    table.create(COMPACT)
    earlier = table.at(table.cluster)
    done = table.attempt(f"{table.prepare('amd', 'b')} --restore-point")
    same(done.returncode, 0)
    table.erase()
    copy = restored_collection(earlier, TIME.findall(done.stderr)[0])
    table.run("collection drop {} --confirm {}")
    copy.run(f"collection rename {copy.name} {table.name} --yes")
    copy.name = table.name
    copy.night()
    copy.erase()


@situation
def restored_cluster_is_erased_again(table: Table) -> None:
    """The restore point is later than the first `clean`."""
    table.create(COMPACT)
    table.night()
    table.erase()
    with restored_cluster(table, restore_point(table)) as copy:
        copy.erase()
        same(copy.sync().writer, None)
        copy.sync("b", "a")
        copy.erase()


@situation
def new_base_backup_and_new_backup_have_no_erased_value(table: Table) -> None:
    """The archive is intact too."""
    table.create(COMPACT)
    table.night()
    table.erase()
    with restored_cluster(table, restore_point(table, "--base")) as copy:
        same(copy.leftovers(), set())
    table.run("backup create {}.backup")
    same(values_in([table.cluster.home / f"{table.name}.backup"]) & table.written, set(table.keys.values()))
    table.run("archive verify")


@situation
def load_is_reverted_in_a_restored_cluster(table: Table) -> None:
    """The load is in a base backup of rewritten segments."""
    table.create(LAG)
    load = table.night()
    table.sweep()
    with restored_cluster(table, restore_point(table, "--base")) as copy:
        copy.revert(load)


@situation
def old_load_is_not_reverted_in_a_restored_cluster(table: Table) -> None:
    """The restore must not make the load look younger than the lag."""
    table.create(f"{COMPACT} --compaction-lag 3s")
    load = table.night()
    table.await_lag()
    with restored_cluster(table, restore_point(table, "--base")) as copy:
        copy.refuses_revert(load)


@situation
def group_continues_in_a_restored_cluster(table: Table) -> None:
    """A watch must start again."""
    table.create(COMPACT)
    consumer, watcher = Consumer(table), Watcher(table)
    table.night()
    table.erase()
    with restored_cluster(table, restore_point(table)) as copy:
        consumer.table = watcher.table = copy
        copy.sync("b", "a")
        copy.erase()
        consumer.follow()
        watcher.is_told("current history")


@situation
def split_collection_is_restored_without_its_deleted_keys(table: Table) -> None:
    """The base backup has their values, and the live child has removed their tombstones."""
    table.create(f"{RANGES} {BRIEF_TOMBSTONES}")
    restore_point(table, "--base")
    table.split(0, "m")
    table.night()
    table.remove_tombstones()
    restored_collection(table, restore_point(table)).erase()


@situation
def split_collection_is_erased_in_a_restored_cluster(table: Table) -> None:
    """The load follows the gap in the child, and the replaced values are in the parent."""
    table.create(f"{RANGES} {COMPACT}")
    table.split(0, "m")
    table.sync("o")
    table.erase()
    with restored_cluster(table, restore_point(table)) as copy:
        copy.erase()
        copy.night()
        copy.erase()


@situation
def dropped_collection_is_restored_after_clean(table: Table) -> None:
    """The node has crashed since."""
    table.create()
    table.night()
    time = TIME.findall(table.attempt("collection drop {} --confirm {}").stderr)[0]
    table.sweep()
    same(table.stored(), set())
    table.crash()
    restored_collection(table, time)


@situation
def load_in_a_restored_collection_is_reverted_after_clean(table: Table) -> None:
    """The copy has no holes, although its original has."""
    table.create(COMPACT)
    table.night()
    table.erase()
    table.alter("--compaction-lag 1h")
    copy = restored_collection(table, restore_point(table, "--base"))
    load = copy.sync("bc", "a")
    copy.sweep()
    copy.revert(load)
