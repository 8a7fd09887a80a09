"""Under the client partitioner, a put or delete follows its key to the partition that a producer has chosen."""

import json
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import product

from lib.nodes import expect, wait_until

from .added_partitions import Keys, check_once, transfer
from .groups import Group
from .table import Table, rows, same

situation = Group("chosen_partitions", "--shards 2")
contended = Group("contended_chosen_partitions")
replicated = Group("replicated_chosen_partitions", nodes=3)
GROUPS = situation, contended, replicated

KEY = "abc"
# The partition that the Java client's hash selects for this key, among four.
HASHED = 3
MANY = "abcdefghijklmnop"


def create(table: Table, options: str = "--partitions 4 --partitioner kafka --colocate") -> Keys:
    """Creates the collection. Returns an HTTP client whose description is from before the client partitioner."""
    table.run(f"collection create {{}} {options}")
    keys = Keys(table)
    keys.put("z")
    table.alter("--partitioner client")
    return keys


def produce(table: Table, partition: int, *keys: str, deletes: bool = False) -> None:
    """Appends values or tombstones to a partition."""
    values = {key: None if deletes else table.new_value() for key in keys}
    lines = "".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in values.items())
    table.cluster.run(f"produce {table.name} --format jsonl --partition {partition}", lines)
    table.keys = {key: value for key, value in (table.keys | values).items() if value is not None}


def last_value_is_in(table: Table, key: str, partition: int) -> None:
    """Checks that only this partition has the current value of a key."""
    same([it["partition"] for it in table.log() if it["value"] == table.keys[key]], [partition])


def absent(_: Table) -> int:
    """Writes nothing. Like the other states, it returns the partition of the next write."""
    return HASHED


def chosen(table: Table) -> int:
    """Writes the key to another partition than that of its hash."""
    produce(table, 1, KEY)
    return 1


def moved(table: Table) -> int:
    """Writes the key to three partitions."""
    for partition in HASHED, 2, 0:
        produce(table, partition, KEY)
    return 0


def deleted_elsewhere(table: Table) -> int:
    """Writes the value and the tombstone to different partitions."""
    chosen(table)
    produce(table, 2, KEY, deletes=True)
    return HASHED


def expired(table: Table) -> int:
    """Ends the time to live of a key in a chosen partition."""
    chosen(table)
    table.run(f"expire -c {{}} {KEY} --in 1ms")
    wait_until("the key has expired", lambda: table.attempt(f"get -c {{}} {KEY}").returncode == 3)
    del table.keys[KEY]
    return HASHED


def condition(table: Table) -> str:
    """Returns the option of a condition that holds."""
    if KEY not in table.keys:
        return "--if-absent"
    return f"--if-version {rows(table.run(f'get -c {{}} {KEY} -o ndjson'))[0]['version']}"


def put(table: Table, _: Keys | None = None, options: str = "") -> None:
    """Writes a new value with the command line."""
    value = table.new_value()
    table.run(f"put -c {{}} {KEY} {value} {options}")
    table.keys[KEY] = value


def put_without_retries(table: Table, _: Keys) -> None:
    """Allows one attempt."""
    put(table, options="--retries 0")


def conditional_put(table: Table, _: Keys) -> None:
    """Succeeds once."""
    options = condition(table)
    put(table, options=options)
    table.run(f"put -c {{}} {KEY} other {options}", 7)


def outdated_put(_: Table, keys: Keys) -> None:
    """Starts at the partition of the hash."""
    expect(keys.attempt(KEY) < 300, "the put has failed")


def outdated_conditional_put(table: Table, keys: Keys) -> None:
    """Succeeds once."""
    headers = {"If-Match": keys.call("GET", KEY)[1]} if KEY in table.keys else {"If-None-Match": "*"}
    expect(keys.attempt(KEY, headers) < 300, "the put has failed")
    same(keys.attempt(KEY, headers), 412)


def delete(table: Table, _: Keys | None = None, options: str = "") -> None:
    """Reports whether the key has existed."""
    table.run(f"delete -c {{}} {KEY} --must-exist {options}", 0 if KEY in table.keys else 3)
    table.keys.pop(KEY, None)


def conditional_delete(table: Table, _: Keys) -> None:
    """Allows one attempt."""
    delete(table, options=f"--retries 0 {condition(table) if KEY in table.keys else ''}")


