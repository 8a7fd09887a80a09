"""A reader continues if compaction has removed only replaced tombstones, and is refused if it would keep a deleted key.

A situation gives each history a collection of its own. These collections share their sweeps, crashes and waits.
"""

import contextlib
import json
import struct
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from lib.kafka_wire import ADD_PARTITIONS, END_TRANSACTION, INIT_PRODUCER, Connection, Producer, array, batch, check, string
from lib.nodes import Cluster, expect, free_addresses, wait_until

from .deletions import MISSED
from .groups import SMALL, Group
from .mirrors import source_option
from .readers import let_retention_pass
from .table import COMPACT, RANGES, Consumer, Reader, Table, Watcher, replay, rows, same

young = Group("young_replaced_tombstones", "--shards 2")
old = Group("old_replaced_tombstones", "--shards 2")
copied = Group("copied_replaced_tombstones", has_second_cluster=True)
swept = Group("swept_replaced_tombstones", "--clean-every 1s")
replicated = Group("replicated_replaced_tombstones", nodes=3)
GROUPS = old, young, copied, swept, replicated

KEY = "n"
OTHER = "c"
LONG = "--tombstone-retention 1h"
REFUSALS = MISSED, "too old", "the valid offsets are"
KINDS = {
    "indexed": "--partitions 1",
    "plain": "--partitions 1 --no-index",
    "ranges": f"{RANGES} --movable",
    "client": "--partitions 2 --partitioner kafka --colocate",
}

# Each word is a method of `Case`, or `clean` or `crash`. The readers have read a value of the key before the first word.
BASIC = ["delete", "delete put", "delete put delete", "delete clean put", "delete put clean delete"]
HISTORIES = {
    "plain": [*BASIC, "delete delete", "delete delete put", "delete abort", "delete commit", "delete put clean truncate"],
    "indexed": [
        *BASIC,
        "delete put delete put",
        "delete put clean crash delete put",
        "delete clean crash put",
        "delete put clean crash delete",
        "delete_and_put",
        "delete read put",
        "delete put delete_other",
        "delete_other delete put",
        "delete_other read delete put clean",
        "expire put",
        "delete put clean expire",
        "delete put clean truncate",
        "delete put clean await_retention",
        "delete abort",
        "delete abort put",
        "delete commit",
        "commit_deletion put",
    ],
    "ranges": [
        "delete put split",
        "split delete put",
        "delete split put",
        "delete put split put",
        "delete put clean split delete",
        "delete put clean split truncate_child",
        "delete put move",
        "delete put clean move delete",
    ],
    "client": ["delete put", "delete put clean delete", "put_elsewhere read delete_elsewhere put_elsewhere"],
}
# The readers are before the log start.
TRIMS = {"truncate", "truncate_child", "await_retention"}
# An old tombstone counts as a deletion even if it is replaced. It can become old if the value is in a later segment or partition.
REPLACED_LATE = {"delete split put", "delete clean put", "delete clean crash put"}


class PlainWatcher(Watcher):
    """A watch without previous values."""

    def command(self) -> str:
        """Returns the command that continues after the token."""
        return super().command().replace(" --prev-value", "")

    def take(self, output: str) -> list[dict[str, object]]:
        """Applies events."""
        events = rows(output)
        replay(self.keys, events)
        self.token = events[-1]["token"] if events else self.token
        return events


class Member(Consumer):
    """The only member of a group, which starts with the copy of another reader and does not read yet."""

    def __init__(self, table: Table, group: str, original: Reader) -> None:
        self.table, self.group, self.keys = table, group, dict(original.keys)


