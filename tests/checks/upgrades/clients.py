"""The new client uses an old node, and after the upgrade the old client uses the new node."""

import json
import signal
import subprocess

from combinations.table import BRIEF_TOMBSTONES, Load, same
from lib.nodes import TIME_LIMIT_SECONDS, expect, wait_until

from .fleet import REFUSED, Case, Fleet, document, http
from .routes import Route, Steps

LINES = 400


def stages(fleet: Fleet) -> Steps:
    """Runs the old and then the new release."""
    yield
    fleet.switch(fleet.new)
    yield


situation = Route("clients", stages)
ROUTES = [situation]


def with_unread_events(case: Case) -> list[str]:
    """Creates a group that has read four of six events. Returns the other two."""
    case.old("collection create {} --no-index --partitions 1")
    case.produce(4)
    case.consume()
    return sorted(case.produce(2))


def fails(done: subprocess.CompletedProcess[str]) -> None:
    """Checks that a command was refused."""
    expect(done.returncode, f"{done.args[1:]}: exit code 0\n{done.stdout}{done.stderr}")


def old_revert_is_complete_or_refused(case: Case, load: Load) -> None:
    """Checks that the old client takes back all writes of a load, or none of them."""
    if case.try_old(f"revert -c {case.name} {load.writer} --yes").returncode == 0:
        case.keys = load.before
    wrong = {key for key, _ in case.scan().items() ^ case.keys.items()}
    expect(not wrong, f"these keys are wrong after the revert: {sorted(wrong)}")


@situation
def new_client_keeps_unread_records_at_an_old_node(case: Case) -> None:
    """The old node does not check the groups itself."""
    unread = with_unread_events(case)
    case.run("collection truncate {} --before latest --yes", REFUSED)
    case.run("collection truncate {} --before latest --keep-unread --yes")
    same(case.consume(), unread)


@situation
def old_client_keeps_unread_records_at_a_new_node(case: Case) -> Steps:
    """It can still remove what the group has read."""
    unread = with_unread_events(case)
    yield
    case.old("collection truncate {} --before latest --yes", REFUSED)
    case.old("collection truncate {} --before latest --keep-unread --yes")
    same(case.consume(), unread)


@situation
def new_client_does_not_reset_beyond_the_end_at_an_old_node(case: Case) -> None:
    """The old node would move the offset to the end, and the group would skip its unread events."""
    unread = with_unread_events(case)
    fails(case.attempt("reset-offset {} --topic {} --to-offset 100 --yes"))
    same(case.consume(), unread)


@situation
def new_client_does_not_reset_to_the_future_at_an_old_node(case: Case) -> None:
    """The old node would move the offset to the end."""
    unread = with_unread_events(case)
    fails(case.attempt("reset-offset {} --topic {} --to-datetime 2099-01-01T00:00:00Z --yes"))
    same(case.consume(), unread)


@situation
def new_client_does_not_truncate_beyond_the_end_at_an_old_node(case: Case) -> None:
    """The old node would remove all records."""
    with_unread_events(case)
    case.run("collection truncate {} --before 100 --drop-unread --yes", 2)
    case.check_events()


@situation
def strict_reset_of_the_old_client_is_refused_at_a_new_node(case: Case) -> Steps:
    """The target is before the start of the log, so the group cannot read those records again."""
    unread = with_unread_events(case)
    case.run("collection truncate {} --before 2 --yes")
    strict = "reset-offset {} --topic {} --to-offset 0 --strict --yes"
    fails(case.try_old(strict))
    yield
    fails(case.try_old(strict))
    same(case.consume(), unread)


@situation
def saved_offsets_and_plans_of_the_old_client_work_with_the_new_client(case: Case) -> Steps:
    """The files are from before the upgrade."""
    unread = with_unread_events(case)
    case.old("reset-offset {} --topic {} --to-latest --save-prior prior.csv --yes")
    case.old("reset-offset {} --topic {} --to-earliest --export plan.json --dry-run")
    yield
    case.run("reset-offset {} --from-file plan.json --yes")
    same(case.consume(), sorted(case.events))
    case.run("reset-offset {} --from-file prior.csv --yes")
    same(case.consume(), unread)


@situation
def http_plan_of_the_old_node_is_executed_by_the_new_node(case: Case) -> Steps:
    """A commit without `continues` is then refused, and changes nothing."""
    with_unread_events(case)
    node, group = case.fleet.nodes[0], f"groups/{case.name}"
    plan = document(node, f"{group}/reset", {"collection": case.name, "to": "earliest"})
    yield
    document(node, f"{group}/reset", {"plan": plan["plan"]})
    same(http(node, f"{group}/offsets", {"collection": case.name, "after": "0:6"})[0], 409)
    same(case.consume(), sorted(case.events))


@situation
def old_group_reads_a_collection_with_a_used_name(case: Case) -> Steps:
    """Its offsets begin at a million."""
    with_unread_events(case)
    yield
    case.old("collection drop {} --confirm {}")
    case.old("collection create {} --no-index --partitions 1")
    case.events = []
    with case.fleet.client(case.fleet.old):
        same(case.consume(), [])
        events = case.produce(3)
        case.run("consumer lag {} --fail-above 3")
        same(case.consume(), sorted(events))
        case.check_events()


