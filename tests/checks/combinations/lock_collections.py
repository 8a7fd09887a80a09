"""`lock` accepts each kind of collection in which its token rises, and refuses the client partitioner."""

import json
import subprocess

from lib.nodes import TIME_LIMIT_SECONDS, expect, wait_until

from .added_partitions import create
from .disturbed_writers import writer_token
from .loads import ConcurrentGroup, Running, await_poll
from .table import RANGES, Table, same

situation = ConcurrentGroup("lock_collections", "--shards 2")
secured = ConcurrentGroup("secured_lock_collections", has_key=True)
GROUPS = situation, secured

LOCK = "lock -c {} d -- printenv PRKDB_LOCK_TOKEN"


def token(table: Table) -> int:
    """Takes and releases the lock, and returns its token."""
    return int(table.run(LOCK))


def rises(table: Table, options: str, *changes: str) -> None:
    """Creates the collection, and checks that the token is higher after some commands."""
    table.run(f"collection create {{}} {options}")
    first = max(token(table), token(table))
    for line in changes:
        table.run(line)
    second = token(table)
    expect(second > first, f"the token {second} follows the token {first}")


def is_refused(table: Table, options: str = "") -> None:
    """Checks that the command does not run, and that nothing is written."""
    before = table.log()
    done = table.attempt(f"lock -c {{}} d {options} -- echo started")
    expect(done.returncode == 7 and "client partitioner" in done.stderr and not done.stdout, done)
    same(table.log(), before)


def hold(table: Table) -> subprocess.Popen[str]:
    """Takes the lock until the returned process is terminated. Its command also ends with the cluster's directory."""
    holder = table.spawn(f"lock -c {{}} d --ttl 5m -- sh -c 'while [ -d {table.cluster.home} ]; do sleep 0.2; done'")
    wait_until("the lock is held", lambda: "d" in table.scan())
    return holder


@situation
def lock_accepts_the_kafka_partitioner(table: Table) -> None:
    """Only its hash is that of a Kafka topic."""
    rises(table, "--partitioner kafka")


@situation
def lock_accepts_a_compacted_collection(table: Table) -> None:
    """Compaction runs between the holders."""
    table.run("collection create {} --cleanup compact")
    first = token(table)
    table.await_lag()
    expect(token(table) > first, "the token has not risen")


@situation
def lock_accepts_a_retention_and_a_default_time_to_live(table: Table) -> None:
    """The retention is changed between the holders."""
    rises(table, "--retention 7d --ttl 1h", "collection alter {} --retention 8d --yes")


@situation
def lock_accepts_a_colocated_collection(table: Table) -> None:
    """All partitions are in one shard."""
    rises(table, "--colocate")


@situation
def token_rises_after_a_split(table: Table) -> None:
    """The key moves to the new partition."""
    rises(table, RANGES, "partition split {}:0 --at c --yes --wait")


@situation
def token_rises_after_a_rename_and_back(table: Table) -> None:
    """The collection keeps its records."""
    rises(table, "", "collection rename {} {}-away --yes", "collection rename {}-away {} --yes")


@situation
def token_rises_in_a_new_collection_with_more_partitions(table: Table) -> None:
    """The key has another partition there."""
    rises(table, "--partitions 1", "collection drop {} --confirm {}", "collection create {} --partitions 4 --partitioner kafka")


@situation
def token_rises_in_a_replacement_of_a_refused_collection(table: Table) -> None:
    """That is the only way to remove the client partitioner."""
    client = "collection alter {} --partitioner client --yes"
    rises(table, "--colocate", client, "collection drop {} --confirm {}", "collection create {}")


@situation
def refusal_is_not_a_conflict(table: Table) -> None:
    """A cron job must not skip its command with exit code 0."""
    create(table)
    is_refused(table, "--wait 0 --conflict-exit-code 0")


@situation
def refusal_does_not_wait(table: Table) -> None:
    """The wait has no limit, and partitions were added."""
    create(table)
    table.alter("--partitions 4")
    is_refused(table)


@situation
def collection_without_an_index_is_refused_for_that_reason(table: Table) -> None:
    """It accepts any key in any partition too."""
    table.run("collection create {} --no-index")
    done = table.attempt(LOCK)
    expect(done.returncode and "index" in done.stderr and not done.stdout, done)


@situation
def missing_collection_is_not_found(table: Table) -> None:
    """The exit code is that of other commands."""
    table.run(LOCK, 3)


@situation
def holder_from_before_the_client_partitioner_releases_its_lock(table: Table) -> None:
    """The next holder is refused."""
    table.run("collection create {} --partitions 1")
    holder = hold(table)
    table.alter("--partitioner client")
    holder.terminate()
    holder.wait(TIME_LIMIT_SECONDS)
    same(table.scan(), {})
    is_refused(table)


@situation
def waiter_from_before_the_client_partitioner_is_refused(table: Table) -> None:
    """It has probably read the former settings, and its key now has a partition that begins at offset 0."""
    table.run("collection create {} --partitions 1 --partitioner kafka")
    holder, waiter = hold(table), Running(table, LOCK)
    await_poll()
    table.alter("--partitioner client")
    table.alter("--partitions 4")
    holder.terminate()
    expect("client partitioner" in waiter.exits(7), "the refusal has another reason")
    same(waiter.output.read_text(), "")


@secured
def writer_role_suffices_for_a_lock(table: Table) -> None:
    """The same user gets the refusal after the partitioner is changed."""
    table.run("collection create {}")
    secret = writer_token(table)
    Running(table, LOCK, secret).exits(0)
    table.alter("--partitioner client")
    expect("client partitioner" in Running(table, LOCK, secret).exits(7), "the refusal has another reason")


@secured
def reader_is_told_which_role_a_lock_needs(table: Table) -> None:
    """The check of the partitioner does not replace that error."""
    table.run("collection create {}")
    secret = json.loads(table.run("user create {} --role reader:{} -o json"))["token"]
    message = Running(table, LOCK, secret).exits(6)
    expect("writer:" in message, message)
