"""Keys stay right and damage is still found, whatever happens to the `.sums` file of a large key index."""

import contextlib
import random
from collections.abc import Callable, Iterator
from pathlib import Path

from lib.nodes import Cluster, expect, wait_until

from .damage import BASE_TIMESTAMP, KEY, Reads, batch_of, check_damaged_value, flipped, load, places_of
from .groups import SMALL, Group
from .table import COMPACT, Consumer, Table, Watcher, rows, same

GROUP = situation = Group("sums")

# The smallest index that has the file.
LARGE = [f"key-{number:05}" for number in range(32_768)]


def sums_files(table: Table) -> list[Path]:
    """Returns the files of checksums."""
    return list(table.cluster.nodes[0].dir.rglob("*.sums"))


def checkpoint(table: Table) -> Path:
    """Writes a checkpoint, and returns its file of checksums."""
    table.run("snapshot create")
    wait_until("the shard has one file of checksums", lambda: len(sums_files(table)) == 1)
    return sums_files(table)[0]


@contextlib.contextmanager
def large(shared: Table) -> Iterator[Table]:
    """Returns a table with a large index, on a node of its own, because a node remembers damage."""
    with Cluster(shared.cluster.binary, 1, *SMALL) as cluster:
        table = shared.at(cluster)
        table.run(f"collection create {table.name} --partitions 1 {COMPACT}")
        load(table, LARGE)
        checkpoint(table)
        yield table


@contextlib.contextmanager
def stopped(table: Table) -> Iterator[None]:
    """Stops the node until the `with` block ends."""
    table.cluster.nodes[0].stop()
    yield
    table.cluster.nodes[0].start().ready()


def check_reads(table: Table) -> None:
    """Checks all keys, and that damage is found."""
    expect(table.scan() == table.keys, "the scan differs from the written keys")
    check_damaged_value(table)


def check_start_with(shared: Table, change: Callable[[bytes], bytes]) -> None:
    """Changes the file while the node is stopped, and checks the reads afterwards."""
    with large(shared) as table:
        with stopped(table):
            (path,) = sums_files(table)
            path.write_bytes(change(path.read_bytes()))
        check_reads(table)


@situation
def value_that_was_damaged_before_the_start_is_not_returned(shared: Table) -> None:
    """Its neighbour stays readable, which shows that the node has loaded the checksums."""
    with large(shared) as table, contextlib.ExitStack() as damage:
        reads, neighbour = Reads(table), Reads(table, LARGE[31])
        with stopped(table):
            same(sums_files(table)[0].stat().st_size, 4 * len(LARGE))
            damage.enter_context(flipped(places_of(table, KEY)[0], 10))
        reads.all_fail()
        same(neighbour.failures(), 0)


@situation
def timestamp_that_was_damaged_before_the_start_is_not_returned(shared: Table) -> None:
    """The damage is in the header of the batch."""
    with large(shared) as table, contextlib.ExitStack() as damage:
        reads = Reads(table)
        with stopped(table):
            damage.enter_context(flipped(batch_of(table), BASE_TIMESTAMP + 6))
        reads.all_fail()


@situation
def damage_is_found_without_the_file(shared: Table) -> None:
    """The next checkpoint then has keys with a checksum and keys without."""
    with large(shared) as table:
        with stopped(table):
            sums_files(table)[0].unlink()
        load(table, LARGE[100:200])
        checkpoint(table)
        table.crash()
        check_reads(table)
        check_damaged_value(table, LARGE[150])


@situation
def damage_is_found_with_a_truncated_file(shared: Table) -> None:
    """The file ends inside a checksum."""
    check_start_with(shared, lambda data: data[:122])


@situation
def damage_is_found_with_a_zeroed_file(shared: Table) -> None:
    """A power failure can leave such a file."""
    check_start_with(shared, lambda data: bytes(len(data)))


@situation
def damage_is_found_with_a_shifted_and_longer_file(shared: Table) -> None:
    """Each key gets the checksum of its neighbour."""
    check_start_with(shared, lambda data: data[4:] + data)


