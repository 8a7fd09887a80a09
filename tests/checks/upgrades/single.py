"""A single node is upgraded, is killed, goes back, and is upgraded again."""

import shlex

from combinations.table import BRIEF_TOMBSTONES, COMPACT, LAG, RANGES, Watcher, same
from lib.nodes import expect

from .features import add_features
from .fleet import Case, Fleet, document, http
from .kafka import Transaction
from .routes import Route, Steps


def stages(fleet: Fleet) -> Steps:
    """Runs the old, the new, the old and the new release."""
    yield
    fleet.switch(fleet.new)
    yield
    fleet.switch(fleet.old, kills=True)
    yield
    fleet.switch(fleet.new, kills=True)
    yield


# Without `clean`, which writes a checkpoint, the old release replays the entries of the new release.
replayed = Route("single", stages, options="--shards 2")
situation = Route("single", stages, options="--shards 2")
ROUTES = [replayed, situation]
add_features(replayed, 4)


@situation
def check_of_the_new_binary_works_beside_the_running_node(case: Case) -> None:
    """This is the first step of the guide."""
    case.create()
    case.run(f"serve {shlex.join(case.fleet.nodes[0].options)} --check")
    case.put("a")
    case.check()


@situation
def cleaned_log_opens_with_the_old_release(case: Case) -> Steps:
    """The erased values stay erased."""
    case.create(COMPACT)
    case.night()
    yield
    case.erase()
    yield
    same(case.leftovers(), set())
    case.check_everywhere()
    case.sync("ab", "c")
    yield
    case.erase()


@situation
def batch_that_clean_has_cut_opens_with_the_old_release(case: Case) -> Steps:
    """The truncation is inside a compressed batch."""
    case.old("collection create {} --partitions 1 --no-index")
    case.produce(10, "--compression lz4")
    yield
    case.run("collection truncate {} --before 4 --yes")
    case.events = case.events[4:]
    case.sweep()
    yield
    case.produce(2)
    case.check_events()
    yield
    case.check_events()


@situation
def cleaned_parent_of_a_split_opens_with_the_old_release(case: Case) -> Steps:
    """No deleted key returns from the parent."""
    case.create(f"{RANGES} {BRIEF_TOMBSTONES}")
    case.split(0, "m")
    yield
    case.night()
    case.erase()
    yield
    case.check_everywhere()
    case.sync("n", "ox")
    yield
    case.erase()


@situation
def load_within_the_lag_is_reverted_after_clean_and_the_way_back(case: Case) -> Steps:
    """The sweep has kept the old values."""
    case.create(LAG)
    yield
    load = case.night()
    case.sweep()
    yield
    yield
    case.revert(load)


@situation
def watch_notices_a_tombstone_that_was_removed_before_the_way_back(case: Case) -> Steps:
    """The token is from the old release."""
    case.create(BRIEF_TOMBSTONES)
    watcher = Watcher(case)
    yield
    case.delete("b")
    case.remove_tombstones()
    yield
    watcher.is_told("")
    yield
    watcher.is_told("")


@situation
def transaction_that_was_open_during_clean_commits_with_the_old_release(case: Case) -> Steps:
    """The aborted transaction stays hidden."""
    case.create(f"{COMPACT} --partitions 1")
    yield
    Transaction(case, "b").end(commits=False)
    case.sync("a", "c")
    transaction = Transaction(case, "a")
    case.attempt("clean --removable --timeout 2s")
    yield
    transaction.end(commits=True)
    case.check_everywhere()
    yield
    case.erase()


@situation
def collection_with_a_used_name_works_with_the_old_release(case: Case) -> Steps:
    """Some of its partitions get their first record only after the way back."""
    case.create("--partitions 4")
    yield
    case.run("collection drop {} --confirm {}")
    case.keys = {}
    case.create("--partitions 4", "a")
    yield
    case.load("bcmnoxyz")
    case.check_everywhere()
    expect(min(it["offset"] for it in case.log()) >= 1_000_000, case.log())
    case.old("collection alter {} --retention 30d --yes")
    yield
    case.load("abcmnoxyz")
    case.check_everywhere()


@situation
def offsets_do_not_jump_in_a_collection_that_the_old_release_has_created(case: Case) -> Steps:
    """The new release has recorded the end of the name, and the old release has used the name again."""
    case.create("--partitions 1")
    yield
    case.run("collection drop {} --confirm {}")
    case.keys = {}
    yield
    case.create("--partitions 1", "ab")
    yield
    case.alter("--retention 30d")
    case.put("c")
    first, *others = (it["offset"] for it in case.log())
    same(others, [first + 1, first + 2])


@situation
def first_commit_of_an_http_group_survives_the_upgrade(case: Case) -> Steps:
    """The page is from the old release. A refusal must lead to the same records again."""
    case.old("collection create {} --no-index --partitions 2")
    case.produce(4)
    node, records = case.fleet.nodes[0], f"collections/{case.name}/records?group={case.name}"
    page = document(node, records)
    yield
    commit = {"collection": case.name, "after": page["next"], "continues": page["continues"]}
    status, _ = http(node, f"groups/{case.name}/offsets", commit)
    expect(status in (200, 409), status)
    same(case.consume(), [] if status == 200 else sorted(case.events))


@situation
def first_commit_of_an_http_group_survives_the_way_back(case: Case) -> Steps:
    """The old release does not know the `continues` of a group without offsets, so it must commit nothing."""
    case.old("collection create {} --no-index --partitions 2")
    case.produce(4)
    node = case.fleet.nodes[0]
    yield
    page = document(node, f"collections/{case.name}/records?group={case.name}")
    yield
    commit = {"collection": case.name, "after": page["next"], "continues": page["continues"]}
    same(http(node, f"groups/{case.name}/offsets", commit)[0], 400)
    same(case.consume(), sorted(case.events))
