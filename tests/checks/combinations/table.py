"""A collection with an independent record of its writes, and readers that keep a copy of its keys."""

import contextlib
import copy
import json
import re
import shlex
import subprocess
import uuid
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from lib.nodes import Cluster, expect, kill, wait_until

COMPACT = "--cleanup compact"
LAG = f"{COMPACT} --compaction-lag 1h"
BRIEF_TOMBSTONES = f"{COMPACT} --tombstone-retention 1s"
RANGES = "--partitioner range"
ANY_CHANGE = "--max-delete 100% --max-update 100%"
VALUE = re.compile(rb"value-[0-9a-f]{32}")

type Keys = dict[str, str]
type Row = dict[str, Any]


def same(found: object, wanted: object) -> None:
    """Fails unless two values are equal."""
    expect(found == wanted, f"found {found!r} instead of {wanted!r}")


def rows(text: str) -> list[Row]:
    """Parses the output of `-o ndjson`."""
    return [json.loads(line) for line in text.splitlines()]


def replay(keys: Keys, records: Iterable[Row]) -> Keys:
    """Applies records or events to some keys, and returns those keys."""
    for record in records:
        if record["value"] is None:
            keys.pop(record["key"], None)
        else:
            keys[record["key"]] = record["value"]
    return keys


def values_in(paths: Iterable[Path]) -> set[str]:
    """Returns the values of all tables in some files."""
    files = [path for path in paths if path.name != "BALLAST" and not path.is_dir()]
    return {it.decode() for path in files for it in VALUE.findall(path.read_bytes())}


@dataclass
class Load:
    """One run of `batch-put --sync`, with the keys that it has replaced."""

    writer: str
    before: Keys


class Table:
    """A collection. Every value is unique, so a search of the files shows which values are stored.

    The methods take several keys as one string, in which each letter is a key.
    """

    def __init__(self, cluster: Cluster, name: str, second: Cluster) -> None:
        self.cluster, self.name, self.second = cluster, name, second
        self.keys: Keys = {}
        self.written: set[str] = set()

    def at(self, cluster: Cluster, name: str = "") -> Self:
        """Returns the record of a copy of this collection."""
        other = copy.copy(self)
        other.cluster, other.name, other.keys, other.written = cluster, name or self.name, dict(self.keys), set(self.written)
        return other

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        """Runs a command that may fail. `{}` stands for the collection."""
        return self.cluster.attempt(line.replace("{}", self.name))

    def run(self, line: str, code: int = 0) -> str:
        """Runs a command that must exit with this code. Returns its output, and after a failure also its messages."""
        done = self.attempt(line)
        expect(done.returncode == code, f"prkdb {line}: exit code {done.returncode}, not {code}\n{done.stdout}{done.stderr}")
        return done.stdout + (done.stderr if code else "")

    def spawn(self, line: str, output: int = subprocess.DEVNULL) -> subprocess.Popen[str]:
        """Starts a command that ends with the cluster."""
        words = shlex.split(line.replace("{}", self.name))
        return self.cluster.spawn(self.cluster.binary, "-q", *words, stdout=output)

    def create(self, options: str = "", keys: str = "abcmnoxyz") -> Load:
        """Creates the collection, and loads its first keys."""
        self.run(f"collection create {self.name} {options}")
        return self.sync(keys)

    def alter(self, options: str) -> None:
        """Changes the settings."""
        self.run(f"collection alter {self.name} {options} --yes")

    def split(self, partition: int, key: str) -> None:
        """Splits a partition, and waits until its child is in its shard."""
        self.run(f"partition split {self.name}:{partition} --at {key} --yes --wait")

    def new_value(self) -> str:
        """Returns a value that no other record has."""
        value = f"value-{uuid.uuid4().hex}"
        self.written.add(value)
        return value

    def put(self, keys: str) -> None:
        """Writes new values."""
        for key in keys:
            self.keys[key] = self.new_value()
            self.run(f"put -c {self.name} {key} {self.keys[key]}")

    def delete(self, keys: str) -> None:
        """Deletes keys."""
        self.run(f"delete -c {self.name} {' '.join(keys)}")
        self.keys = {key: value for key, value in self.keys.items() if key not in keys}

    def prepare(self, changed: Iterable[str] = "", removed: Iterable[str] = "") -> str:
        """Changes the record and writes it to a file. Returns the command that loads this file."""
        self.keys = {key: value for key, value in self.keys.items() if key not in set(removed)}
        self.keys |= {key: self.new_value() for key in changed}
        (self.cluster.home / "night.jsonl").write_text(
            "".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in self.keys.items())
        )
        return f"batch-put -c {self.name} night.jsonl --sync {ANY_CHANGE}"

    def sync(self, changed: Iterable[str] = "", removed: Iterable[str] = "", options: str = "") -> Load:
        """Loads a file with new values and without some keys, and checks the counts of the result."""
        before = self.keys
        line = f"{self.prepare(changed, removed)} {options} -o json"
        done = self.attempt(line)
        # The definition of a collection can still change after a split has finished.
        while done.returncode == 7 and "recovered during the load; nothing was written" in done.stderr:
            done = self.attempt(line)
        expect(done.returncode == 0, f"prkdb {line}: exit code {done.returncode}\n{done.stderr}")
        result = json.loads(done.stdout)
        kept = before.keys() & self.keys.keys()
        updated = sum(before[key] != self.keys[key] for key in kept)
        counts = [len(self.keys) - len(kept), updated, len(before) - len(kept), len(kept) - updated]
        same([result[it] for it in ("inserted", "updated", "deleted", "unchanged")], counts)
        return Load(result["writer"], before)

    def night(self, options: str = "") -> Load:
        """Updates, inserts and deletes one of the first, the middle and the last keys."""
        return self.sync("amxdpw", "bny", options)

    def revert(self, *loads: Load) -> None:
        """Takes loads back, the oldest of which comes first."""
        self.run(f"revert -c {self.name} {' '.join(it.writer for it in loads)} --yes")
        self.keys = dict(loads[0].before)
        self.check()

    def refuses_revert(self, load: Load, code: int = 7) -> None:
        """Checks that a revert fails without a write."""
        self.run(f"revert -c {self.name} {load.writer} --yes", code)
        self.check()

    def scan(self, options: str = "") -> Keys:
        """Returns the stored keys."""
        return replay({}, rows(self.run(f"scan -c {self.name} -o ndjson {options}")))

    def log(self) -> list[Row]:
        """Returns all records."""
        return rows(self.run("consume {} --exit-at-end -o ndjson"))

    def check(self) -> None:
        """Checks the keys, and that a new consumer arrives at the same keys."""
        same(self.scan(), self.keys)
        same(replay({}, self.log()), self.keys)

    def stored(self) -> set[str]:
        """Returns the values of this table that any data directory has."""
        while True:
            # The values of a deleted file may be in a new file, so the search starts again.
            with contextlib.suppress(FileNotFoundError):
                return self.written & values_in(path for node in self.cluster.nodes for path in node.dir.rglob("*"))

    def leftovers(self) -> set[str]:
        """Returns the stored values that no key has any more."""
        return self.stored() - set(self.keys.values())

    def erase(self, arguments: str = "{}") -> None:
        """Runs `clean`, and checks that the files have exactly the current values."""
        self.run(f"clean {arguments}")
        stored, current = self.stored(), set(self.keys.values())
        expect(stored <= current, f"clean has succeeded, but the files have {len(stored - current)} old values")
        expect(stored >= current, f"the files are missing {len(current - stored)} current values")
        self.check()

    def sweep(self) -> None:
        """Removes every removable record."""
        self.run("clean --removable")

    def await_lag(self) -> None:
        """Repeats `clean` until no record is within the compaction lag."""
        wait_until("the lag has ended", lambda: self.attempt("clean {}").returncode == 0)

    def remove_tombstones(self) -> None:
        """Repeats `clean` until the tombstone retention has passed."""

        def are_removed() -> bool:
            self.sweep()
            return all(record["value"] is not None for record in self.log())

        wait_until("the tombstones are removed", are_removed)

    def crash(self) -> None:
        """Kills all nodes, and starts them again."""
        for node in self.cluster.nodes:
            node.kill()
        for node in self.cluster.nodes:
            node.start()
        for node in self.cluster.nodes:
            node.ready()


