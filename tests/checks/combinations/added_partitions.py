"""Long-running clients write each change once while their description of a collection expires, and use added partitions."""

import contextlib
import http.client
import json
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor

from lib.nodes import TIME_LIMIT_SECONDS, Node, expect, kill, wait_until

from .groups import Group
from .http_api import Api
from .table import Follower, Table, rows, same

situation = Group("added_partitions", "--shards 2")
piped = Group("added_partitions_with_pipes")
replicated = Group("replicated_added_partitions", "--shards 2", nodes=3)
GROUPS = situation, piped, replicated

# A client may use the old partition count for 5 seconds, and nothing shows the end of that time.
EXPIRY_SECONDS = 5.2
KEYS = "abcdefghijkl"
NEW_KEYS = "mnopqrstuvwx"


def create(table: Table, options: str = "") -> None:
    """Creates a collection with one partition and the client partitioner."""
    table.run(f"collection create {{}} --partitions 1 --partitioner kafka {options}")
    table.alter("--partitioner client")


def grow(table: Table) -> None:
    """Adds partitions, and waits until every client must know them."""
    table.alter("--partitions 4")
    time.sleep(EXPIRY_SECONDS)


def places(table: Table, keys: str) -> dict[str, set[int]]:
    """Returns the partitions that have a record of each key."""
    log = table.log()
    return {key: {it["partition"] for it in log if it["key"] == key} for key in keys}


def hashed(table: Table, keys: str) -> dict[str, set[int]]:
    """Returns the partitions that a new client selects among four."""
    other = Table(table.cluster, f"{table.name}-4", table.second)
    other.create("--partitions 4 --partitioner kafka", keys)
    return places(other, keys)


def check_once(table: Table, values: Iterable[str]) -> None:
    """Checks that the log has these values, and no value twice."""
    counts = Counter(it["value"] for it in table.log() if it["value"] is not None)
    same([value for value, count in counts.items() if count > 1], [])
    same(set(values) - counts.keys(), set())


class Keys:
    """Writes keys through the HTTP API of a node, which keeps its client between requests."""

    def __init__(self, table: Table, node: Node | None = None) -> None:
        self.table, self.node = table, node or table.cluster.nodes[0]
        self.acknowledged: list[str] = []

    def call(self, method: str, key: str, body: str | None = None, headers: dict[str, str] | None = None) -> tuple[int, str]:
        """Returns the status and the ETag of a response."""
        with contextlib.closing(http.client.HTTPConnection(self.node.http, timeout=TIME_LIMIT_SECONDS)) as connection:
            connection.request(method, f"/v1/collections/{self.table.name}/keys/{key}", body, headers or {})
            response = connection.getresponse()
            response.read()
            return response.status, response.getheader("ETag", "")

    def attempt(self, key: str, headers: dict[str, str] | None = None) -> int:
        """Writes a new value, and returns the status."""
        value = self.table.new_value()
        status, _ = self.call("PUT", key, value, headers)
        if status < 300:
            self.table.keys[key] = value
            self.acknowledged.append(value)
        return status

    def put(self, keys: str, headers: dict[str, str] | None = None) -> None:
        """Writes new values, and checks that each write succeeds."""
        same([status for key in keys if (status := self.attempt(key, headers)) >= 300], [])

    def delete(self, keys: str) -> None:
        """Deletes keys."""
        for key in keys:
            expect(self.call("DELETE", key)[0] < 300, f"{key} is not deleted")
            del self.table.keys[key]

    @contextlib.contextmanager
    def busy(self) -> Iterator[list[int]]:
        """Writes continuously during a `with` block. Yields the list of the statuses of the failed writes."""
        done = threading.Event()
        failures: list[int] = []

        def write(keys: str) -> None:
            while not done.wait(0.1):
                failures.extend(status for key in keys if (status := self.attempt(key)) >= 300)

        with ThreadPoolExecutor(3) as pool:
            writers = [pool.submit(write, keys) for keys in ("ab", "cd", "ef")]
            try:
                self.progress()
                yield failures
                self.progress()
            finally:
                done.set()
            for writer in writers:
                writer.result()

    def progress(self) -> None:
        """Waits until more writes are acknowledged."""
        count = len(self.acknowledged)
        wait_until("writes succeed", lambda: len(self.acknowledged) > count + 12)


