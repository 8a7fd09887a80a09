"""A watch passes aborted Kafka transactions without a message, and is refused if compaction has removed a deletion among them."""

import contextlib
import http.client
import json
import signal
import struct
import uuid
from collections.abc import Iterator

from lib.kafka_wire import (
    ADD_PARTITIONS,
    END_TRANSACTION,
    INIT_PRODUCER,
    PRODUCE,
    Connection,
    Producer,
    array,
    batch,
    check,
    string,
)
from lib.nodes import TIME_LIMIT_SECONDS, expect, kill, wait_until

from .added_partitions import transfer
from .groups import Group
from .replaced_tombstones import KEY, KINDS, LONG, Case, Trial, serve_kafka
from .table import COMPACT, Keys, Row, Table, replay, rows, same

resumed = Group("resumed_aborted_watches", "--shards 2")
running = Group("running_aborted_watches", "--shards 2", has_second_cluster=True)
replicated = Group("replicated_aborted_watches", nodes=3)
GROUPS = resumed, running, replicated

BRIEF = "--tombstone-retention 1s"
TOO_OLD = "the watch token is too old"
LAST_KEY = "n-last"
OPTIONS = KINDS | {"movable": "--partitions 1 --movable"}

# Each word is a method of `History`, or `clean` or `crash`. All tombstones are removed at `|`, and again at the end.
MISSED = {
    "indexed": [
        "abort delete",
        "abort abort delete abort abort",
        "abort delete abort insert",
        "insert abort delete abort",
        "abort commit_deletion abort",
        "abort expire abort",
        "abort delete clean crash abort",
        "abort delete | abort",
        "abort put abort delete abort",
        "abort_deletion delete abort_deletion",
        "abort read delete abort",
        "delete_in_transaction abort",
        "abort delete abort | abort put_other crash",
        "delete read put read | abort delete abort",
    ],
    "movable": ["move abort delete abort", "abort delete abort move", "abort delete move abort"],
    "client": ["abort_elsewhere delete_elsewhere abort_elsewhere", "grow abort_added delete_added abort_added"],
}
NOT_MISSED = {
    "indexed": [
        "abort abort",
        "abort_deletion",
        "abort insert abort",
        "abort delete read abort",
        "abort delete abort read | abort put",
        "abort commit_deletion read abort commit",
        "abort expire read abort crash",
        "abort delete abort | restart abort insert",
        "abort delete abort | recreate abort insert",
    ],
    "movable": ["abort delete read abort | move abort insert", "abort move abort insert"],
    "client": ["delete read abort_elsewhere abort", "delete read | grow abort_added"],
}


class Watch:
    """A watch that stores the token of its last event, and a copy of the keys with its prefix."""

    def __init__(self, table: Table, prefix: str = "", options: str = "") -> None:
        self.table, self.prefix, self.options, self.token = table, prefix, options, ""
        self.keys: Keys = {}

    def command(self) -> str:
        """Returns the command that continues after the token."""
        start = f"--from {self.token}" if self.token else "--initial"
        return f"watch -c {self.table.name} {self.prefix} {start} {self.options} -o ndjson"

    def take(self, events: list[Row]) -> None:
        """Applies events, and checks that a previous value is either missing or right."""
        for event in events:
            expect(event.get("prev_value") in (None, self.keys.get(event["key"])), f"a wrong previous value: {event}")
            replay(self.keys, [event])
            self.token = event["token"]

    def wanted(self) -> Keys:
        """Returns the keys that the copy must have."""
        return {key: value for key, value in self.table.keys.items() if key.startswith(self.prefix)}

    def follow(self) -> str:
        """Reads up to the end, checks the copy, and returns the messages."""
        done = self.table.attempt(f"{self.command()} --exit-at-end")
        expect(done.returncode == 0, f"exit code {done.returncode}: {done.stderr}")
        self.take(rows(done.stdout))
        same(self.keys, self.wanted())
        return done.stderr

    def continues(self) -> None:
        """Checks that the watch reaches the end without a warning."""
        messages = self.follow()
        expect("warning" not in messages, messages)

    def is_refused(self) -> None:
        """Checks that the watch is refused, also if it resumes after the events that it has printed before the refusal."""
        for _ in range(2):
            done = self.table.attempt(f"{self.command()} --exit-at-end")
            expect(done.returncode == 3 and TOO_OLD in done.stderr, f"exit code {done.returncode}: {done.stderr}")
            self.take(rows(done.stdout))
            if not done.stdout:
                break


