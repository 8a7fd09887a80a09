"""A load from a pipe uses added partitions, and stores each record once and in the order of its key. Other loads keep theirs."""

import contextlib
import gzip
import json
import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from lib.nodes import TIME_LIMIT_SECONDS, expect, wait_until

from .added_partitions import create
from .loads import BATCH_PUT, KEYS, PRODUCE, ConcurrentGroup, Running, await_poll, create_events, kafka_partition
from .table import RANGES, Follower, Table, rows, same

GROUP = situation = ConcurrentGroup("running_writers", "--shards 2")

COUNTING = "produce {} --format jsonl"


def started(table: Table, line: str = PRODUCE, token: str = "") -> Running:
    """Starts a load, and waits until it has stored its first records."""
    load = Running(table, line, token)
    load.store()
    return load


def grow(table: Table, count: int = 4) -> None:
    """Adds partitions, and waits for the next poll."""
    table.alter(f"--partitions {count}")
    await_poll()


def before_switch(table: Table, options: str = "", line: str = PRODUCE) -> Running:
    """Returns a load of events whose next record probably causes the switch from one partition to four."""
    create_events(table)
    load = started(table, f"{line} {options}")
    grow(table)
    return load


def follows(load: Running) -> None:
    """Checks the switch from one partition to four."""
    load.switches()
    load.finish(1, 4)


@contextlib.contextmanager
def busy(*loads: Running, repeats: int = 2) -> Iterator[None]:
    """Writes during a `with` block, without waiting for acknowledgements."""
    done = threading.Event()

    def write(load: Running) -> None:
        while not done.wait(0.2):
            load.send(KEYS * repeats)

    with ThreadPoolExecutor(len(loads)) as pool:
        for load in loads:
            pool.submit(write, load)
        try:
            yield
        finally:
            done.set()


def follows_while_busy(table: Table, options: str, repeats: int = 2) -> None:
    """Checks a switch while records keep arriving."""
    create_events(table)
    load = started(table, f"{PRODUCE} {options}")
    with busy(load, repeats=repeats):
        grow(table)
    follows(load)


@situation
def idle_load_uses_added_partitions(table: Table) -> None:
    """It prints the offset of each record."""
    follows(before_switch(table))


@situation
def fast_load_keeps_the_order_of_each_key(table: Table) -> None:
    """Many small batches are in flight."""
    follows_while_busy(table, "--batch-size 8 --in-flight 16", repeats=10)


@situation
def load_with_one_batch_in_flight_keeps_the_order_of_each_key(table: Table) -> None:
    """Complete batches wait for the window."""
    follows_while_busy(table, "--batch-size 5 --in-flight 1")


@situation
def compressed_load_uses_added_partitions(table: Table) -> None:
    """Its batches are limited by their size."""
    follows_while_busy(table, "--compression zstd --batch-bytes 1KiB")


@situation
def paced_load_uses_added_partitions(table: Table) -> None:
    """The input is about as fast as the rate."""
    follows_while_busy(table, "--rate 100")


@situation
def switch_stores_the_lingering_records_first(table: Table) -> None:
    """Nothing else sends the incomplete batch."""
    create_events(table)
    load = Running(table, f"{PRODUCE} --linger 1h --batch-size 1000")
    load.send("a" * 1001)
    wait_until("the full batch is stored", load.acknowledged)
    grow(table)

    def has_switched() -> bool:
        load.send("d")
        return len(load.acknowledged()) > 1000

    wait_until("the incomplete batch is stored", has_switched)
    load.send()
    same(load.finish(1, 4)[-1]["partition"], kafka_partition(KEYS[-1], 4))


@situation
def linger_sends_the_batches_of_added_partitions(table: Table) -> None:
    """The input stays open."""
    follows(before_switch(table, "--linger 200ms"))


