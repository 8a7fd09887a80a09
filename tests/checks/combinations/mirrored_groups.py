"""A mirror or a shift does not hide a missed deletion from a group, and does not refuse a group that has missed none."""

import json
import re

from lib.nodes import Cluster, expect, free_addresses, wait_until

from .deletions import MISSED, REFUSED, Late, Stale
from .groups import SMALL, Group
from .mirrors import mirror, source_option
from .readers import let_retention_pass
from .table import BRIEF_TOMBSTONES, Consumer, Table, replay, rows, same

GROUP = situation = Group("mirrored_groups", has_second_cluster=True)

AT_TARGET = "compaction at the target"


class Ahead:
    """A mirror that has removed the tombstone of the key `b` before its source, and before it has copied any group."""

    def __init__(self, table: Table, source: str = "") -> None:
        self.table, self.source = table, source or source_option(table)
        table.delete("b")
        table.put("a")
        self.target = table.at(table.second)
        self.messages("run", "--exit-at-end --skip-groups '*'")
        self.target.remove_tombstones()

    def messages(self, command: str = "run", options: str = "--exit-at-end", code: int | None = 0) -> str:
        """Runs a command of `mirror`, and returns all that it prints. `None` allows any exit code."""
        done = self.target.attempt(f"mirror {command} {{}} {self.source} {options}")
        expect(code in (None, done.returncode), f"exit code {done.returncode}: {done.stdout}{done.stderr}")
        return done.stdout + done.stderr

    def refuses(self) -> str:
        """Checks that a run reports the group, and returns its messages."""
        text = self.messages(code=None)
        expect(AT_TARGET in text, f"the group is not refused: {text}")
        return text

    def promotes(self, *consumers: Consumer) -> None:
        """Checks that the mirror is promoted, and that the groups arrive at its keys."""
        expect(MISSED not in self.messages(), "a group is refused")
        self.messages("promote", "--yes")
        self.target.put("c")
        for consumer in consumers:
            consumer.table = self.target
            consumer.follow()


def reading(table: Table, partitions: int = 1) -> Consumer:
    """Creates the collection, and returns a group that has read its first keys."""
    table.create(f"{BRIEF_TOMBSTONES} --partitions {partitions}")
    return Consumer(table)


def hinted_offset(text: str) -> int:
    """Returns the offset in the hint of a refusal."""
    return int(re.findall(r"commit offset (\d+)", text)[0])


@situation
def group_at_the_end_is_copied(table: Table) -> None:
    """It has read the tombstone at the source."""
    consumer, ahead = reading(table, 3), Ahead(table)
    consumer.follow()
    ahead.promotes(consumer)


@situation
def group_at_the_start_is_copied(table: Table) -> None:
    """It has no copy of the keys."""
    consumer, ahead = reading(table, 3), Ahead(table)
    table.run("reset-offset {} --topic {} --to-earliest --yes")
    consumer.keys = {}
    ahead.promotes(consumer)


@situation
def lagging_group_after_the_tombstone_is_copied(table: Table) -> None:
    """Its offset is exactly the offset in the hint."""
    consumer, ahead = reading(table), Ahead(table)
    same(hinted_offset(ahead.refuses()), 10)
    consumer.take(table.run("consume {} --group {} -n 1 --commit-on-write -o ndjson"))
    ahead.promotes(consumer)


@situation
def lagging_group_is_copied_if_the_mirror_has_removed_only_values(table: Table) -> None:
    """No key was deleted."""
    consumer = reading(table)
    table.sync("abc")
    target = table.at(table.second)
    target.run(f"mirror run {{}} {source_option(table)} --exit-at-end --skip-groups {{}}")
    target.erase()
    consumer.table = mirror(table)
    consumer.follow()


@situation
def one_partition_refuses_the_whole_group(table: Table) -> None:
    """The group is copied after it has caught up."""
    consumer, ahead = reading(table, 3), Ahead(table)
    ahead.refuses()
    ahead.target.run("consumer describe {}", 3)
    consumer.follow()
    ahead.promotes(consumer)


@situation
def refused_group_does_not_stop_records_or_other_groups(table: Table) -> None:
    """The other group is at the end."""
    reading(table)
    ahead = Ahead(table)
    table.put("q")
    table.run("consume {} --group {}-current --exit-at-end --commit-on-write")
    ahead.refuses()
    table.at(table.second).check()
    ahead.target.run("consumer lag {}-current --fail-above 0")


