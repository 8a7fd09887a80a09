"""A standby takes over, in a planned switch or after the loss of all voters. See standby.md."""

from lib.machines import Page

from .hosts import Host
from .lab import VAULT, Lab, restore, situation


def take_over(lab: Lab, standby: Host, *voters: Host) -> None:
    """Kills the voters after the standby has all their writes, and recovers the cluster there."""
    lab.desk.run("prkdb replication wait")
    lab.each(Host.crash, list(voters))
    lab.use(standby)
    lab.outage()
    lab.recover("--lost " + ",".join(str(it.number) for it in voters))


@situation
def switch_and_back(lab: Lab) -> None:
    """The guide's switch runs under load, the old site is down for a while, and the roles are switched back."""
    voters = lab.cluster()
    four = lab.standby(lab.hosts[3])
    lab.use(*voters, four)
    load, page = lab.load(), Page("standby", "Switch to a standby")
    page.run(lab.desk, "prkdb member promote 101")
    lab.desk.run("prkdb status --safe-to-stop 1,2,3")
    lab.each(Host.stop, voters)
    lab.ledger.check()
    lab.each(Host.start, voters)
    page.run(lab.desk, "prkdb replication wait", "prkdb member promote 2", "prkdb member promote 3", "prkdb member promote 1 ")
    page.finish()
    load.finish()
    lab.ends_with(*voters, four)


@situation
def switch_for_good(lab: Lab) -> None:
    """After a switch, the old nodes are removed, and the new voter reboots with `standby` in its server file."""
    voters = lab.cluster()
    four = lab.standby(lab.hosts[3])
    lab.desk.run("prkdb member promote 101 --demote 1,2,3")
    lab.use(four)
    lab.each(Host.stop, voters)
    for host in voters:
        lab.desk.run(f"prkdb replication remove {host.number}")
    four.control("off")
    four.power_on()
    lab.ends_with(four)
    lab.each(Host.start, voters)
    for host in voters:
        host.refuses(7)
    lab.ends_with(four)


@situation
def switch_to_stopped_standby(lab: Lab) -> None:
    """A switch to a standby that is down is refused, and works when the standby is back."""
    (one,) = lab.cluster(1)
    four = lab.standby(lab.hosts[3])
    four.crash()
    lab.reports("node_down")
    lab.desk.fails("prkdb member promote 101 --demote 1 --timeout 5s")
    lab.ledger.check()
    four.start()
    lab.settle(one, four)
    lab.desk.run("prkdb member promote 101 --demote 1")
    lab.ends_with(one, four)


@situation
def new_voter_is_lost(lab: Lab) -> None:
    """The only voter is lost after a switch, and one of the former voters takes over."""
    one, two, three = lab.cluster()
    four = lab.standby(lab.hosts[3])
    lab.desk.run("prkdb member promote 101 --demote 1,2,3; prkdb replication wait")
    four.lose_disk()
    lab.use(two)
    lab.recover("--lost 101")
    lab.desk.run("prkdb member promote 1; prkdb member promote 3")
    lab.ends_with(one, two, three)


@situation
def former_voters_lose_disks(lab: Lab) -> None:
    """After a switch, all former voters start empty with their `peers`. They must not bootstrap a second cluster."""
    voters = lab.cluster()
    four = lab.standby(lab.hosts[3])
    lab.desk.run("prkdb member promote 101 --demote 1,2,3")
    lab.each(Host.lose_disk, voters)
    lab.each(Host.start, voters)
    voters[0].waits("expects a member")
    for host in voters:
        host.start(join=four.address)
    lab.ends_with(*voters, four)


@situation
def takeover(lab: Lab) -> None:
    """The standby takes over as in the guide. The old voters return together, exit, and join with empty directories."""
    voters = lab.cluster()
    four = lab.standby(lab.hosts[3])
    take_over(lab, four, *voters)
    lab.ends_with(four)
    lab.each(Host.start, voters)
    for host in voters:
        host.refuses(7)
        host.lose_disk()
        host.start(join=four.address)
    lab.ends_with(*voters, four)


@situation
def takeover_after_reboot(lab: Lab) -> None:
    """The standby has missed writes, and boots after the voters were lost."""
    voters = lab.cluster()
    four = lab.standby(lab.hosts[3])
    four.power_off()
    state = lab.ledger.mark()
    lab.ledger.check()
    lab.each(Host.lose_disk, voters)
    four.power_on()
    lab.use(four)
    lab.outage()
    lab.recover("--lost 1,2,3")
    lab.ledger.state = state
    lab.ends_with(four)


