"""Situations that repeat their steps at each stage. They run both with a single node and with a cluster."""

import json
import re
import urllib.parse
from collections.abc import Callable

from combinations.table import COMPACT, LAG, RANGES, Watcher, rows, same
from lib.nodes import expect, wait_until

from .fleet import Case, document
from .kafka import Transaction
from .routes import Route, Situation, Steps

type Feature = Callable[[Case, range], Steps]

FEATURES: list[Feature] = []


def feature(steps: Feature) -> Feature:
    """Adds a situation, which gets the numbers of all stages but the last."""
    FEATURES.append(steps)
    return steps


def add_features(route: Route, stages: int) -> None:
    """Adds all situations to a route, with its group as a prefix of their names."""

    def bound(steps: Feature) -> Situation:
        def situation(case: Case) -> Steps:
            return steps(case, range(stages - 1))

        situation.__name__ = f"{route.group}_{steps.__name__}"
        return situation

    for steps in FEATURES:
        route(bound(steps))


@feature
def sync_is_reverted_at_the_next_stage(case: Case, stages: range) -> Steps:
    """The nodes of one release have stored the load, and those of the other release get the revert."""
    case.create(LAG)
    for _ in stages:
        load = case.night()
        yield
        case.revert(load)
    case.check_everywhere()


@feature
def load_of_the_old_client_is_reverted_by_the_new_client(case: Case, stages: range) -> Steps:
    """The load has several timestamps, so this follows the hint of the refusal."""
    case.create()
    for _ in stages:
        before = case.keys
        with case.fleet.client(case.fleet.old):
            writer = case.load("abcdefgh", "--batch-size 2 --rate 50/s")
        yield
        done = case.attempt(f"revert -c {case.name} {writer} --yes")
        if done.returncode:
            case.run(f"revert -c {case.name} {writer} {re.findall(r'--between \S+Z \S+Z', done.stderr)[0]} --yes")
        case.keys = before
        case.check()


@feature
def conditional_load_keeps_existing_keys(case: Case, stages: range) -> Steps:
    """The new client writes in bulk only where all nodes understand that."""
    case.create()
    for stage in stages:
        case.load((f"{stage}-{number}" for number in range(100)), "--if-absent")
        yield
        for _ in case.each_client():
            done = case.cluster.attempt(f"batch-put -c {case.name} --if-absent --format delimited", f"{stage}-7,x\n")
            expect(done.returncode, "an existing key was accepted")
        gone = [f"{stage}-{number}" for number in range(90)]
        case.run(f"delete -c {case.name} {' '.join(gone)}")
        case.keys = {key: value for key, value in case.keys.items() if key not in gone}
    case.check_everywhere()


@feature
def watch_token_is_valid_at_the_next_stage(case: Case, stages: range) -> Steps:
    """The two clients take turns with one token."""
    case.create(LAG)
    watcher = Watcher(case)
    for _ in stages:
        case.sync("ab", "c")
        yield
        for _ in case.each_client():
            case.load("ac")
            watcher.follow()


@feature
def group_gets_each_event_once(case: Case, stages: range) -> Steps:
    """The two clients take turns as its member."""
    case.old("collection create {} --no-index")
    for _ in stages:
        unread = case.produce(5, "--compression zstd")
        yield
        for _ in case.each_client():
            unread += case.produce(3)
            same(case.consume(), sorted(unread))
            unread = []
    case.check_events()


@feature
def http_cursor_is_valid_at_the_next_stage(case: Case, stages: range) -> Steps:
    """Each page comes from another node."""
    case.create()
    path, nodes = f"collections/{case.name}/keys?limit=1", case.fleet.nodes
    page = document(nodes[0], path)
    for stage in stages:
        yield
        page = document(nodes[stage % len(nodes)], f"{path}&after={urllib.parse.quote(page['next'])}")
        expect(case.keys[sorted(case.keys)[stage + 1]] in json.dumps(page), page)