@situation
def dry_runs_report_the_refused_group(table: Table) -> None:
    """They do not create it."""
    reading(table)
    ahead = Ahead(table)
    for command in "run", "promote":
        text = ahead.messages(command, "--dry-run", None)
        expect(AT_TARGET in text, f"mirror {command} --dry-run: {text}")
    ahead.target.run("consumer describe {}", 3)


@situation
def dry_run_accepts_a_group_before_the_mirror_exists(table: Table) -> None:
    """The target has no collection whose removals it could report."""
    reading(table)
    table.delete("b")
    done = table.at(table.second).attempt(f"mirror run {{}} {source_option(table)} --dry-run")
    expect(done.returncode == 0 and MISSED not in done.stderr, done.stderr)


@situation
def promotion_is_refused_until_the_group_is_skipped(table: Table) -> None:
    """The option in the hint works."""
    reading(table)
    ahead = Ahead(table)
    expect(AT_TARGET in ahead.messages("promote", "--yes", REFUSED), "another error")
    ahead.target.run("put -c {} key value", 7)
    ahead.messages("promote", "--yes --skip-groups {}")
    ahead.target.put("c")


@situation
def refusal_survives_a_crash_of_the_target(table: Table) -> None:
    """The target stores its removals."""
    reading(table)
    ahead = Ahead(table)
    ahead.target.crash()
    ahead.refuses()


@situation
def removal_in_one_topic_does_not_refuse_the_offsets_of_another(table: Table) -> None:
    """The group has the same partition number and a lower offset in the other topic."""
    consumer, ahead = reading(table), Ahead(table)
    other = Table(table.cluster, f"{table.name}-other", table.second)
    other.create(f"{BRIEF_TOMBSTONES} --partitions 1")
    table.run("consume {}-other --group {} -n 2 --commit-on-write")
    line = f"mirror run {{}} {{}}-other {ahead.source} --exit-at-end"
    expect(f"from {table.name}/0" in ahead.target.attempt(line).stderr, "the first topic is not reported")
    consumer.follow()
    ahead.target.run(line)
    same(len(rows(ahead.target.run("consume {}-other --group {} --exit-at-end --commit-on-write -o ndjson"))), 7)


@situation
def copied_group_is_told_after_it_advances_before_the_tombstone(table: Table) -> None:
    """The new offset is refused, so the target keeps the old commit."""
    consumer = reading(table)
    table.put("cm")
    mirror(table)
    ahead = Ahead(table)
    table.run("consume {} --group {} -n 1 --commit-on-write")
    ahead.refuses()
    consumer.table = ahead.target
    consumer.is_told(MISSED)


@situation
def mirror_of_a_kafka_listener_refuses_and_then_copies_the_group(table: Table) -> None:
    """The Kafka protocol does not report missed deletions, so only the target can refuse."""
    (kafka,) = free_addresses(1)
    with Cluster(table.cluster.binary, 1, *SMALL, "--kafka", kafka) as cluster:
        table = table.at(cluster)
        table.create(f"{BRIEF_TOMBSTONES} --partitions 1 --partitioner kafka")
        consumer, ahead = Consumer(table), Ahead(table, f"--source-kafka {kafka}")
        ahead.refuses()
        consumer.follow()
        ahead.promotes(consumer)


@situation
def group_at_the_start_of_a_compacted_log_is_refused_or_told(table: Table) -> None:
    """Compaction has removed every record that the group has read."""
    consumer = reading(table)
    table.sync("acmnoxyz")
    ahead = Ahead(table)
    if MISSED not in ahead.messages(code=None):
        consumer.table = ahead.target
        consumer.is_told(MISSED)


@situation
def group_that_began_after_both_removals_is_copied_when_it_has_caught_up(table: Table) -> None:
    """The target cannot know that the group has never read the deleted key."""
    table.create(f"{BRIEF_TOMBSTONES} --partitions 1")
    ahead = Ahead(table)
    table.remove_tombstones()
    table.run("consume {} --group {} -n 2 --commit-on-write")
    ahead.refuses()
    table.run("consume {} --group {} --exit-at-end --commit-on-write")
    ahead.promotes()


