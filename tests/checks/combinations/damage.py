"""A read by key returns the record as it was written or fails, whichever bytes of its batch are damaged."""

import contextlib
import json
import urllib.error
import urllib.request
from collections.abc import Iterable, Iterator
from pathlib import Path

from lib.nodes import TIME_LIMIT_SECONDS, expect

from .groups import Group
from .table import RANGES, Row, Table, rows, same

GROUP = situation = Group("damage", "--shards 2")

CORRUPT = 12
# The positions of some fields in the header of a batch, which has the format of Kafka.
MAGIC, ATTRIBUTES, BASE_TIMESTAMP, HEADER_BYTES = 16, 21, 27, 61
# These keys fill a batch of more than 1 KiB, so that each record has a checksum in the key index.
KEYS = [f"key-{number:05}" for number in range(60)]
KEY = KEYS[30]

type Place = tuple[Path, int]


def load(table: Table, keys: Iterable[str], options: str = "", padding: int = 0) -> None:
    """Writes new values with one `batch-put`."""
    added = {key: table.new_value() + "x" * padding for key in keys}
    lines = "".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in added.items())
    table.cluster.run(f"batch-put -c {table.name} --format jsonl {options}", lines)
    table.keys = table.keys | added


def create(table: Table, options: str = "--partitions 1", padding: int = 0) -> None:
    """Creates a collection with one batch."""
    table.run(f"collection create {table.name} {options}")
    load(table, KEYS, "--atomic", padding)


def places_of(table: Table, key: str) -> list[Place]:
    """Returns the position of a key's value in each file that has it."""
    value = table.keys[key].encode()
    files = [it for it in table.cluster.nodes[0].dir.glob("shard-*/*") if it.is_file()]
    found = []
    for path in files:
        with contextlib.suppress(FileNotFoundError):
            found.append((path, path.read_bytes().find(value)))
    places = [it for it in found if it[1] >= 0]
    expect(places, f"no file has the value of {key}")
    return places


def batch_of(table: Table) -> Place:
    """Returns the position of the table's first batch, whose first offset is 0."""
    path, position = places_of(table, KEYS[0])[0]
    data = path.read_bytes()
    starts = range(position - HEADER_BYTES, 0, -1)
    return path, next(it for it in starts if data[it + MAGIC] == 2 and data.startswith(bytes(8), it))


@contextlib.contextmanager
def flipped(place: Place, distance: int = 0, mask: bytes = b"\x01") -> Iterator[None]:
    """Inverts the bits of a mask in a file, until the `with` block ends."""
    with place[0].open("r+b", buffering=0) as file:
        position = file.seek(place[1] + distance)
        before = file.read(len(mask))
        file.seek(position)
        file.write(bytes(byte ^ bits for byte, bits in zip(before, mask, strict=True)))
        try:
            yield
        finally:
            file.seek(position)
            file.write(before)


class Reads:
    """The results of each kind of read of one key, from before the damage."""

    def __init__(self, table: Table, key: str = KEY) -> None:
        self.table, self.key = table, key
        self.commands = [f"get -c {{}} {key} --with-meta", f"scan -c {{}} {key}", f"watch -c {{}} {key} --initial --exit-at-end"]
        self.before = {it: self.records(table.run(f"{it} -o ndjson")) for it in self.commands}
        for records in self.before.values():
            same([it["value"] for it in records], [table.keys[key]])
        self.bodies = {it: self.http(it) for it in (f"keys/{key}", f"keys?prefix={key}")}
        expect(all(self.bodies.values()), self.bodies)

    @staticmethod
    def records(output: str) -> list[Row]:
        """Returns the fields that do not depend on the time of the read."""
        return [{name: value for name, value in it.items() if name not in ("token", "ttl_ms")} for it in rows(output)]

    def http(self, path: str) -> tuple[str, bytes] | None:
        """Returns the version and the body of a response, or `None` after an error of the server."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        url = f"http://{self.table.cluster.nodes[0].http}/v1/collections/{self.table.name}/{path}"
        try:
            with opener.open(url, timeout=TIME_LIMIT_SECONDS) as response:
                return response.headers.get("etag", ""), response.read()
        except urllib.error.HTTPError as error:
            with error:
                expect(error.code >= 500, f"{path}: status {error.code}: {error.read()!r}")
                return None

    def failures(self, commands: int = 3) -> int:
        """Repeats the reads, and returns how many fail. The other reads must have the same result as before."""
        count = 0
        for command in self.commands[:commands]:
            done = self.table.attempt(f"{command} -o ndjson")
            expect(done.returncode in (0, CORRUPT), f"prkdb {command}: exit code {done.returncode}\n{done.stderr}")
            same(self.records(done.stdout), [] if done.returncode else self.before[command])
            count += done.returncode != 0
        for path, before in self.bodies.items():
            found = self.http(path)
            same(found or before, before)
            count += found is None
        return count

    def all_fail(self) -> None:
        """Checks that every read reports the damage."""
        same(self.failures(), len(self.commands) + len(self.bodies))


def check_damaged_value(table: Table, key: str = KEY, distance: int = 10) -> None:
    """Checks that the reads of a key fail while its value is damaged, and succeed again afterwards."""
    reads = Reads(table, key)
    with contextlib.ExitStack() as stack:
        for place in places_of(table, key):
            stack.enter_context(flipped(place, distance))
        reads.all_fail()
    same(reads.failures(), 0)


@situation
def damaged_value_is_not_returned(table: Table) -> None:
    """Each read has already verified the record once. The first and the last record of the batch are tried too."""
    create(table)
    for key in KEYS[0], KEY, KEYS[-1]:
        check_damaged_value(table, key)


@situation
def damaged_key_and_lengths_are_not_returned(table: Table) -> None:
    """The bytes before the value are the record's length, its timestamp, its offset, its key and the length of the value."""
    create(table)
    reads, place = Reads(table), places_of(table, KEY)[0]
    for distance in (*range(-len(KEY) - 6, 0), len(table.keys[KEY])):
        with flipped(place, distance, b"\x02"):
            same(reads.failures(1), 3)


