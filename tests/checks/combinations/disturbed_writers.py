"""A load from a pipe switches to added partitions with limited permissions, and during outages, signals and leader changes."""

import contextlib
import json
import re
import signal
from collections.abc import Iterator

from lib.nodes import TIME_LIMIT_SECONDS, Node

from .added_partitions import create, transfer
from .groups import Group
from .loads import BATCH_PUT, KEYS, PRODUCE, ConcurrentGroup, await_poll, create_events
from .running_writers import busy, follows, grow, is_stopped, started
from .table import Table, rows, same

secured = ConcurrentGroup("secured_running_writers", has_key=True)
disturbed = Group("disturbed_running_writers")
replicated = Group("replicated_running_writers", "--shards 3", nodes=3)
GROUPS = secured, disturbed, replicated


def writer_token(table: Table) -> str:
    """Creates a user with the name of the collection, who may only write to that collection."""
    return str(json.loads(table.run("user create {} --role writer:{} -o json"))["token"])


def audited(table: Table) -> int:
    """Returns the number of calls of that user in the audit log."""
    entries = rows((table.cluster.nodes[0].dir / "audit.log").read_text().rpartition("\n")[0])
    return sum(it["count"] for it in entries if it["user"] == table.name)


@secured
def writer_role_suffices_for_the_switch(table: Table) -> None:
    """The polls are not in the audit log."""
    create_events(table)
    load = started(table, token=writer_token(table))
    grow(table)
    follows(load)
    same(audited(table), 0)


@secured
def load_with_a_write_rate_uses_added_partitions(table: Table) -> None:
    """The quota delays its batches."""
    create_events(table)
    token = writer_token(table)
    table.run("quota set --user {} --write-rate 4KiB")
    load = started(table, token=token)
    with busy(load):
        grow(table)
    follows(load)


@secured
def revoked_role_stops_a_load_before_its_switch(table: Table) -> None:
    """The load has noticed the added partitions."""
    create_events(table)
    load = started(table, token=writer_token(table))
    grow(table)
    table.run("user revoke {} writer:{} --yes")
    is_stopped(load, 6)
    same(len(table.log()), len(KEYS))


@contextlib.contextmanager
def paused(node: Node) -> Iterator[None]:
    """Suspends a node during a `with` block."""
    node.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        node.process.send_signal(signal.SIGCONT)


@disturbed
def loads_outlast_a_failed_poll_while_the_node_is_stopped(table: Table) -> None:
    """One load is idle, and one keeps writing."""
    create_events(table)
    loads = started(table), started(table)
    table.alter("--partitions 4")
    with busy(loads[1]):
        table.cluster.nodes[0].kill()
        await_poll()
        table.cluster.nodes[0].start().ready()
    for load in loads:
        follows(load)


@disturbed
def signal_during_the_switch_accounts_for_each_record(table: Table) -> None:
    """The switch waits for a suspended node. A second load is not interrupted."""
    create_events(table)
    load, other = started(table, f"{PRODUCE} --linger 1h --batch-size {len(KEYS)}"), started(table)
    load.send("abc")
    grow(table)
    with paused(table.cluster.nodes[0]):
        load.send("defg")
        other.send()
        await_poll()
        load.process.send_signal(signal.SIGINT)
    load.process.wait(TIME_LIMIT_SECONDS)
    message, log = load.exits(130), load.records()
    same({it["value"] for it in log}, set(list(load.sent)[: len(log)]))
    reported = sum(int(count) for count in re.findall(r"(\d+) records?", message.splitlines()[0]))
    same(len(load.acknowledged()) + reported, len(load.sent))
    follows(other)


@replicated
def busy_loads_switch_while_the_leaders_change(table: Table) -> None:
    """Each load knows only one node."""
    create_events(table)
    loads = [started(table, f"{PRODUCE} -s {node.server}") for node in table.cluster.nodes]
    with busy(*loads, repeats=1):
        transfer(table, 2)
        table.alter("--partitions 4")
        transfer(table, 3)
        await_poll()
    for load in loads:
        follows(load)


@replicated
def busy_loads_switch_after_the_leader_is_killed(table: Table) -> None:
    """It is the only node that one load was given."""
    events, leader = table.at(table.cluster, f"{table.name}-events"), table.cluster.nodes[0]
    create(table)
    create_events(events)
    transfer(table, 1)
    loads = started(table, BATCH_PUT), started(events, f"{PRODUCE} -s {leader.server}")
    with busy(*loads, repeats=1):
        table.alter("--partitions 4")
        events.alter("--partitions 4")
        leader.kill()
        await_poll()
    for load in loads:
        follows(load)
    leader.start().ready()
    same(table.scan(), loads[0].latest())
