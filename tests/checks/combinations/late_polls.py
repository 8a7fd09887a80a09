"""The polls of a load from a pipe take effect while it is paced, and end when its user may no longer write."""

from lib.nodes import expect, wait_until

from .disturbed_writers import audited, writer_token
from .loads import KEYS, ConcurrentGroup, Running, await_poll, create_events
from .running_writers import started
from .table import Table

GROUP = situation = ConcurrentGroup("late_polls", has_key=True)


@situation
def paced_load_switches_within_a_chunk_of_its_input(table: Table) -> None:
    """The load looked for added partitions only between chunks, and `--rate` can stretch a chunk over minutes."""
    create_events(table)
    load = Running(table, "produce {} --format delimited --print-offsets --rate 20")
    load.write("".join(f"{key},x\n" for key in KEYS * 30))
    wait_until("the load has begun", load.acknowledged)
    table.alter("--partitions 4")
    load.exits(0)
    expect(any(it["partition"] for it in load.acknowledged()), "all records of 18 seconds are in partition 0")


@situation
def idle_load_does_not_fill_the_audit_log_after_its_role_is_revoked(table: Table) -> None:
    """Each poll added a denied call."""
    create_events(table)
    started(table, token=writer_token(table))
    table.run("user revoke {} writer:{} --yes")
    for _ in range(3):
        await_poll()
    expect(audited(table) <= 1, f"the audit log has {audited(table)} denied calls")