def outdated_delete(table: Table, keys: Keys) -> None:
    """Starts at the partition of the hash."""
    status = keys.call("DELETE", KEY)[0]
    expect(status < 300 or (status == 404 and KEY not in table.keys), f"status {status}")
    table.keys.pop(KEY, None)


def check_write(table: Table, partition: int, write: Callable[[], None]) -> None:
    """Checks that a write appends exactly one record to this partition, or none if it deletes an absent key."""
    existed = KEY in table.keys
    before = {(it["partition"], it["offset"]) for it in table.log()}
    write()
    added = [it for it in table.log() if (it["partition"], it["offset"]) not in before]
    # The tombstone of an expired key can arrive at any time.
    wanted = [(partition, table.keys.get(KEY))] if existed or KEY in table.keys else []
    same([(it["partition"], it["value"]) for it in added if existed or it["value"] is not None], wanted)
    same(table.scan(), table.keys)


def add_write(state: Callable[[Table], int], write: Callable[[Table, Keys], None]) -> None:
    """Adds the situation of one write to a key in one state."""

    def check(table: Table) -> None:
        keys = create(table)
        check_write(table, state(table), lambda: write(table, keys))

    check.__name__ = f"{write.__name__}_finds_the_partition_of_a_key_that_is_{state.__name__}"
    situation(check)


STATES = absent, chosen, moved, deleted_elsewhere, expired
WRITES = put_without_retries, conditional_put, outdated_put, outdated_conditional_put, conditional_delete, outdated_delete
for pair in product(STATES, WRITES):
    add_write(*pair)


def follows(table: Table, partition: int) -> None:
    """Checks an update, a deletion and the next put."""
    check_write(table, partition, lambda: put(table))
    check_write(table, partition, lambda: delete(table))
    check_write(table, HASHED, lambda: put(table))


@situation
def writes_follow_a_key_in_a_restored_collection(table: Table) -> None:
    """The copy has other partition IDs."""
    create(table)
    partition = chosen(table)
    table.run("backup create {}.backup")
    table.run("backup restore {}.backup --collection {} --as {}-copy")
    follows(table.at(table.cluster, f"{table.name}-copy"), partition)


@situation
def writes_follow_a_key_after_a_rename(table: Table) -> None:
    """The partitions stay the same."""
    create(table)
    partition = chosen(table)
    table.run("collection rename {} {}-new --yes")
    follows(table.at(table.cluster, f"{table.name}-new"), partition)


@situation
def writes_follow_a_key_after_compaction_and_a_crash(table: Table) -> None:
    """The node rebuilds its index."""
    create(table, "--partitions 4 --partitioner kafka --colocate --cleanup compact")
    partition = moved(table)
    table.run("clean {}")
    table.crash()
    follows(table, partition)


@situation
def writes_follow_keys_with_the_default_hash(table: Table) -> None:
    """The client and the node select the same partition for an absent key."""
    keys = create(table, "--partitions 5 --colocate")
    produce(table, 4, *MANY[:8])
    keys.put(MANY)
    keys.delete(MANY)
    keys.put(MANY)
    same(table.scan(), table.keys)
    check_once(table, table.written)


@situation
def put_succeeds_at_the_moment_at_which_its_key_expires(table: Table) -> None:
    """The lookup and the write can see different states of the key."""
    keys = create(table)
    for millis in range(1, 60, 10):
        chosen(table)
        table.run(f"expire -c {{}} {KEY} --in {millis}ms")
        put(table, options="--retries 0")
        same(table.scan(), table.keys)
        outdated_put(table, keys)
    # `expire` appends the producer's value again.
    values = [it["value"] for it in table.log()]
    same({values.count(it) for it in keys.acknowledged}, {1})


@contended
def concurrent_outdated_puts_follow_their_keys(table: Table) -> None:
    """The puts travel as runs, in which only some keys are in the partition of their hash."""
    keys = create(table)
    produce(table, 1, *MANY)
    with ThreadPoolExecutor(len(MANY)) as pool:
        list(pool.map(lambda key: keys.put(key * 3), MANY))
    same({it["partition"] for it in table.log() if it["key"] != "z"}, {1})
    check_once(table, keys.acknowledged)
    table.check()