@situation
def running_mirror_copies_the_group_when_it_has_caught_up(table: Table) -> None:
    """The mirror does not need a restart."""
    consumer, ahead = reading(table), Ahead(table)
    process = ahead.target.spawn(f"mirror run {{}} {ahead.source}")
    table.put("q")
    wait_until("the record is copied", lambda: ahead.target.scan() == table.keys)
    consumer.follow()
    wait_until("the group is copied", lambda: ahead.target.attempt("consumer lag {} --fail-above 0").returncode == 0)
    process.terminate()
    process.wait()


@situation
def shift_of_a_stale_group_is_refused_in_each_direction(table: Table) -> None:
    """The group is still told afterwards, and `--to-earliest` from the hint works."""
    stale = Stale(table)
    for options in "1 --yes", "-1 --yes", "0 --yes", "-100 --yes", "-1 --dry-run":
        expect(MISSED in table.run(f"reset-offset {{}} --all-topics --shift-by {options}", REFUSED), options)
    stale.consumer.is_told(MISSED)
    table.run("reset-offset {} --all-topics --to-earliest --yes")
    Consumer(table)


@situation
def stale_group_continues_at_an_explicit_offset(table: Table) -> None:
    """An explicit offset accepts the missed deletion, and a shift works afterwards."""
    Stale(table)
    let_retention_pass(table)
    table.run("reset-offset {} --all-topics --to-offset 8 --yes")
    table.run("reset-offset {} --all-topics --shift-by -1 --yes")
    same([it["key"] for it in rows(table.run("consume {} --group {} --exit-at-end --commit-on-write -o ndjson"))], list("yza"))


@situation
def other_partitions_and_topics_of_a_stale_group_are_shifted(table: Table) -> None:
    """The shifts do not hide the missed deletion."""
    stale = Stale(table, "--partitions 3")
    Table(table.cluster, f"{table.name}-other", table.second).create()
    table.run("consume {}-other --group {} --exit-at-end --commit-on-write")
    table.run("reset-offset {} --topic {}-other --shift-by -1 --yes")
    line = "reset-offset {} --shift-by -1 --yes --topic {}"
    same(sorted(table.attempt(f"{line}:{number}").returncode for number in range(3)), [0, 0, REFUSED])
    stale.consumer.is_told(MISSED)


@situation
def group_that_began_after_the_removal_is_shifted(table: Table) -> None:
    """Its offset is before the removed tombstone."""
    late = Late(table)
    table.run("reset-offset {} --all-topics --shift-by -1 --yes")
    late.finish()


@situation
def current_group_is_shifted_to_before_a_removed_tombstone(table: Table) -> None:
    """It has read the tombstone already."""
    consumer = reading(table)
    table.sync("a", "b")
    consumer.follow()
    table.remove_tombstones()
    let_retention_pass(table)
    table.run("reset-offset {} --all-topics --shift-by -5 --yes")
    same(replay(consumer.keys, rows(table.run(consumer.command()))), table.keys)


@situation
def rewound_group_is_copied_when_it_has_caught_up(table: Table) -> None:
    """The group has read the tombstone before the rewind, which the target cannot know."""
    consumer, ahead = reading(table), Ahead(table)
    consumer.follow()
    ahead.messages()
    table.run("reset-offset {} --all-topics --shift-by -5 --yes")
    ahead.refuses()
    consumer.follow()
    ahead.promotes(consumer)


@situation
def group_is_refused_after_compaction_has_emptied_whole_segments(table: Table) -> None:
    """The log start must not advance to the offset of the group, because an offset at the start is copied."""
    table.run(f"collection create {{}} {BRIEF_TOMBSTONES} --partitions 1")
    table.put("b")
    padding = "".join(json.dumps({"key": "a", "value": "x" * 600_000}) + "\n" for _ in range(6))
    table.cluster.run(f"produce {table.name} --format jsonl", padding)
    table.put("a")
    Consumer(table)
    table.cluster.run(f"produce {table.name} --format jsonl", padding)
    Ahead(table).refuses()


@situation
def group_at_the_start_of_a_truncated_log_is_refused_or_told(table: Table) -> None:
    """The group has read the key, and the truncation has removed exactly the records that it has read."""
    consumer = reading(table)
    table.put("b")
    consumer.follow()
    table.run("collection truncate {} --before latest --yes")
    table.keys = {}
    table.put("b")
    ahead = Ahead(table)
    if MISSED not in ahead.messages(code=None):
        consumer.table = ahead.target
        done = ahead.target.attempt(consumer.command())
        consumer.take(done.stdout)
        expect(done.returncode or "b" not in consumer.keys, "exit code 0, and the copy keeps the deleted key")