@situation
def damaged_byte_of_a_batch_header_changes_no_result(table: Table) -> None:
    """A read does not use every field, so it may succeed."""
    create(table)
    reads, batch = Reads(table), batch_of(table)
    for distance in range(HEADER_BYTES):
        with flipped(batch, distance):
            reads.failures(1)


@situation
def damaged_attribute_of_a_batch_changes_no_result(table: Table) -> None:
    """The bits select the compression, the type of the timestamp, a transaction and a control batch."""
    create(table)
    reads, batch = Reads(table), batch_of(table)
    for bit in range(8):
        with flipped(batch, ATTRIBUTES + 1, bytes([1 << bit])):
            reads.failures()


@situation
def damaged_base_timestamp_is_not_returned(table: Table) -> None:
    """The timestamp of a record is the sum of this field and a field of the record."""
    create(table)
    reads = Reads(table)
    with flipped(batch_of(table), BASE_TIMESTAMP + 5):
        reads.all_fail()


@situation
def timestamp_with_the_same_damage_in_both_halves_is_not_returned(table: Table) -> None:
    """The checksum combined the halves of the timestamp with XOR, so two equal changes cancelled each other."""
    create(table)
    reads = Reads(table, KEYS[0])
    with flipped(batch_of(table), BASE_TIMESTAMP + 3, b"\x01\0\0\0\x01"):
        reads.all_fail()


@situation
def record_of_another_key_is_not_returned(table: Table) -> None:
    """A misdirected write has replaced the key and the value with those of an intact neighbour."""
    create(table)
    reads, (path, position) = Reads(table), places_of(table, KEY)[0]
    data, other, length = path.read_bytes(), places_of(table, KEYS[31])[0][1], len(table.keys[KEY])
    mask = bytes(data[position + it] ^ data[other + it] for it in range(-len(KEY) - 6, length + 1))
    with flipped((path, position), -len(KEY) - 6, mask):
        reads.all_fail()


@situation
def whole_scan_fails_at_a_damaged_record(table: Table) -> None:
    """It prints only intact records before that, in either direction."""
    create(table)
    with flipped(places_of(table, KEY)[0], 10):
        for command in "scan -c {}", "scan -c {} --reverse", "watch -c {} --initial --exit-at-end":
            done = table.attempt(f"{command} -o ndjson")
            expect(done.returncode, f"prkdb {command}: exit code 0")
            expect(all(table.keys[it["key"]] == it["value"] for it in rows(done.stdout)), done.stdout)


@situation
def damage_is_found_in_records_around_the_size_limit(table: Table) -> None:
    """Only a record of at most 1 KiB has a checksum of its own. The last byte of each value is damaged."""
    table.run("collection create {} --partitions 1")
    table.keys = {key: table.new_value() + "x" * (964 + number) for number, key in enumerate(KEYS[:10])}
    table.cluster.run(f"batch-put -c {table.name}", "".join(f"{key},{value}\n" for key, value in table.keys.items()))
    for key in KEYS[:10]:
        reads = Reads(table, key)
        with flipped(places_of(table, key)[0], len(table.keys[key]) - 1):
            same(reads.failures(1), 3)


@situation
def damage_is_found_in_the_later_record_of_a_repeated_key(table: Table) -> None:
    """Both records are in one batch."""
    table.run("collection create {} --partitions 1")
    records = [(key, table.new_value()) for key in KEYS * 2]
    table.cluster.run(f"batch-put -c {table.name}", "".join(f"{key},{value}\n" for key, value in records))
    table.keys = dict(records)
    check_damaged_value(table)


@situation
def damaged_value_is_not_copied_by_expire(table: Table) -> None:
    """A new time to live writes the value again, which would give the damaged bytes a valid checksum."""
    create(table)
    with flipped(places_of(table, KEY)[0], 10):
        table.run(f"expire -c {table.name} {KEY} --in 1h", CORRUPT)
    table.check()


@situation
def damaged_value_is_not_returned_as_a_previous_value(table: Table) -> None:
    """The watch starts at a token from before the update."""
    create(table)
    token = rows(table.run("watch -c {} --initial --exit-at-end -o ndjson"))[-1]["token"]
    old, place = table.keys[KEY], places_of(table, KEY)[0]
    with flipped(place, 10):
        load(table, [KEY])
        done = table.attempt(f"watch -c {table.name} --from {token} --prev-value --exit-at-end -o ndjson")
    expect(all(it["prev_value"] in (None, old) for it in rows(done.stdout)), done.stdout)


@situation
def damaged_value_is_not_returned_after_a_split(table: Table) -> None:
    """The child inherits the key."""
    create(table, RANGES)
    table.split(0, KEYS[20])
    check_damaged_value(table)