def while_key_moves(table: Table, write: Callable[[], object], writers: int = 3, count: int = 25) -> None:
    """Repeats a write in several threads, while a producer keeps writing the key to one partition and deleting it."""
    done = threading.Event()
    line = f"produce {table.name} --format jsonl --partition 1 --batch-size 1 --in-flight 1 --rate 200/s"

    def move() -> None:
        while not done.is_set():
            values = [value for _ in range(40) for value in (table.new_value(), None)]
            table.cluster.run(line, "".join(json.dumps({"key": KEY, "value": it}) + "\n" for it in values))

    with ThreadPoolExecutor(writers + 1) as pool:
        mover = pool.submit(move)
        try:
            for writer in [pool.submit(lambda: [write() for _ in range(count)]) for _ in range(writers)]:
                writer.result()
        finally:
            done.set()
        mover.result()
    check_once(table, table.written)


@contended
def http_puts_succeed_while_a_producer_writes_and_deletes_the_key(table: Table) -> None:
    """Each value is stored once."""
    keys = create(table)
    while_key_moves(table, lambda: outdated_put(table, keys), count=100)


@contended
def http_deletes_succeed_while_a_producer_writes_and_deletes_the_key(table: Table) -> None:
    """A key that is absent is not an error of the partition."""
    keys = create(table)
    while_key_moves(table, lambda: same({keys.call("DELETE", KEY)[0]} - {200, 204, 404}, set()), count=100)


@contended
def only_one_concurrent_update_succeeds_in_a_chosen_partition(table: Table) -> None:
    """All clients have the same version, and an outdated description."""
    keys = create(table)
    chosen(table)
    headers = {"If-Match": keys.call("GET", KEY)[1]}
    with ThreadPoolExecutor(8) as pool:
        same(sum(status == 412 for status in pool.map(lambda _: keys.attempt(KEY, headers), range(8))), 7)
    last_value_is_in(table, KEY, 1)


@contended
def one_conditional_put_creates_a_key_that_has_expired_in_a_chosen_partition(table: Table) -> None:
    """The puts compete for the key."""
    create(table)
    chosen(table)
    table.run(f"expire -c {{}} {KEY} --in 300ms")
    wait_until("the key has expired", lambda: KEY not in table.scan())
    with ThreadPoolExecutor(4) as pool:
        codes = [it.returncode for it in pool.map(table.attempt, [f"put -c {{}} {KEY} new --if-absent"] * 8)]
    same(sorted(codes), [0] + [7] * 7)
    same(table.scan().keys(), {KEY, "z"})


@replicated
def outdated_puts_follow_their_keys_during_leader_changes(table: Table) -> None:
    """Each value is stored once."""
    keys = create(table)
    produce(table, 1, *"abcdef")
    with keys.busy() as failures:
        for number in 2, 3, 1:
            transfer(table, number)
    same(failures, [])
    same({it["partition"] for it in table.log() if it["key"] != "z"}, {1})
    check_once(table, keys.acknowledged)
    table.check()


@replicated
def each_node_follows_a_key_that_has_just_moved(table: Table) -> None:
    """A follower may not have applied the move."""
    create(table)
    for partition, node in product(range(3), table.cluster.nodes):
        produce(table, partition, KEY)
        outdated_put(table, Keys(table, node))
        last_value_is_in(table, KEY, partition)


@replicated
def puts_of_a_moving_key_are_stored_once_during_leader_changes(table: Table) -> None:
    """A retry keeps the partition of its first attempt."""
    keys = create(table)
    with ThreadPoolExecutor(1) as pool:
        transfers = pool.submit(lambda: [transfer(table, number) for number in (2, 3, 1)])  # type: ignore[func-returns-value]
        while_key_moves(table, lambda: outdated_put(table, keys), count=60)
        transfers.result()


@replicated
def puts_follow_their_keys_after_the_leader_is_killed(table: Table) -> None:
    """Each acknowledged value is stored once."""
    keys = create(table)
    produce(table, 1, *"abcdef")
    transfer(table, 2)
    leader = table.cluster.nodes[1]
    with keys.busy():
        leader.kill()
    keys.put("abcdef")
    leader.start().ready()
    same({it["partition"] for it in table.log() if it["key"] != "z"}, {1})
    check_once(table, keys.acknowledged)
    table.check()
