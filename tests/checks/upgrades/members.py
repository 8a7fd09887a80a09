"""Members are added, replaced, repaired and lost while they run different releases. Each situation has its own cluster."""

import re
import shutil

from combinations.table import COMPACT, same
from lib.nodes import TIME_LIMIT_SECONDS, Node, expect, wait_until

from .fleet import REFUSED, UNSUPPORTED, Case
from .routes import Route

UNAVAILABLE = 4

ROUTES: list[Route] = []


def cluster(nodes: int, options: str = "", starts_new: bool = False) -> Route:
    """Returns a decorator for a situation with a cluster of its own."""
    ROUTES.append(Route("members", nodes=nodes, options=f"--election-timeout 1s..2s {options}", starts_new=starts_new))
    return ROUTES[-1]


def is_refused(node: Node, binary: str) -> None:
    """Checks that a stopped node exits with this binary."""
    node.binary = binary
    expect(node.start().process.wait(TIME_LIMIT_SECONDS) in (REFUSED, UNSUPPORTED), node.log_end())


def recover(case: Case, lost: str) -> None:
    """Recovers with the confirmation that the dry run prints."""
    plan = case.attempt(f"recover --lost {lost} --dry-run")
    expect(plan.returncode == 0, plan.stderr)
    case.run(f"recover --lost {lost} --confirm {re.findall(r'--confirm (\w+)', plan.stdout + plan.stderr)[0]}")


@cluster(3)
def old_standby_keeps_the_way_back_open_and_then_ends_it(case: Case) -> None:
    """All voters go back after they have used the new commands. The removal of the standby later raises the level."""
    fleet = case.fleet
    case.create(COMPACT)
    voters, standby = fleet.nodes.copy(), fleet.add_standby(fleet.old)
    fleet.switch(fleet.new, *voters)
    case.night()
    fleet.switch(fleet.old, standby)
    fleet.switch(fleet.old, *voters)
    case.check_everywhere()
    fleet.switch(fleet.new, *voters)
    expect(not fleet.is_raised(), "the level rose beside an old standby")
    case.run("replication remove 101 --yes")
    fleet.lose(standby)
    fleet.await_level()
    case.erase()
    for kills in False, True:
        voters[2].kill() if kills else voters[2].stop()
        is_refused(voters[2], fleet.old)
        case.put("a")
        fleet.switch(fleet.new, voters[2], kills=True)
    case.check_everywhere()


@cluster(1)
def hint_of_an_unfinished_upgrade_works_for_a_lost_standby(case: Case) -> None:
    """The standby is the only member that does not run the new release."""
    fleet = case.fleet
    case.create()
    standby = fleet.add_standby(fleet.old)
    fleet.switch(fleet.new, fleet.nodes[0])
    fleet.lose(standby)

    def hints() -> list[str]:
        done = case.attempt("status -o json")
        return re.findall(r"start it with version [^\"]*run: prkdb ([^\"]+)", done.stdout + done.stderr)

    wait_until("status warns", hints)
    case.run(f"{hints()[0]} --yes")
    case.check()


@cluster(1)
def standby_that_is_upgraded_first_takes_over_from_the_old_voter(case: Case) -> None:
    """The old node becomes its standby, and takes over again."""
    fleet = case.fleet
    case.create()
    fleet.add_standby(fleet.new)
    for command in "101 --demote 1", "1 --demote 101":
        fleet.insist(f"member promote {command} --yes")
        case.sync("abx")
        case.check_everywhere()
    expect(not fleet.is_raised(), "the level rose beside an old voter")


@cluster(1, starts_new=True)
def old_standby_joins_a_cleaned_node_and_is_recovered(case: Case) -> None:
    """It gets a snapshot of the new release, which has a used name. The new client fails over to it."""
    fleet = case.fleet
    case.create()
    case.run("collection drop {} --confirm {}")
    case.keys = {}
    case.create(COMPACT)
    case.night()
    case.erase()
    fleet.add_standby(fleet.old)
    case.sync("ab", "c")
    case.run("replication wait")
    fleet.lose(fleet.nodes[0])
    recover(case, "1")
    case.night()
    case.check_everywhere()
    fleet.switch(fleet.new)
    case.erase()


@cluster(1)
def old_client_fails_over_to_a_new_standby_that_then_goes_back(case: Case) -> None:
    """A recovery does not raise the level."""
    fleet = case.fleet
    case.create()
    fleet.add_standby(fleet.new)
    case.run("replication wait")
    fleet.lose(fleet.nodes[0])
    with fleet.client(fleet.old):
        recover(case, "1")
    case.night()
    fleet.switch(fleet.old)
    case.put("b")
    case.check_everywhere()


