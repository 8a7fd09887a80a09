"""The checks with which `reset-offset` protects a group at an older node do not refuse correct use at this release."""

from .groups import Group
from .table import COMPACT, RANGES, Consumer, Table, rows, same

GROUP = situation = Group("resets")


def read(table: Table) -> list[str]:
    """Reads and commits the records that the group has not read, and returns their values."""
    return sorted(it["value"] for it in rows(table.run("consume {} --group {} --exit-at-end --commit-on-write -o ndjson")))


def produce(table: Table, partition: int, values: str) -> None:
    """Appends an event for each letter."""
    table.cluster.run(f"produce {table.name} --partition {partition}", "\n".join(values) + "\n")


@situation
def reset_to_current_keeps_the_records_of_added_partitions(table: Table) -> None:
    """One added partition is empty during the reset."""
    table.run("collection create {} --no-index --partitions 1")
    produce(table, 0, "ab")
    read(table)
    table.alter("--partitions 3")
    produce(table, 0, "c")
    produce(table, 1, "d")
    table.run("reset-offset {} --topic {} --to-current --yes")
    produce(table, 2, "e")
    same(read(table), list("cde"))


@situation
def reset_to_current_keeps_the_position_in_the_child_of_a_split(table: Table) -> None:
    """The group has no commit in the child, whose start is also its end."""
    table.create(f"{RANGES} {COMPACT}")
    consumer = Consumer(table)
    table.split(0, "m")
    table.run("reset-offset {} --topic {} --to-current --yes")
    table.put("ax")
    same(len(consumer.follow()), 2)


@situation
def reset_to_a_time_works_after_the_last_record_and_for_future_records(table: Table) -> None:
    """Only one partition has a record with a timestamp in the future."""
    table.run("collection create {} --no-index --partitions 2")
    produce(table, 0, "ab")
    last = max(int(it["timestamp"]) for it in rows(table.run("consume {} --exit-at-end --time epoch-ms -o ndjson")))
    table.run(f"reset-offset {{}} --topic {{}} --to-datetime @{last + 1} --allow-new --yes")
    same(read(table), [])
    lines = "v,t\nc,2090-01-01T00:00:00Z\n"
    table.cluster.run(f"produce {table.name} --format csv --value-column v --timestamp-column t --partition 1", lines)
    table.run("reset-offset {} --topic {} --to-datetime 2089-01-01T00:00:00Z --yes")
    same(read(table), ["c"])


@situation
def reset_to_an_offset_works_at_the_end_and_before_the_start(table: Table) -> None:
    """Only an offset after the end is refused."""
    table.run("collection create {} --no-index --partitions 2")
    produce(table, 0, "abcd")
    table.run("collection truncate {} --partition 0 --before 2 --yes")
    table.run("reset-offset {} --topic {} --to-offset 0 --allow-new --yes")
    same(read(table), list("cd"))
    table.run("reset-offset {} --topic {}:0 --to-offset 3 --yes")
    table.run("reset-offset {} --topic {}:0 --to-offset 4 --yes")
    table.run("reset-offset {} --topic {}:0 --to-offset 5 --yes", 7)
    same(read(table), [])


@situation
def reset_from_a_file_restores_saved_and_exported_offsets(table: Table) -> None:
    """The files have an offset at the end, and an empty partition. The JSON plan has a shift beyond the end."""
    table.run("collection create {} --no-index --partitions 2")
    produce(table, 0, "abc")
    read(table)
    table.run("reset-offset {} --topic {} --to-earliest --save-prior prior.csv --yes")
    table.run("reset-offset {} --from-file prior.csv --yes")
    same(read(table), [])
    for file in "plan.csv", "plan.json":
        table.run("reset-offset {} --topic {} --to-earliest --yes")
        table.run(f"reset-offset {{}} --topic {{}} --shift-by 100 --export {file} --dry-run")
        table.run(f"reset-offset {{}} --from-file {file} --yes")
        same(read(table), [])