class Reader:
    """Keeps a copy of the keys of a table. It starts with the current keys."""

    def __init__(self, table: Table) -> None:
        self.table = table
        self.keys: Keys = {}
        self.follow()

    def command(self) -> str:
        """Returns the command that continues to read."""
        raise NotImplementedError

    def take(self, output: str) -> list[Row]:
        """Applies the output of that command, and returns its changes."""
        changes = rows(output)
        replay(self.keys, changes)
        return changes

    def follow(self) -> list[Row]:
        """Reads up to the end, checks the copy, and returns the changes."""
        changes = self.take(self.table.run(self.command()))
        expect(self.keys == self.table.keys, f"exit code 0, but the copy has {self.keys} instead of {self.table.keys}")
        return changes

    def is_told(self, words: str) -> None:
        """Checks that the reader cannot continue, because it has missed a deletion."""
        done = self.table.attempt(self.command())
        if done.returncode == 0:
            self.take(done.stdout)
            extra = sorted(self.keys.keys() - self.table.keys.keys())
            raise SystemExit(f"FAILED: exit code 0, and the copy keeps the deleted keys {extra}; {done.stderr}")
        expect(words in done.stderr, done.stderr)


class Consumer(Reader):
    """The only member of a group that has the name of the situation."""

    def __init__(self, table: Table) -> None:
        self.group = table.name
        super().__init__(table)

    def command(self) -> str:
        """Returns the command that continues at the committed offsets."""
        return f"consume {self.table.name} --group {self.group} --exit-at-end --commit-on-write -o ndjson"


class Watcher(Reader):
    """A watch that stores its last token."""

    token = ""

    def command(self) -> str:
        """Returns the command that continues after the token."""
        start = f"--from {self.token}" if self.token else "--initial"
        return f"watch -c {self.table.name} {start} --prev-value --exit-at-end -o ndjson"

    def take(self, output: str) -> list[Row]:
        """Applies events, and checks that a previous value is either missing or right."""
        events = rows(output)
        for event in events:
            expect(event["prev_value"] in (None, self.keys.get(event["key"])), f"a wrong previous value: {event}")
            replay(self.keys, [event])
            self.token = event["token"]
        return events


class Follower(contextlib.AbstractContextManager["Follower"]):
    """A command that keeps printing records or events to a file, until the `with` block ends."""

    def __init__(self, table: Table, line: str) -> None:
        self.table, self.path = table, table.cluster.home / f"{uuid.uuid4().hex}.ndjson"
        with self.path.open("w") as output:
            self.process = table.spawn(f"{line} -o ndjson", output.fileno())

    def __exit__(self, *_: object) -> None:
        """Kills the command."""
        kill(self.process)

    def arrives(self) -> None:
        """Waits until the output leads to the current keys."""

        def has_arrived() -> bool:
            expect(self.process.poll() is None, f"{self.process.args!r} has exited with code {self.process.returncode}")
            return replay({}, rows(self.path.read_text().rpartition("\n")[0])) == self.table.keys

        wait_until("the reader has the current keys", has_arrived)