@dataclass
class Case:
    """A collection, the history of one of its keys, and readers that have stopped before that history."""

    table: Table
    kind: str
    history: str
    broker: str = ""

    def begin(self) -> None:
        """Creates the collection and its readers."""
        self.table.run(f"collection create {{}} {COMPACT} {LONG} {KINDS[self.kind]}")
        if self.kind == "client":
            self.table.alter("--partitioner client")
        self.produce(*((key, self.table.new_value()) for key in ("a", OTHER, KEY, "x")))
        self.consumer = Consumer(self.table)
        self.watchers = [] if self.kind == "plain" else [Watcher(self.table), PlainWatcher(self.table)]

    def produce(self, *records: tuple[str, str | None], partition: int = 0) -> None:
        """Appends one batch."""
        lines = [{"key": key, "value": value} for key, value in records]
        option = f"--partition {partition}" if self.kind == "client" else ""
        self.table.cluster.run(f"produce {self.table.name} --format jsonl {option}", "\n".join(map(json.dumps, lines)) + "\n")
        replay(self.table.keys, lines)

    def put(self) -> None:
        """Writes a new value."""
        self.produce((KEY, self.table.new_value()))

    def delete(self) -> None:
        """Writes a tombstone."""
        self.produce((KEY, None))

    def delete_and_put(self) -> None:
        """Writes a tombstone and a value in one batch."""
        self.produce((KEY, None), (KEY, self.table.new_value()))

    def delete_other(self) -> None:
        """Deletes another key permanently."""
        self.table.delete(OTHER)

    def put_elsewhere(self) -> None:
        """Writes a value to the second partition."""
        self.produce((KEY, self.table.new_value()), partition=1)

    def delete_elsewhere(self) -> None:
        """Writes a tombstone to the second partition."""
        self.produce((KEY, None), partition=1)

    def expire(self) -> None:
        """Makes the node write the tombstone."""
        self.table.run(f"expire -c {{}} {KEY} --in 1ms")
        del self.table.keys[KEY]
        wait_until("the key has a tombstone", lambda: KEY not in replay({}, self.table.log()))

    def read(self) -> None:
        """Lets the readers catch up."""
        for reader in self.consumer, *self.watchers:
            reader.follow()

    def truncate(self) -> None:
        """Removes all records."""
        self.table.run("collection truncate {} --before latest --drop-unread --yes")
        self.table.keys.clear()

    def await_retention(self) -> None:
        """Waits until a retention has removed every value."""
        self.delete_other()
        self.table.alter("--retention 1s")
        self.table.keys.clear()
        wait_until("the values are removed", lambda: not any(it["value"] for it in self.table.log()))
        self.table.alter("--retention none")

    def split(self) -> None:
        """Gives the key to a child."""
        self.table.split(0, "m")

    def truncate_child(self) -> None:
        """Removes the child's range from the parent too."""
        self.table.put("x")
        self.table.run("collection truncate {} --before latest --partition 1 --drop-unread --yes")
        self.table.keys = {key: value for key, value in self.table.keys.items() if key < "m"}

    def move(self) -> None:
        """Moves the partition to both shards in turn."""
        for shard in 1, 2:
            self.table.run(f"partition move {{}}:0 --to-shard {shard} --wait")

    @contextlib.contextmanager
    def transaction(self, value: str | None, commits: bool) -> Iterator[None]:
        """Writes the key in a Kafka transaction, which is open inside of the block."""
        name = self.table.name
        with contextlib.closing(Connection(self.broker)) as connection:
            response = connection.ask(INIT_PRODUCER, 1, string(name) + struct.pack(">i", 900_000))
            _, code, number, epoch = struct.unpack(">ihqh", response)
            check(code)
            producer, head = Producer(name, number, epoch), string(name) + struct.pack(">qh", number, epoch)
            added = array([string(name) + array([struct.pack(">i", 0)])])
            check(struct.unpack(">h", connection.ask(ADD_PARTITIONS, 1, head + added)[-2:])[0])
            connection.produce(name, 1, batch([(KEY.encode(), value.encode() if value else None)], producer), producer)
            yield
            check(struct.unpack(">ih", connection.ask(END_TRANSACTION, 1, head + struct.pack(">?", commits)))[1])
        wait_until("the transaction has ended", lambda: name not in self.table.run("transaction list"))
        if commits:
            replay(self.table.keys, [{"key": KEY, "value": value}])

    def commit(self) -> None:
        """Commits a value."""
        with self.transaction(self.table.new_value(), commits=True):
            pass

    def abort(self) -> None:
        """Aborts a value."""
        with self.transaction(self.table.new_value(), commits=False):
            pass

    def commit_deletion(self) -> None:
        """Commits a tombstone."""
        with self.transaction(None, commits=True):
            pass

    def is_trimmed(self) -> bool:
        """Returns whether the history has moved a log start past the readers."""
        return not TRIMS.isdisjoint(self.history.split())

    def must_refuse(self, are_old: bool) -> bool:
        """Returns whether the stopped readers have a key whose deletion is no longer in the log."""
        return self.is_trimmed() or (are_old and not self.consumer.keys.keys() <= self.table.keys.keys())

    def has_replaced_tombstone(self) -> bool:
        """Returns whether the log has a tombstone before another record of its key and partition."""
        log = self.table.log()
        last = {(it["partition"], it["key"]): it["offset"] for it in log}
        return any(it["value"] is None and it["offset"] < last[it["partition"], it["key"]] for it in log)