@situation
def summary_has_the_offsets_of_old_and_added_partitions(table: Table) -> None:
    """The counts include the records from before the switch."""
    load = before_switch(table, line=COUNTING)
    load.switches()
    log = load.finish(1, 4)
    offsets = {it["partition"]: [other["offset"] for other in log if other["partition"] == it["partition"]] for it in log}
    printed = {it["partition"]: (it["first_offset"], it["last_offset"]) for it in load.summary()["partitions"]}
    same(printed, {partition: (own[0], own[-1]) for partition, own in offsets.items()})


@situation
def load_follows_two_additions(table: Table) -> None:
    """It writes between them."""
    load = before_switch(table)
    load.switches()
    grow(table, 7)
    load.switches(4)
    load.finish(1, 4, 7)


@situation
def idle_load_skips_an_intermediate_partition_count(table: Table) -> None:
    """It polls between the additions, but does not write."""
    load = before_switch(table)
    grow(table, 7)
    load.switches(4)
    load.finish(1, 4, 7)


@situation
def load_uses_many_added_partitions(table: Table) -> None:
    """A record is larger than the share of the memory that each partition then gets."""
    create_events(table)
    load = started(table)
    grow(table, 200)
    load.switches()
    load.store("a", padding=400_000)
    load.finish(1, 200)


@situation
def ring_load_agrees_with_a_new_load(table: Table) -> None:
    """The collection has the default partitioner."""
    create_events(table, "--partitions 3")
    load = started(table)
    grow(table, 8)
    load.switches(3)
    load.send()
    old, new = load.finish()[-len(KEYS) :], started(table).finish()
    same([it["partition"] for it in old], [it["partition"] for it in new])


@situation
def keyless_records_reach_all_partitions(table: Table) -> None:
    """Each full batch goes to the next partition."""
    load = before_switch(table, "--batch-size 2")
    load.switches(3, [None] * 8)
    load.send([None] * 8)
    same({it["partition"] for it in load.finish()[-8:]}, {0, 1, 2, 3})


@situation
def partition_option_still_applies_after_the_switch(table: Table) -> None:
    """The keys hash to other partitions."""
    load = before_switch(table, "--partition 0")
    load.send()
    load.finish(1)


@situation
def record_can_specify_an_added_partition(table: Table) -> None:
    """The error for a missing partition has the new count."""
    load = before_switch(table)
    load.switches()
    load.store(partition=3)
    load.write('{"value": "x", "partition": 4}\n')
    expect("the partition count is 4" in load.exits(8), load.messages.read_text())
    same({it["partition"] for it in load.check()[-len(KEYS) :]}, {3})


@situation
def repartitioned_records_use_added_partitions(table: Table) -> None:
    """Their lines specify partition 0."""
    load = before_switch(table, "--repartition")
    load.switches()
    load.send(partition=0)
    load.finish(1, 4)


@situation
def invalid_line_at_the_switch_stops_after_the_preceding_records(table: Table) -> None:
    """The following record is not stored."""
    load = before_switch(table)
    load.send()
    load.write('invalid\n{"value": "later"}\n')
    expect(f"stdin:{len(load.sent) + 1}:" in load.exits(8), load.messages.read_text())
    same(len(load.check(1, 4)), len(table.log()))


@situation
def rejects_from_before_and_after_the_switch_are_kept(table: Table) -> None:
    """The load continues until its second error."""
    create_events(table)
    load = started(table, f"{PRODUCE} --on-error continue --max-errors 2 --rejects {{}}.rejects")
    load.write("first\n")
    grow(table)
    load.switches()
    load.write("second\n")
    load.process.wait(TIME_LIMIT_SECONDS)
    load.exits(8)
    load.check(1, 4)
    same((table.cluster.home / f"{table.name}.rejects").read_text(), "first\nsecond\n")


@situation
def skip_counts_records_across_the_switch(table: Table) -> None:
    """The load has not sent a batch before."""
    create_events(table)
    load = Running(table, f"{PRODUCE} --skip 2")
    load.write('{"value": "skipped"}\n')
    grow(table)
    load.write('{"value": "skipped"}\n')
    follows(load)
    same(len(table.log()), len(load.sent))