class LiveWatch(Watch):
    """A watch that keeps running. It has printed the current keys."""

    def __init__(self, table: Table, prefix: str = "", options: str = "") -> None:
        super().__init__(table, prefix, options)
        self.output, self.messages = (table.cluster.home / uuid.uuid4().hex for _ in range(2))
        script = f'exec "$0" {self.command()} >{self.output} 2>{self.messages}'
        self.output.touch()
        self.process = table.cluster.spawn("sh", "-c", script, table.cluster.binary)
        self.events: list[Row] = []
        self.arrives()

    def arrives(self) -> None:
        """Waits until the output leads to the current keys."""

        def has_arrived() -> bool:
            if self.process.poll() is not None:
                raise SystemExit(f"FAILED: the watch has exited: {self.messages.read_text()}")
            events = rows(self.output.read_text().rpartition("\n")[0])
            self.take(events[len(self.events) :])
            self.events = events
            return self.keys == self.wanted()

        wait_until("the watch has the current keys", has_arrived)


@contextlib.contextmanager
def event_stream(table: Table, token: str) -> Iterator[http.client.HTTPResponse]:
    """Opens a watch through HTTP. Without a token, it begins with the current keys."""
    with contextlib.closing(http.client.HTTPConnection(table.cluster.nodes[0].http, timeout=TIME_LIMIT_SECONDS)) as connection:
        headers = {"Accept": "text/event-stream"} | ({"Last-Event-ID": token} if token else {})
        connection.request("GET", f"/v1/collections/{table.name}/keys", headers=headers)
        response = connection.getresponse()
        same(response.status, 200)
        yield response


def read_events(response: http.client.HTTPResponse, keys: Keys, last: str = LAST_KEY) -> Keys | None:
    """Applies events up to that of a key, and returns the keys. Returns `None` if the token is refused."""
    for line in response:
        if line.startswith(b"data: "):
            event = json.loads(line.removeprefix(b"data: "))
            if "error" in event:
                same(event["error"]["code"], "token_too_old")
                return None
            replay(keys, [event])
            if event["key"] == last:
                return keys
    raise SystemExit("FAILED: the stream has ended without an error")


class History(Case):
    """A collection with aborted transactions, and watches that have stopped before them."""

    def begin(self) -> None:
        """Creates the collection and its watches."""
        self.table.run(f"collection create {{}} {COMPACT} {LONG} {OPTIONS[self.kind]}")
        if self.kind == "client":
            self.table.alter("--partitioner client")
        self.produce(*((key, self.table.new_value()) for key in ("a", "n-kept", KEY, "x")))
        self.restart()

    def restart(self) -> None:
        """Starts the watches with the current keys."""
        self.watches = [Watch(self.table), Watch(self.table, KEY, "--prev-value")]
        self.read()

    def read(self) -> None:
        """Lets the watches catch up."""
        for watch in self.watches:
            watch.continues()

    def recreate(self) -> None:
        """Replaces the collection by another with the same name."""
        self.table.run("collection drop {} --confirm {}")
        self.table.keys.clear()
        self.begin()

    def insert(self) -> None:
        """Writes a new key."""
        self.produce((f"n-{uuid.uuid4().hex}", self.table.new_value()))

    def put_other(self) -> None:
        """Replaces the value of another key."""
        self.produce(("x", self.table.new_value()))

    def grow(self) -> None:
        """Adds a third partition."""
        self.table.alter("--partitions 3")

    def delete_added(self) -> None:
        """Writes a tombstone to the third partition."""
        self.produce((KEY, None), partition=2)

    def abort_in(self, partition: int, value: bytes | None = b"aborted") -> None:
        """Aborts a record of the key in one partition."""
        name = self.table.name
        with contextlib.closing(Connection(self.broker)) as connection:
            response = connection.ask(INIT_PRODUCER, 1, string(name) + struct.pack(">i", 900_000))
            _, code, number, epoch = struct.unpack(">ihqh", response)
            check(code)
            head, place = string(name) + struct.pack(">qh", number, epoch), struct.pack(">i", partition)
            check(struct.unpack(">h", connection.ask(ADD_PARTITIONS, 1, head + array([string(name) + array([place])]))[-2:])[0])
            data = batch([(KEY.encode(), value)], Producer(name, number, epoch))
            topics = array([string(name) + array([place + struct.pack(">i", len(data)) + data])])
            response = connection.ask(PRODUCE, 3, string(name) + struct.pack(">hi", -1, TIME_LIMIT_SECONDS * 1000) + topics)
            check(struct.unpack(">hqqi", response[-22:])[0])
            check(struct.unpack(">ih", connection.ask(END_TRANSACTION, 1, head + b"\0"))[1])
        wait_until("the transaction has ended", lambda: name not in self.table.run("transaction list"))

    def abort_elsewhere(self) -> None:
        """Aborts a value in the second partition."""
        self.abort_in(1)

    def abort_added(self) -> None:
        """Aborts a value in the third partition."""
        self.abort_in(2)

    def abort_deletion(self) -> None:
        """Aborts a tombstone."""
        self.abort_in(0, None)

    def delete_in_transaction(self) -> None:
        """Writes a tombstone while a transaction is open, which is then aborted."""
        with self.transaction(self.table.new_value(), commits=False):
            self.delete()