class Trial:
    """Histories that run side by side."""

    def __init__(self, table: Table, histories: dict[str, list[str]], broker: str = "") -> None:
        self.table, self.are_old = table, False
        self.failures: list[str] = []
        pairs = [(kind, history) for kind, some in histories.items() for history in some]
        self.cases = [
            Case(Table(table.cluster, f"{table.name}-case{number:02}", table.second), *pair, broker)
            for number, pair in enumerate(pairs)
        ]
        for case in self.cases:
            case.begin()

    def write(self) -> None:
        """Writes the histories. Each waits at a step that concerns the whole cluster, until the others have reached it too."""
        remaining = [(case, case.history.split()) for case in self.cases]
        shared = {"clean": self.table.sweep, "crash": self.table.crash}
        while any(words for _, words in remaining):
            for case, words in remaining:
                while words and words[0] not in shared:
                    getattr(case, words.pop(0))()
            for word, action in shared.items():
                if [words.pop(0) for _, words in remaining if words[:1] == [word]]:
                    action()

    def remove_replaced(self, sweep: Callable[[], None]) -> None:
        """Removes the replaced tombstones, and keeps the others."""
        self.repeat(sweep, Case.has_replaced_tombstone)

    def remove_all(self, sweep: Callable[[], None]) -> None:
        """Removes all tombstones under a short retention. It is raised again, so that no token is refused for its age alone."""
        for case in self.cases:
            case.table.alter("--tombstone-retention 1s")
        self.repeat(sweep, lambda case: any(it["value"] is None for it in case.table.log()))
        let_retention_pass(self.table)
        for case in self.cases:
            case.table.alter(LONG)
        self.are_old = True

    def repeat(self, sweep: Callable[[], None], is_waiting: Callable[[Case], bool]) -> None:
        """Sweeps until no collection is waiting."""
        waiting = list(self.cases)

        def is_done() -> bool:
            sweep()
            while waiting and not is_waiting(waiting[-1]):
                waiting.pop()
            return not waiting

        wait_until("the tombstones are removed", is_done)

    @contextlib.contextmanager
    def noting(self, case: Case, what: str) -> Iterator[None]:
        """Records a failure, so that the other histories are still checked."""
        try:
            yield
        except SystemExit as error:
            self.failures.append(f"{case.kind}, '{case.history}', {what}: {error}")

    def judge(self, case: Case, reader: Reader, what: str) -> None:
        """Checks that a reader is refused if it has missed a deletion, and otherwise arrives at the keys of the collection."""
        with self.noting(case, what):
            done = reader.table.attempt(reader.command())
            if done.returncode:
                self.check_refusal(case, done.stderr)
            else:
                copy = dict(reader.keys)
                reader.take(done.stdout)
                arrived, reader.keys = reader.keys, copy
                expect(arrived == case.table.keys, f"exit code 0, with {arrived} instead of {case.table.keys}; {done.stderr}")

    def check_refusal(self, case: Case, message: str) -> None:
        """Checks that a refusal has a reason."""
        is_allowed = case.must_refuse(self.are_old) or (self.are_old and case.history in REPLACED_LATE)
        expect(is_allowed, f"refused, although it has missed nothing: {message}")
        expect(any(words in message for words in REFUSALS), f"another error: {message}")

    def judge_resets(self) -> None:
        """Checks a copy and a shift of each group's offsets."""
        for case in self.cases:
            if case.is_trimmed():
                continue
            with self.noting(case, "shifted offset"):
                done = case.table.attempt("reset-offset {} --all-topics --shift-by -1 --dry-run")
                if done.returncode:
                    self.check_refusal(case, done.stderr)
                else:
                    expect(not case.must_refuse(self.are_old), "the shift is accepted")
            with self.noting(case, "copied offset"):
                done = case.table.attempt("reset-offset {}-copy --all-topics --to-group {} --allow-new --yes")
                if done.returncode:
                    self.check_refusal(case, done.stderr)
                else:
                    self.judge(case, Member(case.table, f"{case.table.name}-copy", case.consumer), "copied offset")

    def judge_readers(self, cases: Sequence[Case] = ()) -> None:
        """Checks the groups and the watches."""
        for case in cases or self.cases:
            for reader in case.consumer, *case.watchers:
                self.judge(case, reader, type(reader).__name__)

    def mirror(self, options: str = "") -> str:
        """Copies all collections to the second cluster, and returns the messages."""
        line = f"mirror run '{{}}-case*' {source_option(self.table)} --exit-at-end {options}"
        return self.table.at(self.table.second).attempt(line).stderr

    def judge_mirrors(self, messages: str) -> None:
        """Checks the keys of each mirror, and its copy of the group."""
        for case in self.cases:
            target = case.table.at(self.table.second)
            with self.noting(case, "mirror"):
                same(replay({}, target.log()), case.table.keys)
                refusal = "".join(line for line in messages.splitlines() if case.table.name in line and MISSED in line)
                if refusal:
                    self.check_refusal(case, refusal)
                else:
                    target.run("consumer describe {}")
                    self.judge(case, Member(target, case.table.name, case.consumer), "mirrored group")

    def finish(self) -> None:
        """Reports all failures, and drops the collections, so that later sweeps have less work."""
        expect(not self.failures, "\n".join(["", *self.failures]))
        for case in self.cases:
            case.table.run("collection drop {} --confirm {}")