@situation
def old_client_reverts_the_first_load_in_a_collection_with_a_used_name(case: Case) -> Steps:
    """It takes back the load or refuses, although it does not know the gap."""
    case.create()
    yield
    case.run("collection drop {} --confirm {}")
    case.keys = {}
    case.create(keys="ab")
    before = case.keys
    old_revert_is_complete_or_refused(case, Load(case.load("bc"), before))


@situation
def old_client_reverts_a_whole_load_of_the_new_client(case: Case) -> Steps:
    """The load writes through several producer IDs, and the old client must not select only one of them."""
    case.create()
    yield
    old_revert_is_complete_or_refused(case, case.night())


@situation
def old_client_reverts_a_plain_load_of_the_new_client(case: Case) -> None:
    """The load has one producer ID."""
    case.create()
    before = case.keys
    load = Load(case.load("abcdefghij"), before)
    with case.fleet.client(case.fleet.old):
        case.revert(load)


@situation
def new_client_keeps_partitions_without_a_commit_at_an_old_node(case: Case) -> None:
    """The old node would move the group to their ends."""
    case.old("collection create {} --no-index --partitions 2")
    case.produce(2, "--partition 1")
    case.run("reset-offset {} --topic {}:0 --to-earliest --allow-new --yes")
    case.attempt("reset-offset {} --topic {} --to-current --yes")
    same(case.consume(), sorted(case.events))


@situation
def old_watch_is_told_of_a_removed_tombstone_at_a_new_node(case: Case) -> Steps:
    """It would otherwise keep the deleted key."""
    case.create(BRIEF_TOMBSTONES)
    token = json.loads(case.old("watch -c {} --initial --exit-at-end -o ndjson").splitlines()[-1])["token"]
    yield
    case.delete("b")
    case.remove_tombstones()
    fails(case.try_old(f"watch -c {case.name} --from {token} --exit-at-end"))


@situation
def atomic_loads_work_with_both_clients_at_both_nodes(case: Case) -> Steps:
    """A false condition writes nothing."""
    case.create("--partitions 1")
    for is_first in True, False:
        for _ in case.each_client():
            case.load("abq", "--atomic --if-version missing absent")
            line = f"batch-put -c {case.name} --format delimited --atomic --if-version a absent"
            same(case.cluster.attempt(line, "z,wrong\n").returncode, REFUSED)
        case.sync("bc", "a", "--atomic")
        case.check_everywhere()
        if is_first:
            yield


@situation
def tools_of_both_clients_work_at_both_nodes(case: Case) -> Steps:
    """These commands only read, or create a file."""
    case.create()
    lines = "get -c {} a --history", "revert -c {} --list", "collection describe {}", "metrics", "snapshot create"
    for is_first in True, False:
        for number, _ in enumerate(case.each_client()):
            for line in *lines, "snapshot list", "leader show", f"debug bundle bundle-{is_first}-{number}.tar.gz":
                case.run(line)
        if is_first:
            yield


def resume(case: Case, first: str, line: str, text: str) -> Steps:
    """Kills a load of one client, and resumes it with the other client after the upgrade."""
    case.old("collection create {} --partitions 2")
    name = line.split()[-1]
    (case.cluster.home / name).write_text(text)
    line += f" --checkpoint {name}.checkpoint --batch-size 5"
    with case.fleet.client(first):
        process = case.spawn(f"{line} --rate 10/s")
    wait_until("the load has begun", lambda: len(case.log()) > 10 or process.poll() is not None)
    process.kill()
    same(process.wait(TIME_LIMIT_SECONDS), -signal.SIGKILL)
    yield
    with case.fleet.client(case.fleet.new if first == case.fleet.old else case.fleet.old):
        case.run(f"{line} --resume")
    values = [json.dumps(it["value"]) for it in case.log()]
    same((len(values), len(set(values))), (LINES, LINES))


TABLE = "id,text\n" + "".join(f"{number},text-{number}\n" for number in range(LINES))
PAIRS = "".join(f"key-{number},text-{number}\n" for number in range(LINES))
OBJECTS = "".join(json.dumps({"id": number}) + "\n" for number in range(LINES))


@situation
def new_client_resumes_an_old_load_of_a_table(case: Case) -> Steps:
    """Each row is stored once."""
    return resume(case, case.fleet.old, "batch-put -c {} --key-column id old.csv", TABLE)


@situation
def new_client_resumes_an_old_load_of_pairs(case: Case) -> Steps:
    """Each row is stored once."""
    return resume(case, case.fleet.old, "batch-put -c {} pairs.txt", PAIRS)


@situation
def new_client_resumes_an_old_load_of_objects(case: Case) -> Steps:
    """Each row is stored once."""
    return resume(case, case.fleet.old, "produce {} --key-field id objects.jsonl", OBJECTS)


@situation
def new_client_resumes_an_old_load_of_tabs(case: Case) -> Steps:
    """Each row is stored once."""
    return resume(case, case.fleet.old, "produce {} --key-column id old.tsv", TABLE.replace(",", "\t"))


@situation
def old_client_resumes_a_new_load_of_a_table(case: Case) -> Steps:
    """Each row is stored once."""
    return resume(case, case.fleet.new, "produce {} --key-column id new.csv", TABLE)