@situation
def end_of_the_input_before_the_switch_succeeds(table: Table) -> None:
    """No record follows the addition."""
    before_switch(table).finish(1)


@situation
def signal_before_the_switch_reports_no_missing_records(table: Table) -> None:
    """The load is idle."""
    load = before_switch(table)
    load.process.terminate()
    load.process.wait(TIME_LIMIT_SECONDS)
    same(load.exits(143).splitlines()[0], "prkdb: interrupted")
    load.check(1)


@situation
def csv_from_a_pipe_uses_added_partitions(table: Table) -> None:
    """The columns are selected by name."""
    create_events(table)
    load = Running(table, "produce {} --format csv --key-column id --value-column text --print-offsets")
    load.write("id,text\n")

    def has_switched() -> bool:
        load.write("".join(f"{key},{value}\n" for key, value in load.values(KEYS)))
        return any(it["partition"] for it in load.stored())

    has_switched()
    grow(table)
    wait_until("the load uses an added partition", has_switched)
    load.finish(1, 4)


@situation
def named_pipe_uses_added_partitions(table: Table) -> None:
    """The name of the collection is given in capitals."""
    create_events(table)
    path = table.cluster.home / f"{table.name}.fifo"
    os.mkfifo(path)
    load = Running(table, f"{PRODUCE.replace('{}', table.name.upper())} {path}")
    assert load.process.stdin is not None
    load.process.stdin.close()
    load.process.stdin = os.fdopen(os.open(path, os.O_RDWR), "w")
    load.store()
    grow(table)
    follows(load)


def file_keeps_its_partitions(table: Table, suffix: str, options: str = "") -> None:
    """Loads a file that has several chunks, and adds partitions after its first record."""
    create_events(table)
    path = table.cluster.home / f"{table.name}{suffix}"
    lines = [json.dumps({"key": key, "value": f"{number}{'.' * 4000}"}) + "\n" for number, key in enumerate(KEYS * 12)]
    text = "".join(lines).encode()
    path.write_bytes(gzip.compress(text) if suffix.endswith(".gz") else text)
    load = Running(table, f"{PRODUCE} {path} --rate 15 {options}")
    wait_until("the load has begun", load.acknowledged)
    table.alter("--partitions 4")
    load.exits(0)
    same([(it["partition"], int(it["value"].rstrip("."))) for it in table.log()], [(0, it) for it in range(len(lines))])


@situation
def load_of_a_file_keeps_its_partitions(table: Table) -> None:
    """It runs for longer than the interval of the polls."""
    file_keeps_its_partitions(table, ".jsonl")


@situation
def load_of_a_compressed_file_keeps_its_partitions(table: Table) -> None:
    """The size of its input is unknown, as that of a pipe is."""
    file_keeps_its_partitions(table, ".jsonl.gz")


@situation
def load_with_a_checkpoint_keeps_its_partitions(table: Table) -> None:
    """A resumed run would have to repeat its batches."""
    file_keeps_its_partitions(table, ".jsonl", "--checkpoint {}.checkpoint")


@situation
def two_loads_of_the_same_keys_switch_independently(table: Table) -> None:
    """A running consumer receives the records of both."""
    create_events(table)
    loads = started(table), started(table)
    with Follower(table, "consume {}") as follower:
        with busy(*loads):
            grow(table)
        for load in loads:
            follows(load)
        values = sorted(value for load in loads for value in load.sent)
        wait_until("the consumer has all records", lambda: follower.path.read_text().count("\n") >= len(values))
        same(sorted(it["value"] for it in rows(follower.path.read_text())), values)


