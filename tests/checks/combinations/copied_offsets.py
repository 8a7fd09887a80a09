"""The hints of a refused copy or shift of offsets work, and groups that have missed no deletion are not refused."""

from lib.nodes import expect

from .deletions import MISSED, REFUSED, Stale
from .groups import Group
from .mirrored_groups import Ahead, hinted_offset, reading
from .mirrors import mirror, source_option
from .readers import let_retention_pass
from .table import BRIEF_TOMBSTONES, RANGES, Consumer, Table, replay, rows, same

GROUP = situation = Group("copied_offsets", has_second_cluster=True)

SHIFT = "reset-offset {} --all-topics --shift-by -1 --yes"
COPY = "reset-offset {}-copy --topic {} --to-group {} --allow-new --yes"


def read_as_copy(table: Table) -> list[str]:
    """Returns the keys that the target group of `COPY` reads."""
    return [it["key"] for it in rows(table.run("consume {} --group {}-copy --exit-at-end --commit-on-write -o ndjson"))]


def is_accepted(table: Table) -> None:
    """Checks that the offsets of the group are copied and shifted."""
    table.run(COPY)
    same(read_as_copy(table), [])
    table.run(SHIFT)


def before_last_tombstone(table: Table, partitions: int = 1) -> Consumer:
    """Returns a group whose only unread record was a tombstone that compaction has removed."""
    consumer = reading(table, partitions)
    table.delete("b")
    table.remove_tombstones()
    return consumer


@situation
def skip_trimmed_from_the_hint_allows_a_copy_and_a_shift(table: Table) -> None:
    """The group has a record to read."""
    stale = Stale(table)
    expect("--skip-trimmed" in table.run(SHIFT, REFUSED), "the hint has changed")
    table.run(f"{stale.consumer.command()} --skip-trimmed")
    is_accepted(table)


@situation
def skip_trimmed_from_the_hint_works_without_a_record_to_read(table: Table) -> None:
    """The removed tombstone was the last record of one of three partitions."""
    consumer = before_last_tombstone(table, 3)
    table.run(SHIFT, REFUSED)
    table.run(f"{consumer.command()} --skip-trimmed")
    is_accepted(table)


@situation
def skip_trimmed_from_the_hint_works_if_the_group_stays_before_the_tombstone(table: Table) -> None:
    """The group reads one record, and has further records before the removed tombstone."""
    reading(table)
    table.put("cmn")
    table.delete("b")
    table.remove_tombstones()
    table.run(COPY, REFUSED)
    table.run("consume {} --group {} -n 1 --commit-on-write --skip-trimmed")
    table.run(COPY)
    same(read_as_copy(table), ["m", "n"])


@situation
def to_earliest_from_the_hint_works_for_the_target_of_a_copy(table: Table) -> None:
    """The new group reads all keys, and the stale group is still told."""
    stale = Stale(table)
    table.run(COPY, REFUSED)
    table.run(COPY.replace("--to-group {}", "--to-earliest"))
    same(sorted(read_as_copy(table)), sorted(table.keys))
    stale.consumer.is_told(MISSED)


@situation
def group_is_copied_and_shifted_after_a_reset_to_the_latest_offsets(table: Table) -> None:
    """The removed tombstone was the last record."""
    before_last_tombstone(table)
    table.run("reset-offset {} --all-topics --to-latest --yes")
    is_accepted(table)


@situation
def group_is_shifted_forward_after_a_reset_to_the_earliest_offsets(table: Table) -> None:
    """It has discarded its copy of the keys, as the hint says."""
    Stale(table)
    let_retention_pass(table)
    table.run("reset-offset {} --all-topics --to-earliest --yes")
    table.run("reset-offset {} --all-topics --shift-by 2 --yes")
    table.run(COPY)
    same(read_as_copy(table), list("cmnoxyza"))


@situation
def idle_group_that_has_read_the_last_tombstone_is_copied_and_shifted(table: Table) -> None:
    """Its commit is older than the removal."""
    consumer = reading(table, 3)
    table.delete("bcm")
    consumer.follow()
    table.remove_tombstones()
    is_accepted(table)


