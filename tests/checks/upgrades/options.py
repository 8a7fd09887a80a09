"""Resets and reverts that are correct use still work when the client and the node are of different releases."""

import json
from datetime import UTC, datetime, timedelta

from combinations.table import BRIEF_TOMBSTONES, Load, same
from lib.nodes import expect

from .clients import fails, old_revert_is_complete_or_refused, stages, with_unread_events
from .fleet import REFUSED, Case
from .routes import Route, Steps

situation = Route("options", stages)
ROUTES = [situation]


def at_both_nodes(case: Case, options: str, offset: int | None) -> Steps:
    """Checks that the new client moves a group from offset 4 of 6 to an offset at both nodes. `None` stands for a refusal."""
    with_unread_events(case)
    for is_first in True, False:
        case.run("reset-offset {} --topic {} --to-offset 4 --yes")
        case.run(f"reset-offset {{}} {options} --yes", REFUSED if offset is None else 0)
        same(case.consume(), sorted(case.events[4 if offset is None else offset :]))
        if is_first:
            yield


@situation
def reset_to_the_end_offset_works_at_both_nodes(case: Case) -> Steps:
    """That offset is not after the end."""
    return at_both_nodes(case, "--topic {} --to-offset 6", 6)


@situation
def reset_to_one_after_the_end_is_refused_at_both_nodes(case: Case) -> Steps:
    """The old node would select the end."""
    return at_both_nodes(case, "--topic {} --to-offset 7", None)


@situation
def shift_beyond_the_end_selects_the_end_at_both_nodes(case: Case) -> Steps:
    """The refusal of an offset after the end does not apply to a shift."""
    return at_both_nodes(case, "--topic {} --shift-by 100", 6)


@situation
def shift_before_the_start_selects_the_start_at_both_nodes(case: Case) -> Steps:
    """The group reads all events again."""
    return at_both_nodes(case, "--all-topics --shift-by -100", 0)


@situation
def reset_by_a_duration_works_at_both_nodes(case: Case) -> Steps:
    """All events are newer."""
    return at_both_nodes(case, "--topic {} --by-duration 1d", 0)


@situation
def reset_to_the_current_offsets_keeps_them_at_both_nodes(case: Case) -> Steps:
    """The partition has a commit."""
    return at_both_nodes(case, "--all-topics --to-current", 4)


@situation
def dry_run_of_a_future_time_is_refused_at_both_nodes(case: Case) -> Steps:
    """It reports what the reset would do."""
    return at_both_nodes(case, "--topic {} --to-datetime 2099-01-01 --dry-run", None)


@situation
def file_with_an_offset_after_the_end_is_refused_at_both_nodes(case: Case) -> Steps:
    """The file may be from another cluster."""
    (case.cluster.home / "beyond.csv").write_text(f"{case.name},0,60\n")
    return at_both_nodes(case, "--from-file beyond.csv", None)


@situation
def file_removes_an_offset_at_both_nodes(case: Case) -> Steps:
    """The plan has no new offset."""
    (case.cluster.home / "removal.csv").write_text(f"{case.name},0,-\n")
    with_unread_events(case)
    for is_first in True, False:
        case.run("reset-offset {} --from-file removal.csv --yes")
        same(case.consume(), sorted(case.events))
        if is_first:
            yield


@situation
def time_just_after_the_last_record_selects_the_end_at_an_old_node(case: Case) -> None:
    """It is less than a minute ahead."""
    with_unread_events(case)
    case.run(f"reset-offset {{}} --topic {{}} --to-datetime {(datetime.now(UTC) + timedelta(seconds=20)).isoformat()} --yes")
    same(case.consume(), [])


@situation
def future_time_selects_a_future_record_at_both_nodes(case: Case) -> Steps:
    """The other partition has no such record."""
    case.old("collection create {} --no-index --partitions 2")
    case.produce(2, "--partition 0")
    future = case.produce(1, "--partition 1 --timestamp 2099-06-01T00:00:00Z")
    case.consume()
    for is_first in True, False:
        case.run("reset-offset {} --topic {} --to-datetime 2099-01-01 --yes")
        same(case.consume(), future)
        if is_first:
            yield


@situation
def offset_after_the_end_of_one_partition_has_the_same_result_at_both_nodes(case: Case) -> Steps:
    """The other partition has that offset."""
    case.old("collection create {} --no-index --partitions 2")
    case.produce(2, "--partition 0")
    case.produce(6, "--partition 1")
    case.consume()
    line = "reset-offset {} --topic {} --to-offset 4 --yes"
    before = case.attempt(line).returncode, case.consume()
    yield
    same((case.attempt(line).returncode, case.consume()), before)