@situation
def damage_is_found_with_the_file_of_an_earlier_checkpoint(shared: Table) -> None:
    """The file has the checksums of values that were overwritten since."""
    with large(shared) as table:
        earlier = sums_files(table)[0].read_bytes()
        load(table, LARGE[:1000])
        checkpoint(table)
        with stopped(table):
            sums_files(table)[0].write_bytes(earlier)
        check_reads(table)


@situation
def checksums_belong_to_their_keys_with_several_collections(shared: Table) -> None:
    """The file has the small indexes too, and a dropped collection leaves no gap in it."""
    with large(shared) as table:
        others = [Table(table.cluster, name, table.second) for name in ("dropped", "kept", "default")]
        for other in others:
            other.attempt("collection create {} --partitions 1")
            load(other, LARGE[:200])
        others.pop(0).run("collection drop {} --confirm {}")
        checkpoint(table)
        table.crash()
        for each in table, *others:
            check_reads(each)
        neighbour = Reads(others[0], LARGE[31])
        with flipped(places_of(others[0], KEY)[0], 10):
            same(neighbour.failures(), 0)


@situation
def damage_is_found_in_a_batch_that_clean_has_thinned(shared: Table) -> None:
    """The remaining records have other positions, before and after a crash."""
    with large(shared) as table:
        load(table, LARGE[1:3000:2])
        table.run("clean {}")
        expect(table.scan() == table.keys, "the scan differs from the written keys")
        check_damaged_value(table)
        table.crash()
        check_reads(table)


@situation
def clean_does_not_give_a_damaged_value_a_valid_checksum(shared: Table) -> None:
    """It has to rewrite the batch of that value."""
    with large(shared) as table:
        load(table, LARGE[1:100:2])
        reads = Reads(table)
        with flipped(places_of(table, KEY)[0], 10):
            expect(table.attempt("clean {} --timeout 3s").returncode, "clean has succeeded")
            reads.all_fail()


@situation
def file_is_removed_when_the_collection_is_dropped_and_cleaned(shared: Table) -> None:
    """Otherwise the checksums of erased values would stay on the disk."""
    with large(shared) as table:
        table.run("collection drop {} --confirm {}")
        table.run("clean --removable")
        same(table.stored(), set())
        same(sums_files(table), [])


@situation
def damage_is_found_in_a_restored_backup(shared: Table) -> None:
    """A backup does not have the file."""
    with large(shared) as table:
        table.run("backup create large.backup")
        node = table.cluster.nodes[0]
        with stopped(table):
            node.dir.rename(node.dir.with_name("original"))
            table.run(f"backup restore large.backup --data-dir {node.dir}")
        check_reads(table)


def mixed_keys(chance: random.Random, count: int) -> list[str]:
    """Returns keys of up to 4 KiB. Many share a long prefix, and some are prefixes of other keys."""
    prefixes = "", "p", "p" * 7, "p" * 200, "p" * 250, "q" * 300, "r" * 4000
    return sorted({chance.choices(prefixes, (9, 9, 9, 9, 3, 3, 1))[0] + str(chance.randrange(count)) for _ in range(count)})


def remove(table: Table, keys: list[str]) -> None:
    """Deletes keys, whose number may exceed the length of a command line."""
    for start in range(0, len(keys), 500):
        table.run(f"delete -c {table.name} {' '.join(keys[start : start + 500])}")
    removed = set(keys)
    table.keys = {key: value for key, value in table.keys.items() if key not in removed}


def check_order(table: Table) -> None:
    """Checks the keys and their order in both directions."""
    wanted = sorted(table.keys.items())
    for option, step in ("", 1), ("--reverse", -1):
        found = [(it["key"], it["value"]) for it in rows(table.run(f"scan -c {table.name} {option} -o ndjson"))]
        expect(found[::step] == wanted, f"scan {option} differs in {sorted(set(found) ^ set(wanted))[:3]}")


def let_expire(table: Table, keys: list[str]) -> None:
    """Overwrites keys with values that expire, and waits until the log has a tombstone for each."""
    before = sum(it["value"] is None for it in table.log())
    load(table, keys, "--ttl 1s")
    expired = set(keys)
    table.keys = {key: value for key, value in table.keys.items() if key not in expired}
    wait_until("the keys have expired", lambda: table.run("scan -c {} --count").split() == [str(len(table.keys))])
    wait_until("the keys are removed", lambda: sum(it["value"] is None for it in table.log()) >= before + len(keys))


