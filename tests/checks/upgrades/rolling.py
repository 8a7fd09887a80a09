"""Three voters are upgraded in part, go back, and are upgraded completely."""

import itertools
import subprocess
import threading

from combinations.table import COMPACT, Follower, same
from lib.nodes import TIME_LIMIT_SECONDS, expect, kill, wait_until

from .features import add_features
from .fleet import UNSUPPORTED, Case, Fleet, document, http
from .routes import Route, Steps

STAGES = 5
OPTIONS = "--shards 2 --archive {archive} --election-timeout 1s..2s"


def stages(fleet: Fleet) -> Steps:
    """Has old nodes; a new leader; an old leader with new followers; old nodes again; and finally new nodes."""
    first, second, third = fleet.nodes
    yield
    fleet.switch(fleet.new, first)
    fleet.lead(1)
    yield
    fleet.switch(fleet.new, second)
    fleet.lead(3)
    yield
    fleet.switch(fleet.old, first, second, kills=True)
    fleet.lead(1)
    expect(not fleet.is_raised(), "the level rose beside an old node")
    yield
    fleet.switch(fleet.new, first, second, third)
    fleet.await_level()
    yield


features = Route("rolling", stages, 3, OPTIONS)
situation = Route("rolling", stages, 3, f"{OPTIONS} --kafka-auto-create off")
ROUTES = [features, situation]
add_features(features, STAGES)


def until_the_end() -> Steps:
    """Waits from the first stage to the last."""
    for _ in range(STAGES - 1):
        yield


def produce_throughout(case: Case, binary: str) -> Steps:
    """Feeds one `produce` during all stages."""
    case.run("collection create {} --no-index")
    command = [binary, "-q", "produce", case.name, "--format", "lines", "--retries", "100"]
    process = subprocess.Popen(command, env=case.cluster.env, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True)
    ended = threading.Event()
    case.cluster.callback(kill, process)
    case.cluster.callback(ended.set)

    def feed() -> None:
        while not ended.wait(0.1) and process.poll() is None:
            case.events.append(case.new_value())
            print(case.events[-1], file=process.stdin, flush=True)

    feeder = threading.Thread(target=feed)
    feeder.start()
    yield from until_the_end()
    ended.set()
    feeder.join()
    process.communicate(timeout=TIME_LIMIT_SECONDS)
    same(process.returncode, 0)
    case.check_events()


@situation
def one_old_producer_runs_through_all_stages(case: Case) -> Steps:
    """Each event is stored once."""
    return produce_throughout(case, case.fleet.old)


@situation
def one_new_producer_runs_through_all_stages(case: Case) -> Steps:
    """Each event is stored once."""
    return produce_throughout(case, case.fleet.new)


@situation
def watches_and_consumers_run_through_all_stages(case: Case) -> Steps:
    """Each of them runs with both clients."""
    case.create()
    lines = "watch -c {} --initial", "consume {}"
    followers = [Follower(case, line) for _ in case.each_client() for line in lines]
    for _ in until_the_end():
        case.night()
        case.put("bny")
        yield
        for follower in followers:
            follower.arrives()


@situation
def lock_of_one_client_excludes_the_other_at_all_stages(case: Case) -> Steps:
    """Both holders keep their locks."""
    case.run("collection create {}")
    holders = [case.spawn(f"lock -c {case.name} {key} --ttl 1h -- sleep 1h") for key, _ in enumerate(case.each_client())]
    for holder in holders:
        # A kill of the holder together with its children would leave the job running.
        case.cluster.callback(holder.wait, TIME_LIMIT_SECONDS)
        case.cluster.callback(holder.terminate)
    wait_until("both locks are held", lambda: len(case.scan()) == 2)
    for _ in until_the_end():
        yield
        for key, _ in zip("10", case.each_client(), strict=True):
            case.run(f"lock -c {case.name} {key} --wait 0 -- true", 7)
    same([holder.poll() for holder in holders], [None, None])


@situation
def clean_is_refused_until_every_node_is_new(case: Case) -> Steps:
    """An old node cannot erase its replica."""
    case.create(COMPACT)
    case.night()
    for _ in until_the_end():
        case.run("clean {}", UNSUPPORTED)
        yield
    case.erase()


@situation
def partition_move_continues_at_the_next_stage(case: Case) -> Steps:
    """The restart does not wait for the end of the move."""
    case.create("--movable --partitions 2")
    for shard, _ in zip(itertools.cycle("21"), until_the_end()):
        case.fleet.insist(f"partition move {case.name}:0 --to-shard {shard} --yes")
        case.night()
        yield
        case.run(f"partition move {case.name}:0 --to-shard {shard} --yes --wait")
        case.check_everywhere()


@situation
def both_clients_inspect_every_node_at_all_stages(case: Case) -> Steps:
    """No command fails because of a field or a call that a node does not know."""
    lines = "member list", "shard list", "consumer list", "consumer lag", "client list", "collection list", "mirror list"
    for _ in until_the_end():
        yield
        case.fleet.await_health()
        for _ in case.each_client():
            for line, node in zip(lines, itertools.cycle(case.fleet.nodes)):
                case.run(f"{line} -s {node.server}")
            wait_until("a node is safe to stop", lambda: case.attempt("status --safe-to-stop 2").returncode == 0)
            expect(case.attempt("status --safe-to-stop 1,3").returncode, "two of three voters are safe to stop")
        for node in case.fleet.nodes:
            same([http(node, path)[0] for path in ("status", "groups", "collections")], [200] * 3)


@situation
def archive_of_a_mixed_cluster_restores_with_both_clients(case: Case) -> Steps:
    """The old client cannot read the archive of the upgraded cluster."""
    case.create()
    for stage, _ in enumerate(until_the_end()):
        case.sync("ab", "cmno"[stage])
        yield
        for number, binary in enumerate(case.each_client()):
            copy = case.at(case.cluster, f"{case.name}-{stage}-{number}")
            case.run("archive sync")
            is_too_old = binary == case.fleet.old and case.fleet.is_raised()
            case.run(f"archive restore --collection {case.name} --as {copy.name}", UNSUPPORTED if is_too_old else 0)
            if not is_too_old:
                copy.check()


@situation
def drain_of_either_version_is_undone_by_the_other_client(case: Case) -> Steps:
    """Node 2 does not lead at any stage."""
    for _ in until_the_end():
        yield
        for binary, other in itertools.permutations(case.fleet.binaries):
            with case.fleet.client(binary):
                case.fleet.insist("drain 2")
            with case.fleet.client(other):
                case.run("drain 2 --undo")


@situation
def commit_without_continues_is_applied_until_the_upgrade_ends(case: Case) -> Steps:
    """An old HTTP reader therefore fails only after the last node is upgraded."""
    case.run("collection create {} --no-index --partitions 1")
    case.produce(STAGES)
    node, path = case.fleet.nodes[0], f"groups/{case.name}/offsets"
    for stage, _ in enumerate(until_the_end(), 1):
        document(node, path, {"collection": case.name, "after": f"0:{stage}"})
        yield
    # A commit of the current offset counts as a retry, so the offsets alternate.
    commits = ({"collection": case.name, "after": f"0:{offset}"} for offset in itertools.cycle((0, 1)))
    wait_until("a commit is refused", lambda: http(node, path, next(commits))[0] == 409)
