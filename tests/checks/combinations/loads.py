"""A running load with an independent record of its input, and a group whose situations wait at the same time."""

import contextlib
import json
import shlex
import subprocess
import time
import uuid
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby

from lib.nodes import TIME_LIMIT_SECONDS, Cluster, expect, kill, wait_until

from .added_partitions import EXPIRY_SECONDS
from .groups import SMALL, Group, Situation
from .table import Row, Table, rows, same

KEYS = "abcdefghijkl"
PRODUCE = "produce {} --format jsonl --print-offsets"
BATCH_PUT = "batch-put -c {} --format jsonl"


class ConcurrentGroup(Group):
    """Situations that run at the same time, so that they share their waits. They must not disturb the nodes."""

    def run_until_failure(self, binary: str, waiting: list[Situation]) -> str | None:
        """Takes all situations from a list, and returns the names of those that fail."""
        with Cluster(binary, self.nodes, *SMALL, *self.options.split(), has_key=self.has_key) as cluster:

            def fails(situation: Situation) -> bool:
                try:
                    situation(Table(cluster, situation.__name__, cluster))
                except (SystemExit, subprocess.TimeoutExpired, BrokenPipeError) as error:
                    print(f"{situation.__name__}: {error}\n", end="", flush=True)
                    return True
                print(f"ok: {situation.__name__}\n", end="", flush=True)
                return False

            with ThreadPoolExecutor(len(waiting)) as pool:
                failed = [it.__name__ for it, has_failed in zip(waiting, pool.map(fails, waiting), strict=True) if has_failed]
        waiting.clear()
        return ", ".join(failed) or None


def kafka_partition(key: str, count: int) -> int:
    """Returns the partition of a key of one letter, by Kafka's murmur2."""
    factor, mask = 0x5BD1E995, 0xFFFFFFFF
    hashed = (0x9747B28C ^ 1 ^ ord(key)) * factor & mask
    hashed = (hashed ^ hashed >> 13) * factor & mask
    return ((hashed ^ hashed >> 15) & 0x7FFFFFFF) % count


def await_poll() -> None:
    """Waits until a running load has probably requested the partitions again. A check must also hold if it has not."""
    time.sleep(EXPIRY_SECONDS)


def create_events(table: Table, options: str = "--partitions 1 --partitioner kafka") -> None:
    """Creates a collection without a key index."""
    table.run(f"collection create {{}} --no-index {options}")