@situation
def reset_to_current_without_any_commit_skips_nothing_at_an_old_node(case: Case) -> None:
    """The corrected plan is empty."""
    case.old("collection create {} --no-index --partitions 1")
    case.produce(3)
    case.attempt("reset-offset {} --topic {} --to-current --allow-new --yes")
    same(case.consume(), sorted(case.events))


@situation
def exported_current_offsets_of_an_old_node_skip_nothing(case: Case) -> Steps:
    """One partition has no commit, and the plan is applied after the upgrade."""
    case.old("collection create {} --no-index --partitions 2")
    case.produce(2, "--partition 1")
    case.run("reset-offset {} --topic {}:0 --to-earliest --allow-new --yes")
    case.run("reset-offset {} --topic {} --to-current --export current.json --dry-run")
    yield
    case.run("reset-offset {} --from-file current.json --yes")
    same(case.consume(), sorted(case.events))


@situation
def copy_of_a_group_skips_nothing_at_an_old_node(case: Case) -> None:
    """The other group has no commit in one partition."""
    case.old("collection create {} --no-index --partitions 2")
    case.produce(2, "--partition 1")
    case.run("reset-offset {}-other --topic {}:0 --to-earliest --allow-new --yes")
    case.attempt("reset-offset {} --topic {} --to-group {}-other --allow-new --yes")
    same(case.consume(), sorted(case.events))


@situation
def old_client_resets_after_the_hint_about_strict(case: Case) -> Steps:
    """The dry run of the old client has the field that the hint names."""
    with_unread_events(case)
    case.run("collection truncate {} --before 2 --yes")
    yield
    line = "reset-offset {} --topic {} --to-offset 0"
    expect("clamped_from" in case.old(f"{line} --strict --yes", 1), "the hint is missing")
    expect("clamped_from" in case.old(f"{line} --dry-run -o json"), "the field is missing")
    case.old(f"{line} --yes")
    same(case.consume(), sorted(case.events[2:]))


@situation
def old_client_does_not_skip_records_at_a_new_node(case: Case) -> Steps:
    """The node refuses a target after the end."""
    unread = with_unread_events(case)
    yield
    for target in "--to-offset 100", "--to-datetime 2099-01-01":
        fails(case.try_old(f"reset-offset {{}} --topic {{}} {target} --yes"))
    same(case.consume(), unread)


@situation
def old_client_does_not_shift_or_copy_a_stale_group_at_a_new_node(case: Case) -> Steps:
    """The group has committed before the upgrade, and compaction has removed a tombstone since."""
    case.create(f"{BRIEF_TOMBSTONES} --partitions 1")
    case.consume()
    yield
    case.sync("a", "b")
    case.remove_tombstones()
    case.old("reset-offset {} --topic {} --shift-by -1 --yes", REFUSED)
    case.old("reset-offset {}-copy --topic {} --to-group {} --allow-new --yes", REFUSED)


def reverted_by_each_client(case: Case, line: str, changed: str = "") -> Steps:
    """Checks at both nodes that the old client takes back all or none of a command's writes, and the new client all."""
    case.create("--partitions 3")
    (case.cluster.home / f"{case.name}.txt").write_text("".join(f"{key},new\n" for key in changed))
    for is_first in True, False:
        before = case.keys
        writer = json.loads(case.run(f"{line} -o json"))["writer"]
        case.keys = case.scan()
        expect(case.keys != before, "the command has changed nothing")
        load = Load(writer, before)
        old_revert_is_complete_or_refused(case, load)
        if case.keys != before:
            case.revert(load)
        if is_first:
            yield


@situation
def conditional_load_is_reverted_completely_at_both_nodes(case: Case) -> Steps:
    """It writes in parallel."""
    return reverted_by_each_client(case, "batch-put -c {} {}.txt --if-absent", "defghijkl")


@situation
def conditional_load_of_one_key_is_reverted_at_both_nodes(case: Case) -> Steps:
    """It needs only one producer ID."""
    return reverted_by_each_client(case, "batch-put -c {} {}.txt --if-absent", "d")


@situation
def atomic_load_is_reverted_completely_at_both_nodes(case: Case) -> Steps:
    """It is one transaction."""
    return reverted_by_each_client(case, "batch-put -c {} {}.txt --atomic", "abcdef")


@situation
def deletion_by_prefix_is_reverted_completely_at_both_nodes(case: Case) -> Steps:
    """It writes batches."""
    return reverted_by_each_client(case, "delete -c {} --prefix a --yes")