class Histories(Trial):
    """Histories that run side by side."""

    def __init__(self, table: Table, histories: dict[str, list[str]], broker: str) -> None:
        super().__init__(table, {})
        pairs = [(kind, history) for kind, some in histories.items() for history in some]
        self.histories = [
            History(Table(table.cluster, f"{table.name}-case{number:02}", table.second), *pair, broker)
            for number, pair in enumerate(pairs)
        ]
        for case in self.histories:
            case.begin()

    def play(self) -> None:
        """Writes both parts of each history, and removes the tombstones after each part."""
        whole = [case.history for case in self.histories]
        parts = [history.rpartition("|") for history in whole]
        for step in 0, 2:
            for case, part in zip(self.histories, parts, strict=True):
                case.history = part[step]
            self.cases = [case for case in self.histories if case.history]
            self.write()
            self.purge()
        for case, history in zip(self.histories, whole, strict=True):
            case.history = history

    def purge(self) -> None:
        """Removes all tombstones. The retention is raised again, so that no token is refused for its age alone."""
        for case in self.cases:
            case.table.alter(BRIEF)
        self.repeat(self.table.sweep, lambda case: any(it["value"] is None for it in case.table.log()))
        for case in self.cases:
            case.table.alter(LONG)

    def judge_watches(self, case: History, has_missed: bool) -> None:
        """Checks the stopped watches, and for one partition also a watch through HTTP."""
        token, keys = case.watches[0].token, dict(case.watches[0].keys)
        for watch in case.watches:
            with self.noting(case, watch.command()):
                (watch.is_refused if has_missed else watch.continues)()
        if case.kind == "indexed":
            case.produce((LAST_KEY, case.table.new_value()))
            with self.noting(case, "HTTP"), event_stream(case.table, token) as response:
                same(read_events(response, keys), None if has_missed else case.table.keys)


def single(table: Table) -> tuple[Histories, History]:
    """Returns one collection whose history the situation writes."""
    trial = Histories(table, {"indexed": [""]}, serve_kafka(table))
    trial.cases = list(trial.histories)
    return trial, trial.histories[0]


def enclose_deletion(case: History) -> None:
    """Deletes the key between two aborted transactions."""
    case.abort()
    case.delete()
    case.abort()


@resumed
def watch_is_refused_for_each_deletion_among_aborted_transactions(table: Table) -> None:
    """The hint of the refusal works."""
    trial = Histories(table, MISSED, serve_kafka(table))
    trial.play()
    for case in trial.histories:
        trial.judge_watches(case, has_missed=True)
        with trial.noting(case, "--initial"):
            Watch(case.table).continues()
    trial.finish()


@running
def watch_passes_aborted_transactions_if_it_has_missed_no_deletion(table: Table) -> None:
    """The tokens are older than the tombstone retention."""
    trial = Histories(table, NOT_MISSED, serve_kafka(table))
    trial.play()
    for case in trial.histories:
        case.table.alter(BRIEF)
        trial.judge_watches(case, has_missed=False)
    trial.finish()