def serve_kafka(table: Table) -> str:
    """Restarts the node with a Kafka listener unless it has one, and returns that address."""
    node = table.cluster.nodes[0]
    if "--kafka" not in node.options:
        node.stop()
        node.options += ["--kafka", *free_addresses(1)]
        node.start().ready()
    return node.options[node.options.index("--kafka") + 1]


@young
def readers_continue_after_the_removal_of_replaced_tombstones(table: Table) -> None:
    """All other tombstones are within their retention, so only a trim may stop a reader."""
    trial = Trial(table, HISTORIES, serve_kafka(table))
    trial.write()
    trial.remove_replaced(table.sweep)
    trial.judge_readers()
    trial.finish()


@old
def readers_are_refused_only_for_a_key_that_stays_deleted(table: Table) -> None:
    """All tombstones are removed, the commits are older than the retention, and the node has crashed since."""
    trial = Trial(table, HISTORIES, serve_kafka(table))
    trial.write()
    trial.remove_all(table.sweep)
    table.crash()
    trial.judge_resets()
    trial.judge_readers()
    trial.finish()


@copied
def lagging_mirrors_continue_after_the_removal_of_replaced_tombstones(table: Table) -> None:
    """Both clusters remove them before the groups are copied."""
    trial = Trial(table, {"indexed": BASIC, "plain": BASIC[1:3]})
    trial.mirror("--skip-groups '*'")
    trial.write()
    trial.mirror("--skip-groups '*'")
    table.second.run("clean --removable")
    for case in trial.cases[1::2]:
        case.delete_and_put()
    trial.remove_replaced(table.sweep)
    trial.judge_mirrors(trial.mirror())
    trial.finish()


@copied
def mirror_refuses_a_group_only_for_a_key_that_stays_deleted(table: Table) -> None:
    """The source has removed all tombstones before the first copy."""
    trial = Trial(table, {"indexed": BASIC, "plain": BASIC[1:3]})
    trial.write()
    trial.remove_all(table.sweep)
    trial.judge_mirrors(trial.mirror())
    trial.finish()


@copied
def restored_groups_are_refused_only_for_a_key_that_stays_deleted(table: Table) -> None:
    """The backup is from after the removal of the replaced tombstones, and the restored node removes the others."""
    trial = Trial(table, {"indexed": BASIC})
    trial.write()
    trial.remove_replaced(table.sweep)
    table.run("backup create {}.backup")
    with contextlib.closing(Cluster(table.cluster.binary, 1, *SMALL)) as cluster:
        table.run(f"backup restore {{}}.backup --data-dir {cluster.nodes[0].dir}")
        cluster.nodes[0].start().ready()
        trial.table = table.at(cluster)
        for case in trial.cases:
            case.table.cluster, case.watchers = cluster, []
        trial.remove_all(trial.table.sweep)
        trial.judge_readers()
        trial.finish()


@young
def revert_and_history_do_not_skip_a_replaced_tombstone_silently(table: Table) -> None:
    """The key was deleted before the load, which the log no longer shows."""
    table.create(f"{COMPACT} {LONG} --partitions 1")
    table.delete(KEY)
    load = table.sync(KEY)
    table.erase()
    done = table.attempt(f"get -c {{}} {KEY} --history -o ndjson")
    same([it["value"] for it in rows(done.stdout)], [table.keys[KEY]])
    expect("missing" in done.stderr, f"no warning: {done.stderr}")
    table.refuses_revert(load)


@swept
def periodic_sweep_refuses_readers_only_for_a_key_that_stays_deleted(table: Table) -> None:
    """No command cleans these collections."""
    trial = Trial(table, dict.fromkeys(("indexed", "plain"), ["delete", "delete_and_put", "delete_and_put delete"]))
    trial.write()
    trial.remove_all(lambda: None)
    trial.judge_readers()
    trial.finish()


@replicated
def each_leader_refuses_readers_only_for_a_key_that_stays_deleted(table: Table) -> None:
    """Each node has cleaned its own replica, and is stopped once."""
    trial = Trial(table, {"indexed": ["delete put", "delete put clean delete"] * 3})
    trial.write()
    trial.remove_all(table.sweep)
    table.sweep()
    for number, node in enumerate(table.cluster.nodes):
        node.stop()
        trial.judge_readers(trial.cases[2 * number : 2 * number + 2])
        node.start().ready()
    trial.finish()


@copied
def watch_is_refused_for_a_deletion_between_aborted_transactions(table: Table) -> None:
    """Cleaning joins two aborted runs across the removed tombstone, so the watch did not see a gap and kept the key."""
    trial = Trial(table, {"indexed": ["abort delete abort", "abort delete put delete abort"]}, serve_kafka(table))
    trial.write()
    trial.remove_all(table.sweep)
    trial.judge_readers()
    trial.finish()