@feature
def http_group_commits_its_page_at_the_next_stage(case: Case, stages: range) -> Steps:
    """Another node gets the commit."""
    case.old("collection create {} --no-index --partitions 2")
    nodes = case.fleet.nodes
    for stage in stages:
        events = case.produce(4)
        page = document(nodes[stage % len(nodes)], f"collections/{case.name}/records?group={case.name}")
        same(sorted(it for it in case.events if it in json.dumps(page)), sorted(events))
        commit = {"collection": case.name, "after": page["next"], "continues": page["continues"]}
        if stage == 0:
            document(nodes[0], f"groups/{case.name}/offsets", commit)
        yield
        if stage > 0:
            document(nodes[(stage + 1) % len(nodes)], f"groups/{case.name}/offsets", commit)


@feature
def kafka_transactions_end_at_the_next_stage(case: Case, stages: range) -> Steps:
    """One transaction commits, and another one aborts."""
    case.old("collection create {} --partitions 1")
    for stage in stages:
        committed, aborted = Transaction(case, f"c{stage}"), Transaction(case, f"a{stage}")
        yield
        same(case.scan(), case.keys)
        aborted.end(commits=False)
        committed.end(commits=True)
        case.check()
    case.check_everywhere()


@feature
def times_to_live_stay_and_keys_expire(case: Case, stages: range) -> Steps:
    """Each client sets and removes a time to live."""
    case.create(keys="ab")
    for _ in stages:
        for lasting, _ in zip("ab", case.each_client(), strict=True):
            case.run(f"persist -c {case.name} {lasting}")
            case.run(f"expire -c {case.name} {lasting} --in 10h")
        case.cluster.run(f"batch-put -c {case.name} --ttl 1s --if-absent --format delimited", "x,one\ny,two\nz,three\n")
        yield
        wait_until("the keys have expired", lambda: case.scan() == case.keys)
        for key in "ab":
            left = rows(case.run(f"ttl -c {case.name} {key} -o ndjson"))[0]["ttl_ms"]
            expect(9 * 3_600_000 < left <= 10 * 3_600_000, left)


@feature
def split_continues_at_the_next_stage(case: Case, stages: range) -> Steps:
    """The restart does not wait for the end of the split."""
    case.create(f"{RANGES} {COMPACT}", "abcdefghijklm")
    watcher = Watcher(case)
    for stage in stages:
        with case.fleet.client(case.fleet.binaries[stage % 2]):
            case.fleet.insist(f"partition split {case.name}:{stage} --at {'cegikm'[stage]} --yes")
        yield
        case.sync("adhl", "bfj"[stage % 3])
        same(case.scan(), case.keys)
        watcher.follow()


@feature
def offsets_rise_in_a_collection_with_a_used_name(case: Case, stages: range) -> Steps:
    """The name is dropped at one stage, and used at the next. An `alter` follows the first records."""
    case.old("collection create {} --partitions 2")
    for stage in stages:
        case.load("abcd")
        with case.fleet.client(case.fleet.binaries[stage % 2]):
            case.run("collection drop {} --confirm {}")
        case.keys = {}
        yield
        case.old("collection create {} --partitions 2")
        case.load("ab")
        case.alter("--retention 30d")
        case.load("cd")
        for _ in case.each_client():
            case.check()


@feature
def settings_of_one_client_need_no_change_for_the_other(case: Case, stages: range) -> Steps:
    """Each client applies the export of the other."""
    case.old(f"collection create {case.name} {LAG} --retention 30d --ttl 90d --tombstone-retention 2h")
    for _ in stages:
        yield
        for binary, other in zip(case.each_client(), reversed(case.fleet.binaries), strict=True):
            before = case.run("export")
            (case.cluster.home / "settings.toml").write_text(before)
            with case.fleet.client(other):
                case.run("apply settings.toml --yes")
            expect(case.run("export") == before, f"the export of {binary} has changed")
