"""Three nodes with an archive. Each cleans its own files, so any of them must be able to serve the result."""

from lib.nodes import TIME_LIMIT_SECONDS, wait_until

from .archives import restore_point, restored_collection
from .groups import Group
from .mirrors import mirror
from .parents import create_history, erase_hidden, truncate
from .table import BRIEF_TOMBSTONES, COMPACT, LAG, RANGES, Consumer, Table, Watcher, same

GROUP = situation = Group("replicas", "--shards 2 --archive file://{vault}", nodes=3, has_second_cluster=True)


def check_replicas(table: Table) -> None:
    """Checks the keys of each node's own files."""
    for address in table.cluster.addresses:
        same(table.scan(f"--server {address} --consistency follower"), table.keys)


@situation
def load_is_erased_on_every_node(table: Table) -> None:
    """Stopped readers and a mirror then continue, and an earlier point is restored."""
    table.create(COMPACT)
    readers = Consumer(table), Watcher(table)
    mirror(table)
    earlier, time = table.at(table.cluster), restore_point(table)
    table.night()
    table.erase()
    check_replicas(table)
    for reader in readers:
        reader.follow()
    mirror(table)
    restored_collection(earlier, time)


@situation
def split_collection_is_erased_on_every_node(table: Table) -> None:
    """The parent and the child are in different shards."""
    table.create(f"{RANGES} {COMPACT}")
    readers = Consumer(table), Watcher(table)
    table.split(0, "m")
    table.night()
    table.erase()
    check_replicas(table)
    for reader in readers:
        reader.follow()


@situation
def revert_works_after_clean_without_any_one_node(table: Table) -> None:
    """Each node is killed once, so at least two leaders serve rewritten segments."""
    table.create(LAG)
    for node in table.cluster.nodes:
        load = table.night()
        table.sweep()
        node.kill()
        table.revert(load)
        node.start().ready()


@situation
def node_that_has_missed_a_load_is_erased(table: Table) -> None:
    """`clean` fails while that node is down."""
    table.create(COMPACT)
    check_replicas(table)
    node = table.cluster.nodes[2]
    node.kill()
    table.night()
    table.run("clean {} --timeout 5s --connect-timeout 1s", 4)
    node.start().ready()
    table.erase()
    check_replicas(table)


@situation
def group_is_told_of_a_removed_tombstone_after_an_outage(table: Table) -> None:
    """All nodes have crashed since they removed it."""
    table.create(BRIEF_TOMBSTONES)
    consumer = Consumer(table)
    table.night()
    table.remove_tombstones()
    table.crash()
    consumer.is_told("removed a deletion")


@situation
def killed_clean_is_repeated(table: Table) -> None:
    """The command and all nodes are killed when the first node has lost its old values."""
    table.create(COMPACT)
    table.night()
    check_replicas(table)
    before = set(table.cluster.nodes[0].dir.rglob("*.history"))
    process = table.spawn("clean {}")
    wait_until("a segment is rewritten", lambda: set(table.cluster.nodes[0].dir.rglob("*.history")) - before)
    process.kill()
    table.crash()
    table.erase()
    check_replicas(table)


@situation
def two_cleans_and_a_load_run_at_once(table: Table) -> None:
    """Both commands must erase the values that were replaced before they began."""
    table.create(COMPACT)
    table.night()
    old = table.leftovers()
    processes = [table.spawn("clean {}") for _ in range(2)]
    table.sync("bc", "a")
    same([it.wait(TIME_LIMIT_SECONDS) for it in processes], [0, 0])
    same(table.stored() & old, set())
    check_replicas(table)


@situation
def range_of_a_truncated_child_is_erased_on_every_node(table: Table) -> None:
    """One node was down during the truncation."""
    create_history(table)
    node = table.cluster.nodes[2]
    node.kill()
    truncate(table, 1, "m")
    node.start().ready()
    erase_hidden(table)
    check_replicas(table)