class Pipe:
    """A load that reads JSON lines from a pipe."""

    def __init__(self, table: Table, line: str) -> None:
        self.table, cluster = table, table.cluster
        self.values: list[str] = []
        command = [cluster.binary, "-q", *line.replace("{}", table.name).split(), "--format", "jsonl"]
        self.process = subprocess.Popen(
            command, cwd=cluster.home, env=cluster.env, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True
        )
        cluster.callback(kill, self.process)

    def send(self, keys: str) -> None:
        """Sends new values."""
        assert self.process.stdin is not None
        for key in keys:
            self.table.keys[key] = self.table.new_value()
            self.values.append(self.table.keys[key])
            print(json.dumps({"key": key, "value": self.values[-1]}), file=self.process.stdin, flush=True)

    def store(self, keys: str) -> None:
        """Sends new values, and waits until they are in the log."""
        self.send(keys)

        def are_stored() -> bool:
            same(self.process.poll(), None)
            return {it["value"] for it in self.table.log()} >= set(self.values)

        wait_until("the values are stored", are_stored)

    def finish(self) -> None:
        """Ends the input, and checks that each value is stored once."""
        self.process.communicate(timeout=TIME_LIMIT_SECONDS)
        same(self.process.returncode, 0)
        check_once(self.table, self.values)


def started(table: Table, node: Node | None = None, options: str = "") -> Keys:
    """Creates the collection, and writes its first keys over HTTP."""
    create(table, options)
    keys = Keys(table, node)
    keys.put(KEYS)
    return keys


@contextlib.contextmanager
def locked(table: Table, key: str) -> Iterator[None]:
    """Takes a lock, sets the client partitioner, and checks after the `with` block that the lock was never lost."""
    stop = table.cluster.home / f"{table.name}.stop"
    process = table.spawn(f"lock -c {{}} {key} --ttl 30s -- sh -c 'until [ -e {stop} ]; do sleep 0.2; done'")
    wait_until("the lock is held", lambda: key in table.scan())
    table.alter("--partitioner client")
    yield
    count = len(table.log())
    wait_until("the lock is renewed", lambda: len(table.log()) > count)
    table.run(f"lock -c {{}} {key} --wait 0 -- true", 7)
    stop.touch()
    same(process.wait(TIME_LIMIT_SECONDS), 0)
    expect(key not in table.scan(), "the lock is not released")
    refusal = table.attempt(f"lock -c {{}} {key} -- true")
    expect(refusal.returncode == 7 and "client partitioner" in refusal.stderr, f"a new holder is not refused: {refusal}")


@situation
def http_puts_new_keys_into_added_partitions_and_keeps_old_keys_in_place(table: Table) -> None:
    """A watch arrives at the same keys."""
    keys = started(table)
    with Follower(table, "watch -c {} --initial") as follower:
        grow(table)
        keys.put(NEW_KEYS + KEYS)
        follower.arrives()
    same(places(table, NEW_KEYS), hashed(table, NEW_KEYS))
    same(places(table, KEYS), {key: {0} for key in KEYS})
    table.check()


@situation
def http_deletes_old_keys_in_their_old_partition(table: Table) -> None:
    """Compaction then erases their values."""
    keys = started(table, options="--cleanup compact")
    grow(table)
    keys.delete(KEYS[:8])
    same(places(table, KEYS), {key: {0} for key in KEYS})
    table.erase()


@situation
def http_conditions_apply_to_keys_from_before_the_added_partitions(table: Table) -> None:
    """The hash of most keys selects another partition."""
    keys = started(table)
    tags = {key: keys.call("GET", key)[1] for key in KEYS}
    grow(table)
    for key in KEYS:
        same(keys.attempt(key, {"If-None-Match": "*"}), 412)
        keys.put(key, {"If-Match": tags[key]})
        same(keys.attempt(key, {"If-Match": tags[key]}), 412)
    table.check()


@situation
def outdated_http_client_follows_keys_in_added_partitions(table: Table) -> None:
    """A new client has written them before the description of the old client expires."""
    keys = started(table)
    table.alter("--partitions 4")
    table.put("mnop")
    same([keys.attempt(key, {"If-None-Match": "*"}) for key in "mnop"], [412] * 4)
    keys.put("mnop")
    keys.delete("mn")
    same(places(table, "mnop"), hashed(table, "mnop"))
    table.check()


@situation
def concurrent_http_puts_succeed_while_partitions_are_added(table: Table) -> None:
    """Each key stays in one partition."""
    keys = started(table)
    with keys.busy() as failures:
        grow(table)
    same(failures, [])
    same(places(table, KEYS), {key: {0} for key in KEYS})
    check_once(table, keys.acknowledged)
    table.check()


@situation
def only_one_of_two_clients_creates_a_key_while_their_partition_counts_differ(table: Table) -> None:
    """The two conditional writes go to different partitions."""
    keys = started(table)
    table.alter("--partitions 4")
    with ThreadPoolExecutor(1) as pool:
        for key in NEW_KEYS:
            other = pool.submit(table.attempt, f"put -c {{}} {key} other --if-absent")
            same((keys.attempt(key, {"If-None-Match": "*"}) < 300) + (other.result().returncode == 0), 1)


