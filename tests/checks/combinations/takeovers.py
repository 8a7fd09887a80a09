"""After `recover`, an emptied old voter does not bootstrap a second cluster, and its address can still be used again."""

import contextlib
import re
import shutil
from collections.abc import Iterator

from lib.nodes import Cluster, Node, expect, free_addresses, wait_until

from .groups import SMALL, Group
from .table import Table, rows, same

GROUP = situation = Group("takeovers")

EXPECTED = "expects a member"


def succeed(table: Table, line: str) -> None:
    """Repeats a command until it succeeds, because an election can delay it."""
    wait_until(f"prkdb {line} succeeds", lambda: table.attempt(line).returncode == 0)


@contextlib.contextmanager
def taken_over(shared: Table) -> Iterator[tuple[Table, Node, list[Node]]]:
    """Lets a standby take over as the guide says. Returns the table, the standby and the old voters, which are emptied."""
    with Cluster(shared.cluster.binary, 3, *SMALL) as cluster:
        table, voters = shared.at(cluster), cluster.nodes
        table.create()
        options = "--node-id", "101", "--standby", *SMALL
        standby = Node(cluster.binary, cluster.home, *options, name="standby", listen=free_addresses(1)[0], env=cluster.env)
        cluster.enter_context(standby)
        succeed(table, f"replication add {standby.server} --wait")
        table.run("replication wait")
        for voter in voters:
            voter.kill()
            shutil.rmtree(voter.dir)
            voter.log.unlink()
        cluster.env["PRKDB_SERVER"] = standby.server
        succeed(table, "recover --lost 1,2,3 --dry-run")
        plan = table.attempt("recover --lost 1,2,3 --dry-run")
        table.run(f"recover --lost 1,2,3 --confirm {re.findall(r'--confirm (\S+)', plan.stdout + plan.stderr)[0]}")
        yield table, standby, voters


def start_and_await_contact(voter: Node) -> None:
    """Starts an emptied voter with its old options, and waits until it reports the recovered cluster."""
    voter.start()
    wait_until(f"{voter.dir.name} is contacted", lambda: EXPECTED in voter.log.read_text())


def join(voter: Node, member: Node) -> None:
    """Starts an emptied voter with `--join` in place of `--peers`."""
    position = voter.options.index("--peers")
    voter.options[position : position + 2] = "--join", member.server
    voter.start().ready()


def check_members(table: Table, count: int) -> None:
    """Checks the number of members, and that the cluster has its keys and accepts writes."""
    same(len(rows(table.run("member list -o ndjson"))), count)
    table.put("a")
    table.check()


@situation
def emptied_voters_wait_after_a_takeover_and_then_join(shared: Table) -> None:
    """The standby has restarted. All three voters run with their old `--peers`, and then follow the guide."""
    with taken_over(shared) as (table, standby, voters):
        standby.kill()
        standby.start().ready()
        for voter in voters:
            start_and_await_contact(voter)
        for voter in voters:
            expect(table.attempt(f"-s {voter.server} put k v --timeout 2s").returncode, "an emptied voter accepts a write")
        for voter in voters:
            voter.kill()
        for voter in voters:
            join(voter, standby)
        check_members(table, 4)
        succeed(table, "status")


@situation
def other_lost_voters_stay_expected_after_one_is_removed(shared: Table) -> None:
    """The cluster is healthy while it expects a voter. The last voter rejoins with its old `--peers`, which list a member."""
    with taken_over(shared) as (table, standby, voters):
        succeed(table, "status")
        table.run("member remove 1 --yes")
        table.run("member remove 1 --yes", 3)
        start_and_await_contact(voters[2])
        voters[2].kill()
        join(voters[1], standby)
        voters[2].start().ready()
        check_members(table, 3)


@situation
def new_cluster_starts_at_the_addresses_of_removed_voters(shared: Table) -> None:
    """Both clusters then run, each with its own data."""
    with taken_over(shared) as (table, standby, voters):
        for number in 1, 2, 3:
            table.run(f"member remove {number} --yes")
        # A request that was already under way must not reach a new node.
        standby.stop()
        standby.start().ready()
        for voter in voters:
            voter.start()
        for voter in voters:
            voter.ready()
        table.run(f"-s {voters[0].server} put only-new value")
        table.run(f"-s {voters[1].server} collection describe {table.name}", 3)
        table.run("get only-new", 3)
        check_members(table, 1)