class Running:
    """A load that reads a pipe. `sent` has the key of each value that it must store, in the order of the input."""

    def __init__(self, table: Table, line: str = PRODUCE, token: str = "") -> None:
        self.table, cluster = table, table.cluster
        self.id = uuid.uuid4().hex
        self.output, self.messages = cluster.home / f"{self.id}.out", cluster.home / f"{self.id}.err"
        self.prints_offsets = "--print-offsets" in line
        self.sent: dict[str, str | None] = {}
        form = "ndjson" if self.prints_offsets else "json"
        command = [cluster.binary, "-q", "-o", form, *shlex.split(line.replace("{}", table.name))]
        env = cluster.env | ({"PRKDB_TOKEN": token} if token else {})
        with self.output.open("w") as output, self.messages.open("w") as messages:
            self.process = subprocess.Popen(
                command, cwd=cluster.home, env=env, stdin=subprocess.PIPE, stdout=output, stderr=messages, text=True
            )
        cluster.callback(kill, self.process)

    def write(self, text: str) -> None:
        """Writes to the pipe, without a record of it. A load that has exited is noticed later."""
        assert self.process.stdin is not None
        with contextlib.suppress(BrokenPipeError):
            self.process.stdin.write(text)
            self.process.stdin.flush()

    def values(self, keys: Iterable[str | None], padding: int = 0) -> Iterator[tuple[str | None, str]]:
        """Records a new value for each key, and yields both."""
        for key in keys:
            value = f"{self.id}-{len(self.sent)}{'.' * padding}"
            self.sent[value] = key
            yield key, value

    def send(self, keys: Iterable[str | None] = KEYS, padding: int = 0, **fields: object) -> None:
        """Sends a JSON line for each key."""
        self.write(
            "".join(json.dumps({"key": key, "value": value, **fields}) + "\n" for key, value in self.values(keys, padding))
        )

    def records(self) -> list[Row]:
        """Returns the records of this load in the log."""
        return [it for it in self.table.log() if (it["value"] or "").startswith(self.id)]

    def acknowledged(self) -> list[Row]:
        """Returns the printed offsets, or the log if the load does not print them."""
        return rows(self.output.read_text().rpartition("\n")[0]) if self.prints_offsets else self.records()

    def runs(self) -> None:
        """Checks that the load has not exited."""
        code = self.process.poll()
        expect(code is None, f"{self.process.args!r} has exited with code {code}: {self.messages.read_text()}")

    def stored(self) -> list[Row]:
        """Waits until all values are stored, and returns their places."""
        found: list[Row] = []

        def are_stored() -> bool:
            self.runs()
            found[:] = self.acknowledged()
            return len(found) >= len(self.sent)

        wait_until("the values are stored", are_stored)
        return found

    def store(self, keys: Iterable[str | None] = KEYS, padding: int = 0, **fields: object) -> list[Row]:
        """Sends values, and waits until they are stored."""
        self.send(keys, padding, **fields)
        return self.stored()

    def switches(self, partition: int = 1, keys: Iterable[str | None] = KEYS) -> None:
        """Writes until the load uses this partition or a higher one."""
        wait_until("the load uses an added partition", lambda: any(it["partition"] >= partition for it in self.store(keys)))

    def exits(self, code: int) -> str:
        """Ends the input, checks the exit code, and returns the messages."""
        with contextlib.suppress(BrokenPipeError):
            self.process.communicate(timeout=TIME_LIMIT_SECONDS)
        expect(self.process.wait() == code, f"exit code {self.process.returncode}, not {code}: {self.messages.read_text()}")
        return self.messages.read_text()

    def summary(self) -> Row:
        """Returns the result of a load that does not print offsets."""
        return dict(json.loads(self.output.read_text()))

    def finish(self, *counts: int) -> list[Row]:
        """Ends the input, and checks that the load succeeds without a message. Otherwise as `check`."""
        same(self.exits(0), "")
        return self.check(*counts)

    def check(self, *counts: int) -> list[Row]:
        """Checks that each value is stored once and in order, and returns the records in the order of the input.

        `counts` are the successive partition counts, by which the keys must have been hashed.
        """
        log = self.records()
        same(Counter((it["value"], it["key"]) for it in log), Counter(self.sent.items()))
        position = {value: number for number, value in enumerate(self.sent)}
        log.sort(key=lambda it: position[it["value"]])
        for partition in {it["partition"] for it in log}:
            offsets = [it["offset"] for it in log if it["partition"] == partition]
            same(offsets, sorted(offsets))
        remaining = list(counts)
        for record in log if counts else []:
            while remaining and kafka_partition(record["key"], remaining[0]) != record["partition"]:
                remaining.pop(0)
            expect(remaining, f"{record} is in the wrong partition")
        if self.prints_offsets:
            same(places_by_key(self.acknowledged()), places_by_key(log))
            same(len(self.acknowledged()), len(log))
        else:
            same(self.summary().get("put", self.summary().get("produced")), len(log))
        return log

    def latest(self) -> dict[str | None, str]:
        """Returns the last value of each key."""
        return {key: value for value, key in self.sent.items()}


def places_by_key(records: list[Row]) -> dict[str, list[tuple[int, int]]]:
    """Returns the partitions and offsets of each key, in the order of the records."""
    keyed = sorted((it for it in records if it["key"]), key=lambda it: it["key"])
    return {key: [(it["partition"], it["offset"]) for it in own] for key, own in groupby(keyed, lambda it: it["key"])}