@situation
def current_group_is_shifted_back_twice(table: Table) -> None:
    """The first shift moves it before a tombstone that it has read, and that was removed a moment ago."""
    consumer = reading(table)
    table.sync("a", "b")
    consumer.follow()
    table.remove_tombstones()
    for _ in range(2):
        table.run("reset-offset {} --all-topics --shift-by -3 --yes")
    consumer.follow()


@situation
def saved_offsets_undo_a_shift_after_a_removal(table: Table) -> None:
    """The group is at the end again."""
    consumer = reading(table)
    table.sync("a", "b")
    consumer.follow()
    table.remove_tombstones()
    table.run("reset-offset {} --all-topics --shift-by -5 --save-prior {}.csv --yes")
    table.run("reset-offset {} --from-file {}.csv --yes")
    same(consumer.follow(), [])


@situation
def lagging_group_is_shifted_while_its_tombstone_is_retained(table: Table) -> None:
    """Compaction has erased only the value."""
    table.create("--cleanup compact --partitions 1")
    consumer = Consumer(table)
    table.sync("a", "b")
    table.erase()
    table.run(SHIFT)
    consumer.follow()


@situation
def current_group_of_a_split_collection_is_copied_and_shifted(table: Table) -> None:
    """It has read the tombstones of both partitions."""
    table.create(f"{BRIEF_TOMBSTONES} {RANGES}")
    consumer = Consumer(table)
    table.split(0, "m")
    table.sync("az", "by")
    consumer.follow()
    table.remove_tombstones()
    is_accepted(table)


@situation
def removal_in_a_dropped_collection_does_not_refuse_the_group_of_its_successor(table: Table) -> None:
    """The group and the collection have the same names as before."""
    Stale(table)
    table.run("collection drop {} --confirm {}")
    table.keys = {}
    reading(table)
    is_accepted(table)


@situation
def mirror_copies_a_new_group_that_has_read_up_to_a_removed_last_tombstone(table: Table) -> None:
    """No record follows the tombstone, so the group cannot advance by reading."""
    table.create(f"{BRIEF_TOMBSTONES} --partitions 1")
    table.delete("b")
    target = mirror(table)
    target.remove_tombstones()
    table.remove_tombstones()
    consumer = Consumer(table)
    target.run(f"mirror promote {{}} {source_option(table)} --yes")
    consumer.table = target
    same(consumer.follow(), [])


@situation
def mirror_copies_a_group_after_a_reset_to_the_offset_in_the_hint(table: Table) -> None:
    """The group accepts the missed deletion."""
    reading(table)
    ahead = Ahead(table)
    table.run(f"reset-offset {{}} --all-topics --to-offset {hinted_offset(ahead.refuses())} --yes")
    ahead.promotes()


@situation
def mirror_copies_a_stale_group_after_skip_trimmed(table: Table) -> None:
    """Both clusters have removed the tombstone."""
    consumer, ahead = reading(table), Ahead(table)
    table.remove_tombstones()
    expect(MISSED in ahead.messages(code=None), "the group is not refused")
    consumer.take(table.run(f"{consumer.command()} --skip-trimmed"))
    del consumer.keys["b"]
    ahead.promotes(consumer)


@situation
def mirror_copies_a_group_at_the_start_of_a_collection_with_a_used_name(table: Table) -> None:
    """The group has read nothing, although its offset is not 0."""
    table.create()
    table.run("collection drop {} --confirm {}")
    table.keys = {}
    consumer, ahead = reading(table), Ahead(table)
    table.run("reset-offset {} --topic {} --to-earliest --yes")
    consumer.keys = {}
    ahead.promotes(consumer)


@situation
def mirror_copies_a_current_group_of_a_truncated_collection(table: Table) -> None:
    """The truncation precedes the first copy."""
    consumer = reading(table)
    table.run("collection truncate {} --before latest --yes")
    table.keys, consumer.keys = {}, {}
    table.put("bc")
    ahead = Ahead(table)
    consumer.follow()
    ahead.promotes(consumer)


@situation
def skipped_group_reads_all_keys_after_the_promotion(table: Table) -> None:
    """It has no offsets at the target, and is then copied and shifted there."""
    reading(table)
    ahead = Ahead(table)
    ahead.messages("promote", "--yes --skip-groups {}")
    same(replay({}, rows(ahead.target.run("consume {} --group {} --exit-at-end --commit-on-write -o ndjson"))), table.keys)
    is_accepted(ahead.target)