@running
def live_watches_are_not_disturbed_by_the_removal(table: Table) -> None:
    """They have a prefix, print previous values, or use HTTP. Each receives every change once."""
    trial, case = single(table)
    watches = [LiveWatch(case.table), LiveWatch(case.table, KEY), LiveWatch(case.table, options="--prev-value")]
    counts, values = [len(watch.events) for watch in watches], [case.table.keys[KEY]]
    with event_stream(case.table, "") as response:
        keys = read_events(response, {}, "x") or {}
        enclose_deletion(case)
        for watch in watches:
            watch.arrives()
        same(read_events(response, keys, KEY), case.table.keys)
        trial.purge()
        for _ in range(2):
            case.abort()
            case.put()
            values.append(case.table.keys[KEY])
            same(read_events(response, keys, KEY), case.table.keys)
    for watch, count in zip(watches, counts, strict=True):
        watch.arrives()
        same([it["value"] for it in watch.events[count:]], [None, *values[1:]])
        same(watch.messages.read_text(), "")
        kill(watch.process)
    same([it["prev_value"] for it in watches[2].events[-3:]], [values[0], None, values[1]])


@running
def suspended_and_interrupted_watches_are_refused_only_after_a_deletion(table: Table) -> None:
    """The interrupted watches have printed only some initial keys. The node restarts, so that no connection buffers a change."""
    trial = Histories(table, {"indexed": ["abort delete abort", "abort insert abort"]}, serve_kafka(table))
    stale, intact = (LiveWatch(case.table) for case in trial.histories)
    interrupted = [Watch(case.table) for case in trial.histories]
    for begun in interrupted:
        begun.take(rows(table.run(f"{begun.command()} -n 2")))
    for watch in stale, intact:
        watch.process.send_signal(signal.SIGSTOP)
    table.crash()
    trial.play()
    for watch in stale, intact:
        watch.process.send_signal(signal.SIGCONT)
    same(stale.process.wait(TIME_LIMIT_SECONDS), 3)
    expect(TOO_OLD in stale.messages.read_text(), stale.messages.read_text())
    intact.arrives()
    expect("compaction" not in intact.messages.read_text(), intact.messages.read_text())
    kill(intact.process)
    interrupted[0].is_refused()
    interrupted[1].continues()


@running
def watch_receives_a_young_deletion_and_can_start_in_an_open_transaction(table: Table) -> None:
    """The second watch starts directly after the removed tombstone and its aborted run."""
    trial, case = single(table)
    enclose_deletion(case)
    table.sweep()
    case.read()
    trial.purge()
    with case.transaction(case.table.new_value(), commits=False):
        watch = LiveWatch(case.table, options="--prev-value")
        case.insert()
    watch.arrives()
    same(watch.messages.read_text(), "")
    kill(watch.process)


def watch_mirror(trial: Histories) -> Watch:
    """Copies the only collection, starts a watch of the mirror, and then writes and copies the history."""
    trial.cases = list(trial.histories)
    table = trial.cases[0].table
    trial.mirror()
    watch = Watch(table.at(table.second))
    watch.continues()
    trial.write()
    trial.mirror()
    watch.table.keys = table.keys
    return watch


@running
def watch_of_a_mirror_is_refused_after_a_deletion(table: Table) -> None:
    """The mirror removes the tombstone itself."""
    trial = Histories(table, {"indexed": ["abort delete abort"]}, serve_kafka(table))
    watch = watch_mirror(trial)
    trial.cases[0].table.alter(BRIEF)
    trial.mirror()
    watch.table.remove_tombstones()
    trial.cases[0].table.alter(LONG)
    trial.mirror()
    watch.is_refused()


@replicated
def each_node_refuses_a_watch_only_after_a_deletion(table: Table) -> None:
    """Each node has cleaned its own replica, and is the leader once."""
    broker = serve_kafka(table)
    transfer(table, 1)
    trial = Histories(table, {"indexed": ["abort delete abort", "abort delete read abort"]}, broker)
    trial.play()
    stale, intact = trial.histories
    stale.table.alter(BRIEF)
    table.sweep()
    stale.table.alter(LONG)
    for number, node in enumerate(table.cluster.nodes, 1):
        transfer(table, number)
        stale.watches[0].options = intact.watches[0].options = f"-s {node.server}"
        stale.watches[0].is_refused()
        intact.watches[0].continues()