@cluster(3, "--catch-up-bytes 1MiB --checkpoint-bytes 1MiB")
def replica_that_is_behind_gets_a_snapshot_of_the_other_release(case: Case) -> None:
    """First the leader is new, and then the replica is new."""
    fleet = case.fleet
    case.create(COMPACT)
    case.run("collection create filling --no-index --retention 1MiB")
    first, _, third = fleet.nodes
    fleet.switch(fleet.new, first)
    for leader, behind in (1, third), (2, first):
        fleet.lead(leader)
        behind.stop()
        case.sync("abx", "cm"[leader - 1])
        fleet.run("produce filling --format lines", ("x" * 9_999 + "\n") * 600)
        case.run("collection truncate filling --before latest --yes")
        case.run(f"snapshot create -s {fleet.nodes[leader - 1].server}")
        fleet.switch(behind.binary, behind, kills=True)
        case.check_everywhere()


@cluster(3)
def emptied_node_is_replaced_with_the_other_release(case: Case) -> None:
    """A new node copies an old leader, and an old node copies a new leader."""
    fleet = case.fleet
    case.create()
    for number, binary, leader in (1, fleet.new, 2), (3, fleet.old, 1):
        fleet.lead(leader)
        node = fleet.nodes[number - 1]
        node.kill()
        shutil.rmtree(node.dir)
        case.sync("abx")
        fleet.insist(f"member replace {number} --yes")
        fleet.switch(binary, node, kills=True)
        fleet.await_health()
        case.check_everywhere()


@cluster(3)
def damaged_replica_is_repaired_from_the_other_release(case: Case) -> None:
    """The data shard of a new node, and then that of an old node, has lost its segments."""
    fleet = case.fleet
    case.create()
    fleet.switch(fleet.new, fleet.nodes[0])
    for node, leader in (fleet.nodes[0], 2), (fleet.nodes[2], 1):
        fleet.lead(leader)
        node.stop()
        [shard] = node.dir.glob("shard-0000000001*")
        shutil.rmtree(shard)
        case.sync("abx")
        fleet.switch(node.binary, node, kills=True)
        fleet.await_health()
        case.check_everywhere()


@cluster(3)
def new_nodes_replace_the_old_nodes_one_by_one(case: Case) -> None:
    """No node is restarted. An old node cannot join afterwards."""
    fleet = case.fleet
    case.create()
    for number, node in enumerate(fleet.nodes.copy(), 1):
        fleet.extra(fleet.new, number + 3, "--join", fleet.nodes[-1].server).ready()
        fleet.await_health()
        expect(not fleet.is_raised(), "the level rose beside an old node")
        with fleet.client(fleet.binaries[number % 2]):
            fleet.insist(f"member remove {number} --yes --wait")
        fleet.lose(node)
        case.sync("abx")
    fleet.await_level()
    case.check_everywhere()
    late = fleet.extra(fleet.old, 7, "--join", fleet.nodes[0].server)
    expect(late.process.wait(TIME_LIMIT_SECONDS) in (REFUSED, UNSUPPORTED), late.log_end())
    same(len(fleet.rows("member list")), 3)


@cluster(3)
def member_that_was_down_during_the_upgrade_returns_with_the_old_release(case: Case) -> None:
    """The other two are killed together, and start with the new release."""
    fleet = case.fleet
    case.create()
    *others, late = fleet.nodes
    for node in fleet.nodes:
        node.kill()
    for node in others:
        node.binary = fleet.new
        node.start()
    for node in others:
        node.ready()
    case.night()
    wait_until("status warns", lambda: "upgrade_unfinished" in case.attempt("status -o json").stdout)
    fleet.switch(fleet.old, late, kills=True)
    fleet.lead(3)
    case.check_everywhere()
    fleet.switch(fleet.new, late)
    fleet.await_level()


@cluster(5)
def recovery_needs_one_release_on_the_remaining_nodes(case: Case) -> None:
    """Three of five voters are lost in the middle of the upgrade. The guide's step then allows the recovery."""
    fleet = case.fleet
    case.create()
    fleet.switch(fleet.new, fleet.nodes[0])
    case.check_everywhere()
    fleet.lose(*fleet.nodes[2:])
    for node in fleet.nodes:
        for _ in case.each_client():
            done = case.attempt(f"recover --lost 3,4,5 --dry-run -s {node.server}")
            expect(done.returncode in (REFUSED, UNSUPPORTED), f"exit code {done.returncode}\n{done.stderr}")
    fleet.nodes[1].stop()
    fleet.nodes[1].binary = fleet.new
    fleet.nodes[1].start()
    wait_until("the recovery is possible", lambda: case.attempt("recover --lost 3,4,5 --dry-run").returncode == 0)
    recover(case, "3,4,5")
    case.night()
    case.check_everywhere()


