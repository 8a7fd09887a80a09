"""A paced load switches to added partitions within one chunk of its input, and a refused poll does not stop a load."""

import json
import re
from collections.abc import Iterable

from lib.nodes import TIME_LIMIT_SECONDS, expect, wait_until

from .added_partitions import create
from .disturbed_writers import writer_token
from .loads import BATCH_PUT, KEYS, PRODUCE, ConcurrentGroup, Running, await_poll, create_events
from .running_writers import follows, grow, started
from .table import Row, Table, same

GROUP = situation = ConcurrentGroup("paced_loads", has_key=True)

# The input lasts for 18 seconds, and is written to the pipe at once.
RATE = "--rate 10"
INPUT = KEYS * 15


def lines(load: Running, keys: Iterable[str | None] = INPUT, **fields: object) -> str:
    """Records a value for each key, and returns the input."""
    return "".join(json.dumps({"key": key, "value": value, **fields}) + "\n" for key, value in load.values(keys))


def paced(table: Table, options: str = "") -> Running:
    """Starts a paced load of events, which has no input yet."""
    create_events(table)
    return Running(table, f"{PRODUCE} {RATE} {options}")


def feed(load: Running, text: str, count: int = 4) -> None:
    """Writes the whole input, and adds partitions when the first record is stored."""
    load.write(text)
    wait_until("the load has begun", load.records)
    load.table.alter(f"--partitions {count}")


def has_switched(log: list[Row]) -> None:
    """Checks that an added partition has a record."""
    expect(any(it["partition"] for it in log), "all records are in partition 0")


def switches(table: Table, options: str = "", count: int = 4) -> None:
    """Checks that each record is stored once, in the order of its key."""
    load = paced(table, options)
    feed(load, lines(load), count)
    has_switched(load.finish(1, count))


@situation
def paced_load_stores_each_record_once_across_the_switch(table: Table) -> None:
    """It has one compressed batch in flight."""
    switches(table, "--in-flight 1 --compression zstd")


@situation
def paced_load_switches_to_more_partitions_than_its_rate(table: Table) -> None:
    """A batch then has one record."""
    switches(table, count=40)


@situation
def paced_load_stores_its_incomplete_batches_before_the_switch(table: Table) -> None:
    """The rate allows batches of several records."""
    create_events(table)
    load = Running(table, f"{PRODUCE} --rate 30 --linger 1h")
    feed(load, lines(load, INPUT * 3))
    has_switched(load.finish(1, 4))


@situation
def paced_records_without_keys_reach_added_partitions(table: Table) -> None:
    """Each batch goes to the next partition."""
    load = paced(table)
    feed(load, lines(load, [None] * len(INPUT)))
    has_switched(load.finish())


@situation
def paced_load_keeps_its_partition_option(table: Table) -> None:
    """The keys hash to other partitions."""
    load = paced(table, "--partition 0")
    feed(load, lines(load))
    load.finish(1)


@situation
def paced_record_can_specify_an_added_partition(table: Table) -> None:
    """The partition did not exist when the line was read."""
    load = paced(table)
    feed(load, lines(load) + lines(load, [None], partition=3))
    same(load.finish()[-1]["partition"], 3)


@situation
def paced_load_skips_records_before_the_switch(table: Table) -> None:
    """The skipped records are in the same chunk."""
    load = paced(table, "--skip 100")
    feed(load, '{"value": "skipped"}\n' * 100 + lines(load))
    has_switched(load.finish(1, 4))
    same(len(table.log()), len(INPUT))


@situation
def invalid_line_after_a_paced_switch_stops_the_load_there(table: Table) -> None:
    """All earlier records are stored, and no later record is."""
    load = paced(table)
    feed(load, lines(load) + 'invalid\n{"value": "later"}\n')
    expect(f"stdin:{len(INPUT) + 1}:" in load.exits(8), load.messages.read_text())
    has_switched(load.check(1, 4))
    same(len(table.log()), len(INPUT))


@situation
def paced_load_keeps_its_rejects_across_the_switch(table: Table) -> None:
    """An invalid line follows each round of the keys."""
    load = paced(table, "--on-error continue --rejects {}.rejects")
    rejects = [f"invalid {number}\n" for number in range(14)]
    feed(load, "".join(lines(load, KEYS) + line for line in rejects))
    load.exits(8)
    has_switched(load.check(1, 4))
    same((table.cluster.home / f"{table.name}.rejects").read_text(), "".join(rejects))


@situation
def interrupted_paced_load_can_continue_with_the_next_record(table: Table) -> None:
    """The signal follows the switch. The stored records are the beginning of the input."""
    load = paced(table)
    feed(load, lines(load, INPUT * 4))
    wait_until("the load uses an added partition", lambda: any(it["partition"] for it in load.acknowledged()))
    load.process.terminate()
    load.process.wait(TIME_LIMIT_SECONDS)
    message, log = load.exits(143), load.records()
    same(sorted(it["value"] for it in log), sorted(list(load.sent)[: len(log)]))
    for skip in re.findall(r"--skip (\d+)", message):
        expect(int(skip) <= len(log), f"only {len(log)} records are stored: {message}")


@situation
def paced_batch_put_leaves_the_last_change_of_each_key(table: Table) -> None:
    """The last lines delete keys whose first values are in another partition."""
    create(table)
    load = Running(table, f"{BATCH_PUT} {RATE}")
    feed(load, lines(load) + "".join(json.dumps({"key": key, "value": None}) + "\n" for key in KEYS[:6]))
    same(load.exits(0), "")
    has_switched(load.records())
    same(sorted(it["value"] for it in load.records()), sorted(load.sent))
    same(table.scan(), {key: load.latest()[key] for key in KEYS[6:]})


@situation
def paced_load_does_not_switch_to_a_replacement(table: Table) -> None:
    """The new collection has the same name, and more partitions."""
    load = paced(table)
    feed(load, lines(load, INPUT * 4))
    table.run("collection drop {} --confirm {}")
    create_events(table, "--partitions 8")
    load.exits(3)
    same(table.log(), [])


@situation
def load_continues_after_a_refused_poll(table: Table) -> None:
    """Its role is revoked and granted again while it is idle."""
    create_events(table)
    load = started(table, token=writer_token(table))
    table.run("user revoke {} writer:{} --yes")
    await_poll()
    table.run("user grant {} writer:{}")
    table.alter("--partitions 4")
    load.store()
    load.finish(1, 4)


@situation
def load_uses_added_partitions_after_its_token_is_rotated(table: Table) -> None:
    """A batch that was refused for the old token ended the load, although the file had a new token."""
    create_events(table)
    path = table.cluster.home / f"{table.name}.token"
    path.touch(0o600)
    path.write_text(writer_token(table))
    old = json.loads(table.run("token list --user {} -o ndjson"))["id"]
    load = started(table, f"{PRODUCE} --token-file {path}")
    path.write_text(json.loads(table.run("token create --user {} -o json"))["token"])
    table.run(f"token revoke {old} --yes")
    load.store()
    grow(table)
    follows(load)