@situation
def expired_http_client_follows_a_rename(table: Table) -> None:
    """It does not write to the collection under its former name."""
    keys = started(table)
    table.run("collection rename {} {}-renamed --yes")
    time.sleep(EXPIRY_SECONDS)
    same(keys.attempt("a"), 404)
    table.name += "-renamed"
    keys.put(KEYS)
    table.check()


@situation
def http_put_reaches_an_indexed_collection_that_replaces_one_without_an_index(table: Table) -> None:
    """The expired description says that the collection has no index."""
    table.run("collection create {} --no-index --partitions 1")
    Api(table).append()
    table.run("collection drop {} --confirm {}")
    table.run("collection create {} --partitions 4")
    time.sleep(EXPIRY_SECONDS)
    Keys(table).put(KEYS)
    table.check()


@situation
def client_from_before_the_client_partitioner_keeps_keys_in_place(table: Table) -> None:
    """Its description is of a collection whose partitions cannot change."""
    table.run("collection create {} --partitions 1 --partitioner kafka")
    keys = Keys(table)
    keys.put(KEYS)
    table.alter("--partitioner client")
    grow(table)
    table.put(NEW_KEYS)
    keys.put(NEW_KEYS)
    same(places(table, NEW_KEYS), hashed(table, NEW_KEYS))


@situation
def deletion_of_many_keys_follows_their_partitions(table: Table) -> None:
    """The keys are from before and after the change."""
    started(table, options="--cleanup compact")
    table.alter("--partitions 4")
    table.put("mnop")
    table.delete(KEYS[1:] + "mno")
    table.erase()


@situation
def deletion_by_prefix_follows_the_partitions_of_the_keys(table: Table) -> None:
    """The hash of the key selects another partition."""
    started(table, options="--cleanup compact")
    table.alter("--partitions 4")
    for key in "abcd":
        table.run(f"delete -c {{}} --prefix {key} --yes")
        del table.keys[key]
    table.erase()


@situation
def lock_stays_held_while_partitions_are_added(table: Table) -> None:
    """The hash of its key then selects another partition."""
    table.run("collection create {} --partitions 1 --partitioner kafka")
    with locked(table, "d"):
        table.alter("--partitions 4")


def stores_each_value_once(table: Table, line: str) -> Pipe:
    """Runs a load before and after partitions are added."""
    pipe = Pipe(table, line)
    pipe.store(KEYS)
    grow(table)
    pipe.store(NEW_KEYS)
    pipe.finish()
    return pipe


@piped
def piped_load_stores_each_value_once_while_partitions_are_added(table: Table) -> None:
    """The scan has all keys."""
    create(table)
    stores_each_value_once(table, "batch-put -c {}")
    table.check()


def uses_added_partitions(table: Table, line: str) -> None:
    """Checks that a key has the same partition for a running load as for a new load."""
    pipe = Pipe(table, line)
    pipe.store(KEYS)
    table.alter("--partitions 4")

    def has_noticed() -> bool:
        pipe.store(KEYS)
        return any(it["partition"] for it in table.log())

    wait_until("the load uses an added partition", has_noticed)
    pipe.store(NEW_KEYS)
    pipe.finish()
    same(places(table, NEW_KEYS), hashed(table, NEW_KEYS))


@piped
def piped_load_uses_added_partitions(table: Table) -> None:
    """The scan has the last value of each key."""
    create(table)
    uses_added_partitions(table, "batch-put -c {}")
    same(table.scan(), table.keys)


@piped
def piped_events_use_added_partitions(table: Table) -> None:
    """The collection has no index."""
    table.run("collection create {} --no-index --partitions 1 --partitioner kafka")
    uses_added_partitions(table, "produce {}")


@piped
def piped_load_overwrites_the_newer_values_of_added_partitions(table: Table) -> None:
    """The latest write of a key counts, whichever partition has it, and also after a crash."""
    create(table)
    pipe = Pipe(table, "batch-put -c {}")
    pipe.store(KEYS)
    table.alter("--partitions 4")
    table.put("mnop")
    pipe.store("mnop")
    pipe.finish()
    same(table.scan(), table.keys)
    table.crash()
    same(table.scan(), table.keys)


@piped
def piped_conditional_load_uses_added_partitions(table: Table) -> None:
    """It writes each key with a request of its own."""
    create(table)
    stores_each_value_once(table, "batch-put -c {} --if-absent")
    same(places(table, NEW_KEYS), hashed(table, NEW_KEYS))


@piped
def piped_conditional_load_continues_after_a_crash(table: Table) -> None:
    """Its description expires, and its connection is broken."""
    create(table)
    pipe = Pipe(table, "batch-put -c {} --if-absent")
    pipe.store(KEYS)
    table.crash()
    grow(table)
    pipe.store(NEW_KEYS)
    pipe.finish()
    table.check()