@situation
def takeover_while_partitioned(lab: Lab) -> None:
    """The only voter is partitioned and not switched off. It exits when its link returns."""
    (one,) = lab.cluster(1)
    four = lab.standby(lab.hosts[3])
    one.link("down")
    lab.use(four)
    lab.recover("--lost 1")
    lab.ledger.check()
    one.link("up")
    one.refuses(7)
    lab.ends_with(four)


@situation
def takeover_with_archive(lab: Lab) -> None:
    """The standby continues the archive, which later restores it on its own machine."""
    (one,) = lab.cluster(1, archive=VAULT)
    four = lab.standby(lab.hosts[3], archive=VAULT)
    take_over(lab, four, one)
    lab.ends_with(four)
    lab.desk.run("prkdb archive sync")
    four.lose_disk()
    four.run(restore(VAULT) + " --node-id 101", "operator")
    four.start()
    lab.ends_with(four)


@situation
def takeover_with_second_standby(lab: Lab) -> None:
    """The command goes to an outdated standby, and the recovery uses the newer log of the other one."""
    (one,) = lab.cluster(1)
    four, five = lab.standby(lab.hosts[3]), lab.standby(lab.hosts[4])
    four.stop()
    lab.ledger.check()
    lab.replicated(five)
    one.lose_disk()
    four.start()
    lab.use(four)
    lab.outage()
    lab.recover("--lost 1")
    lab.ends_with(four, five)


@situation
def only_voter_starts_empty(lab: Lab) -> None:
    """The only voter restarts on an empty disk. It waits, the standby keeps its data, and takes over."""
    (one,) = lab.cluster(1)
    four = lab.standby(lab.hosts[3])
    one.lose_disk()
    one.start()
    one.waits("expects a member")
    lab.use(four)
    lab.outage()
    one.stop()
    lab.recover("--lost 1")
    one.start(join=four.address)
    lab.ends_with(one, four)


@situation
def standby_loses_disk(lab: Lab) -> None:
    """The standby gets a new disk, is added again, and can take over."""
    (one,) = lab.cluster(1)
    four = lab.standby(lab.hosts[3])
    four.lose_disk()
    lab.ledger.check()
    lab.standby(four)
    take_over(lab, four, one)
    lab.ends_with(four)


@situation
def promoted_standby_loses_disk(lab: Lab) -> None:
    """A promoted standby gets a new disk while its server file still has `standby`. It must vote again."""
    one, two = lab.cluster(2)
    four = lab.standby(lab.hosts[3])
    lab.desk.run("prkdb member promote 101")
    four.lose_disk()
    four.start()
    four.run("systemctl start prkdb")
    lab.reports("node_down")
    four.start(standby=None, join=one.address)
    lab.ends_with(one, two, four)
    one.crash()
    lab.ledger.check()


@situation
def takeover_after_clean_stop(lab: Lab) -> None:
    """Voters with an archive are shut down one by one. Their last restore points do not make the takeover refuse."""
    voters = lab.cluster(archive=VAULT)
    four = lab.standby(lab.hosts[3], archive=VAULT)
    for host in voters:
        host.stop()
    lab.use(four)
    lab.outage()
    lab.recover("--lost 1,2,3")
    lab.ends_with(four)


@situation
def old_voter_becomes_standby(lab: Lab) -> None:
    """After a takeover, the old voter returns as a standby with its old ID, and the roles are switched back."""
    (one,) = lab.cluster(1)
    four = lab.standby(lab.hosts[3])
    take_over(lab, four, one)
    lab.ends_with(four)
    one.lose_disk()
    one.start(standby=True)
    one.run("systemctl start prkdb")
    lab.desk.run(f"prkdb replication add {one.address} --wait; prkdb member promote 1 --demote 101")
    lab.each(Host.start, [one, four])
    lab.ends_with(one, four)


@situation
def switch_is_interrupted(lab: Lab) -> None:
    """The command of a switch is killed at different moments, and repeated."""
    voters = lab.cluster()
    four = lab.standby(lab.hosts[3])
    switch = "prkdb member promote 101 --demote 1,2,3"
    lab.desk.run(f"for limit in 0.05 0.1 0.2 0.4; do timeout --signal KILL $limit {switch} || true; done; {switch}")
    lab.ends_with(*voters, four)
    lab.use(four)
    lab.each(Host.crash, voters)
    lab.ledger.check()