@situation
def deletions_and_puts_of_short_and_long_keys_match_a_model(table: Table) -> None:
    """The pages of the index reuse the space of removed keys."""
    table.run("collection create {} --partitions 1")
    chance = random.Random(1)
    keys = mixed_keys(chance, 1500)
    for _ in range(8):
        load(table, chance.sample(keys, 600))
        remove(table, chance.sample(sorted(table.keys), chance.randrange(len(table.keys))))
        check_order(table)
    table.crash()
    check_order(table)


@situation
def one_page_keeps_its_keys_through_thousands_of_replacements(table: Table) -> None:
    """The page never splits, so its buffer must be rebuilt many times."""
    table.run("collection create {} --partitions 1")
    chance, lines = random.Random(2), []
    for number in range(6000):
        key = "shared-" * chance.choice((1, 1, 30)) + str(number) + "x" * chance.randrange(60)
        table.keys[key] = table.new_value()
        lines.append(f'{{"key":"{key}","value":"{table.keys[key]}"}}\n')
        if len(table.keys) > 20:
            key = chance.choice(list(table.keys))
            del table.keys[key]
            lines.append(f'{{"key":"{key}","value":null}}\n')
    table.cluster.run(f"batch-put -c {table.name} --format jsonl", "".join(lines))
    check_order(table)


@situation
def expiries_and_puts_of_short_and_long_keys_match_a_model(table: Table) -> None:
    """The keys of a sweep share buffers of 16 KiB. Stopped readers get a deletion of exactly each expired key."""
    table.run("collection create {} --partitions 3 --cleanup keep")
    chance = random.Random(3)
    keys = mixed_keys(chance, 900)
    load(table, keys)
    readers = Consumer(table), Watcher(table)
    for _ in range(2):
        let_expire(table, chance.sample(keys, 400))
        load(table, chance.sample(keys, 200))
        check_order(table)
    for reader in readers:
        reader.follow()


@situation
def keys_that_are_written_again_survive_their_old_expiry(table: Table) -> None:
    """Every second key gets a value without a time to live, before or after its expiry."""
    table.run("collection create {} --partitions 2 --cleanup keep")
    keys = mixed_keys(random.Random(4), 900)
    load(table, keys, "--ttl 1s")
    load(table, keys[::2])
    table.keys = {key: table.keys[key] for key in keys[::2]}
    wait_until("the keys are removed", lambda: {it["key"] for it in table.log() if it["value"] is None} >= set(keys[1::2]))
    table.check()


@situation
def keys_of_64_kib_expire(shared: Table) -> None:
    """Such a key is larger than the shared buffer of a sweep."""
    with Cluster(shared.cluster.binary, 1, "--max-key", "64KiB") as cluster:
        table = shared.at(cluster)
        table.run("collection create {} --partitions 1 --cleanup keep")
        keys = [letter * length for letter in "ab" for length in (1, 16_383, 16_384, 16_385, 65_536)]
        load(table, keys)
        let_expire(table, keys[1:])
        table.check()


@situation
def expiries_and_deletions_in_a_large_index_match_a_model(shared: Table) -> None:
    """Only a large index prefetches the pages of a sweep. It then shrinks below the size that has a file."""
    with large(shared) as table:
        chance = random.Random(5)
        load(table, mixed_keys(chance, 1500))
        expired = set(chance.sample(sorted(table.keys.keys() - {KEY}), 3000))
        token = rows(table.run(f"watch -c {table.name} {KEY} --initial --exit-at-end -o ndjson"))[-1]["token"]
        load(table, expired, "--ttl 1s")
        table.keys = {key: value for key, value in table.keys.items() if key not in expired}
        events = rows(table.run(f"watch -c {table.name} --from {token} --events expired -n 3000 --for 2m -o ndjson"))
        expect({it["key"] for it in events} == expired, "other keys have expired")
        remove(table, LARGE[5000:6000])
        table.run("snapshot create")
        table.crash()
        check_reads(table)