@piped
def piped_conditional_load_does_not_write_to_a_replacement(table: Table) -> None:
    """The renewed description is of another collection with the same name."""
    create(table)
    pipe = Pipe(table, "batch-put -c {} --if-absent")
    pipe.store(KEYS)
    table.run("collection drop {} --confirm {}")
    create(table)
    time.sleep(EXPIRY_SECONDS)
    pipe.send("m")
    pipe.process.communicate(timeout=TIME_LIMIT_SECONDS)
    expect(pipe.process.returncode, "exit code 0, although the first keys were dropped")
    same(table.scan(), {})


@piped
def atomic_load_succeeds_if_partitions_are_added_during_its_input(table: Table) -> None:
    """The commit follows the end of the input."""
    started(table)
    pipe = Pipe(table, "batch-put -c {} --atomic")
    pipe.send(NEW_KEYS)
    grow(table)
    pipe.finish()
    same(places(table, NEW_KEYS), hashed(table, NEW_KEYS))


@piped
def http_appends_are_stored_once_while_partitions_are_added(table: Table) -> None:
    """The collection has no index."""
    table.run("collection create {} --no-index --partitions 1")
    api = Api(table)
    api.append()
    with api.busy(1):
        grow(table)
    same(api.uncertain, set())
    api.check()


def transfer(table: Table, number: int) -> None:
    """Makes a node the leader of all shards."""
    wait_until("leadership is transferred", lambda: table.attempt(f"leader transfer --to {number}").returncode == 0)


@replicated
def http_puts_succeed_during_leader_changes_and_an_expiry(table: Table) -> None:
    """Each value is stored once."""
    keys = started(table, table.cluster.nodes[2])
    with keys.busy() as failures:
        transfer(table, 1)
        grow(table)
        transfer(table, 2)
    same(failures, [])
    check_once(table, keys.acknowledged)
    table.check()


@replicated
def http_puts_are_stored_once_if_the_leader_is_killed_before_an_expiry(table: Table) -> None:
    """The new leader reports the added partitions."""
    leader, _, follower = table.cluster.nodes
    keys = started(table, follower)
    transfer(table, 1)
    with keys.busy():
        table.alter("--partitions 4")
        leader.kill()
        time.sleep(EXPIRY_SECONDS)
    keys.put(KEYS + NEW_KEYS)
    leader.start().ready()
    check_once(table, keys.acknowledged)
    same(places(table, NEW_KEYS), hashed(table, NEW_KEYS))
    table.check()


@replicated
def conditional_load_and_lock_continue_after_the_node_of_their_lookups_is_killed(table: Table) -> None:
    """That node is not the leader, so only the renewal of the description needs it."""
    table.run("collection create {} --partitions 1 --partitioner kafka")
    home, *others = table.cluster.nodes
    transfer(table, 2)
    with locked(table, "z"):
        pipe = Pipe(table, f"batch-put -c {{}} --if-absent -s {home.server}")
        pipe.store(KEYS)
        home.kill()
        grow(table)
        pipe.store(NEW_KEYS)
    pipe.process.communicate(timeout=TIME_LIMIT_SECONDS)
    same(pipe.process.returncode, 0)
    home.start().ready()
    same(table.scan(f"-s {others[0].server}"), table.keys)


@replicated
def each_node_writes_a_key_to_the_same_partition(table: Table) -> None:
    """Their descriptions have different ages."""
    create(table)
    writers = [Keys(table, node) for node in table.cluster.nodes]
    writers[0].put(KEYS)
    table.alter("--partitions 4")
    for number, key in enumerate(NEW_KEYS + KEYS):
        for turn in range(3):
            writers[(number + turn) % 3].put(key)
    same({key: found for key, found in places(table, KEYS + NEW_KEYS).items() if len(found) != 1}, {})
    same(len(rows(table.run("get -c {} m --history -o ndjson"))), 3)
    table.check()


@situation
def key_that_a_load_has_written_to_two_partitions_stays_deleted(table: Table) -> None:
    """Compaction removes the tombstone from one partition, and the node then rebuilds its index."""
    started(table, options="--cleanup compact --tombstone-retention 1s")
    table.alter("--partitions 4")
    pipe = Pipe(table, "batch-put -c {}")
    pipe.send(KEYS)
    pipe.finish()
    table.delete(KEYS[1:])
    table.remove_tombstones()
    table.crash()
    same(table.scan(), table.keys)


@situation
def key_that_a_client_from_before_the_client_partitioner_deletes_stays_deleted(table: Table) -> None:
    """The value is in an added partition, which that client does not know."""
    table.run("collection create {} --partitions 1 --partitioner kafka --cleanup compact --tombstone-retention 1s")
    keys = Keys(table)
    keys.put("a")
    table.alter("--partitioner client")
    grow(table)
    table.put("nop")
    keys.delete("nop")
    table.remove_tombstones()
    table.crash()
    table.check()