@situation
def busy_batch_put_leaves_the_last_value_of_each_key(table: Table) -> None:
    """The earlier values of most keys are in another partition."""
    create(table)
    load = started(table, f"{BATCH_PUT} --batch-size 5")
    with busy(load):
        grow(table)
    follows(load)
    same(table.scan(), load.latest())


@situation
def batch_put_from_before_the_client_partitioner_uses_added_partitions(table: Table) -> None:
    """A revert of the load is refused, and changes nothing."""
    table.run("collection create {} --partitions 1 --partitioner kafka")
    load = started(table, BATCH_PUT)
    table.alter("--partitioner client")
    grow(table)
    follows(load)
    table.run(f"revert -c {{}} {load.summary()['writer']} --yes", 7)
    same(table.scan(), load.latest())


@situation
def tombstones_after_the_switch_delete_the_earlier_values(table: Table) -> None:
    """The values are in another partition."""
    create(table)
    load = started(table, BATCH_PUT)
    grow(table)
    load.switches(keys="mnop")
    load.write("".join(json.dumps({"key": key, "value": None}) + "\n" for key in KEYS))
    load.exits(0)
    same(table.scan(), {key: load.latest()[key] for key in "mnop"})


@situation
def revert_takes_back_a_load_that_has_polled(table: Table) -> None:
    """The collection has a key index, so its partitions cannot change."""
    table.create()
    load = started(table, BATCH_PUT)
    await_poll()
    load.send()
    load.finish()
    table.run(f"revert -c {{}} {load.summary()['writer']} --yes")
    table.check()


@situation
def other_settings_do_not_disturb_a_load(table: Table) -> None:
    """The partition count stays the same."""
    create_events(table, "--partitions 4 --partitioner kafka")
    load = started(table)
    table.alter("--retention 7d")
    await_poll()
    load.send()
    load.finish(4)


@situation
def load_follows_a_split_of_a_range(table: Table) -> None:
    """A split also raises the partition count."""
    table.run(f"collection create {{}} {RANGES}")
    load = started(table)
    table.split(0, "g")
    await_poll()
    load.send()
    same([it["partition"] for it in load.finish()[-len(KEYS) :]], [int(key >= "g") for key in KEYS])
    same(table.scan(), load.latest())


@situation
def load_uses_an_added_partition_that_was_moved(table: Table) -> None:
    """The move follows the addition, and precedes the switch."""
    create_events(table, "--partitions 1 --partitioner kafka --movable")
    load = started(table)
    table.alter("--partitions 4")
    shard = rows(table.run("collection describe {} -o ndjson"))[3]["shard"]
    await_poll()
    table.run(f"partition move {{}}:3 --to-shard {3 - shard} --wait --yes")
    follows(load)


def is_stopped(load: Running, code: int) -> None:
    """Checks that the next records end a load, and that they are not acknowledged."""
    count = len(load.sent)
    await_poll()
    load.send()
    load.exits(code)
    same(len(load.acknowledged()), count)


@situation
def load_does_not_write_to_a_replacement_with_more_partitions(table: Table) -> None:
    """The new collection has the same name."""
    create_events(table)
    load = started(table)
    table.run("collection drop {} --confirm {}")
    create_events(table, "--partitions 4")
    is_stopped(load, 3)
    same(table.log(), [])


@situation
def load_does_not_switch_to_a_replacement_after_it_has_noticed_an_addition(table: Table) -> None:
    """The collection is renamed, and another collection gets its name."""
    load = before_switch(table)
    table.run("collection rename {} {}-old --yes")
    create_events(table, "--partitions 4")
    is_stopped(load, 3)
    same(table.log(), [])
    same(len(table.at(table.cluster, f"{table.name}-old").log()), len(KEYS))


@situation
def idle_load_continues_if_a_rename_is_undone(table: Table) -> None:
    """One of its polls does not find the collection."""
    create_events(table)
    load = started(table)
    table.run("collection rename {} {}-away --yes")
    await_poll()
    table.run("collection rename {}-away {} --yes")
    grow(table)
    follows(load)