@cluster(5)
def placed_shards_move_between_the_releases(case: Case) -> None:
    """A new leader places the shards, and an old leader moves a replica. The upgrade ends during another move."""
    fleet = case.fleet
    case.create("--movable --partitions 4")
    fleet.switch(fleet.new, *fleet.nodes[:2])
    fleet.lead(1)
    fleet.insist("rebalance --replicas 3 --shards 2 --wait 2m")
    case.night()
    case.check_everywhere()

    def move(options: str) -> None:
        held = fleet.rows("shard list")[1]["nodes"]
        fleet.insist(f"shard move 1 --from {min(held)} --to {max({1, 2, 3, 4, 5} - set(held))} --yes {options}")

    fleet.lead(3)
    move("--wait")
    case.sync("abx")
    fleet.switch(fleet.new, *fleet.nodes[2:4])
    move("")
    fleet.switch(fleet.new, fleet.nodes[4])
    fleet.await_level()
    fleet.await_health()
    case.check_everywhere()


@cluster(1, "--archive {archive}")
def failover_to_an_old_standby_does_not_ignore_newer_writes_in_the_archive(case: Case) -> None:
    """The guide recommends such a standby, to keep the way back open."""
    fleet = case.fleet
    case.create()
    standby = fleet.add_standby(fleet.old)
    fleet.switch(fleet.new, fleet.nodes[0])
    standby.stop()
    case.night()
    case.run("archive sync")
    fleet.lose(fleet.nodes[0])
    standby.start()
    wait_until("the standby responds", lambda: case.attempt("recover --lost 1 --dry-run").returncode != UNAVAILABLE)
    plan = case.attempt("recover --lost 1 --dry-run")
    if confirmations := re.findall(r"--confirm \w+", plan.stdout + plan.stderr):
        done = case.attempt(f"recover --lost 1 {confirmations[0]}")
        expect(done.returncode, f"exit code 0, although the archive has newer writes\n{plan.stderr}{done.stderr}")


@cluster(1, "--archive {archive}")
def backup_from_before_the_upgrade_is_the_way_back_from_the_new_level(case: Case) -> None:
    """The restored node keeps its options, including the archive."""
    fleet = case.fleet
    case.create()
    node, standby = fleet.nodes[0], fleet.add_standby(fleet.old)
    case.old("backup create before.backup")
    fleet.switch(fleet.new)
    fleet.await_level()
    case.run("put -c {} a lost")
    case.run("archive sync")
    fleet.lose(standby)
    node.stop()
    is_refused(node, fleet.old)
    shutil.rmtree(node.dir)
    case.old(f"backup restore before.backup --data-dir {node.dir}")
    node.start().ready()
    case.put("b")
    case.old("archive sync")
    case.old("archive restore --collection {} --as copy")
    case.at(fleet, "copy").check()
    case.check_everywhere()


@cluster(1, starts_new=True)
def load_in_bulk_is_complete_or_fails_when_its_node_goes_back(case: Case) -> None:
    """The load has learned that its node accepts conditional writes in bulk. A `--sync` completes a failed load."""
    case.run("collection create {}")
    line = case.prepare(f"key-{number}" for number in range(600))
    process = case.spawn("batch-put -c {} night.jsonl --if-absent --rate 200/s --retries 100")
    wait_until("the load has begun", lambda: case.scan())
    case.fleet.switch(case.fleet.old, kills=True)
    if process.wait(TIME_LIMIT_SECONDS):
        expect(case.scan().items() <= case.keys.items(), "a key has a wrong value")
        case.run(line)
    case.check_everywhere()
    same(len(case.log()), len(case.keys))


@cluster(1)
def stopped_directory_is_inspected_by_the_other_release(case: Case) -> None:
    """The inspection does not prevent the next start."""
    fleet, node = case.fleet, case.fleet.nodes[0]
    case.create(COMPACT)
    for other in fleet.new, fleet.old:
        case.sync("abx", "c" if other == fleet.new else "m")
        if other == fleet.old:
            case.erase()
        node.stop()
        with fleet.client(other):
            for command in "info", "verify", "dump --shard 1":
                case.run(f"wal {command} --data-dir {node.dir}")
        fleet.switch(other, kills=True)
        case.check_everywhere()
