"""A node moves to another machine or address. See the last section of service.md."""

from lib.machines import Page

from .hosts import DATA, STATE, Host, hint
from .lab import VAULT, Lab, situation


def move(old: Host, new: Host) -> None:
    """Stops a node and copies its files with the guide's commands, and gives the new machine its settings."""
    for _, command in Page("service", "Move to another machine").commands:
        old.run(command.replace("db2:", f"db{new.number}:"))
    new.configure(**old.settings | {"listen": new.address})


@situation
def single_node(lab: Lab) -> None:
    """A secured node moves. The new machine refuses the data until it has the server file too."""
    (one,) = lab.cluster(1)
    two = lab.hosts[1]
    Page("service", "Move to another machine").run(one, "systemctl", "rsync")
    two.run("systemctl start --no-block prkdb")
    two.refuses(2, "cluster-key")
    two.start()
    lab.ends_with(two)


@situation
def with_birth(lab: Lab) -> None:
    """The files are copied with `BIRTH` and with another owner, and the hint starts the node."""
    (one,) = lab.cluster(1)
    two = lab.hosts[1]
    one.run(f"systemctl stop prkdb; rsync -a --chown 4711:4711 {STATE}/ db2:{STATE}/")
    two.start()
    two.run(hint(two.refuses(7), r"rm \S+BIRTH"))
    two.start()
    lab.ends_with(two)


@situation
def target_has_run(lab: Lab) -> None:
    """The new machine has already started a node of its own, as the package's message suggests."""
    (one,) = lab.cluster(1)
    two = lab.hosts[1]
    two.run("systemctl start prkdb; systemctl stop prkdb")
    move(one, two)
    two.start()
    lab.ends_with(two)


@situation
def in_two_passes(lab: Lab) -> None:
    """A first copy is taken while the node runs, so that the second one is short."""
    (one,) = lab.cluster(1)
    two = lab.hosts[1]
    one.run("prkdb snapshot create; " + Page("service", "Move to another machine").take("rsync")[1] + " || [ $? = 24 ]")
    lab.ledger.check()
    one.run("prkdb snapshot create")
    move(one, two)
    two.start()
    lab.ends_with(two)


@situation
def and_back(lab: Lab) -> None:
    """A node moves back into the directory that it has left behind."""
    (one,) = lab.cluster(1)
    two = lab.hosts[1]
    for old, new in (one, two), (two, one):
        move(old, new)
        new.start()
        lab.ends_with(new)


@situation
def member(lab: Lab) -> None:
    """A member moves under load. Its old service is started by mistake, and exits."""
    one, two, three = lab.cluster()
    four = lab.hosts[3]
    load = lab.load()
    move(one, four)
    four.start()
    lab.settle(two, three, four)
    one.start()
    one.refuses(7)
    load.finish()
    lab.ends_with(two, three, four)


@situation
def old_copy_starts_alone(lab: Lab) -> None:
    """A moved member is down when its old service starts, so the outdated copy must not cost a write."""
    one, two, three = lab.cluster()
    four = lab.hosts[3]
    move(three, four)
    four.start()
    lab.settle(one, two, four)
    two.stop()
    lab.ledger.check()
    four.stop()
    three.start()
    two.start()
    lab.ends_with(one, two, three)


@situation
def disk_lost_after_move(lab: Lab) -> None:
    """Two members have moved, so the `peers` of the third are outdated when it loses its disk."""
    one, two, three = lab.cluster()
    four, five = lab.hosts[3:]
    for old, new in (two, four), (three, five):
        move(old, new)
        new.start()
        new.ready()
    lab.settle(one, four, five)
    one.lose_disk()
    one.start()
    one.start(join=hint(one.waits("expects a member"), r"--join (10\S+)"))
    lab.ends_with(one, four, five)


@situation
def all_addresses_change(lab: Lab) -> None:
    """All nodes stop, and start at new addresses with new `peers`."""
    hosts = lab.cluster()
    lab.each(Host.stop, hosts)
    for host in hosts:
        host.run(f"ip address add 10.0.0.2{host.number}/24 dev eth0")
        host.start(listen=f"10.0.0.2{host.number}:9090", peers=",".join(f"{n}=10.0.0.2{n}:9090" for n in (1, 2, 3)))
    lab.ends_with(*hosts)


@situation
def voter_of_a_standby(lab: Lab) -> None:
    """The only voter moves, and its standby follows it."""
    (one,) = lab.cluster(1)
    two, four = lab.hosts[1], lab.standby(lab.hosts[3])
    move(one, two)
    two.start()
    lab.ends_with(two, four)


@situation
def with_archive(lab: Lab) -> None:
    """A node with an archive moves, and the archive continues without a conflict."""
    (one,) = lab.cluster(1, archive=VAULT)
    two = lab.hosts[1]
    move(one, two)
    two.start()
    lab.ends_with(two)
    lab.desk.run(f"prkdb archive sync; prkdb archive verify {VAULT}; prkdb status")


@situation
def by_joining(lab: Lab) -> None:
    """A single node moves without downtime, because the new machine joins and the old one is removed."""
    (one,) = lab.cluster(1)
    two = lab.hosts[1]
    lab.use(one, two)
    load = lab.load()
    two.start(join=one.address)
    two.ready()
    lab.desk.run("prkdb member remove 1 --yes --wait")
    one.refuses(7)
    load.finish()
    two.start()
    lab.ends_with(two)


@situation
def from_an_earlier_copy(lab: Lab) -> None:
    """The old machine is lost, and only an earlier copy of its files exists. `trust_log` continues after a gap."""
    (one,) = lab.cluster(1)
    two = lab.hosts[1]
    one.run(f"systemctl stop prkdb; rsync -a {DATA} db2:{STATE}; systemctl start prkdb")
    state = lab.ledger.mark()
    lab.ledger.check()
    one.lose_disk()
    two.start()
    two.refuses(7, "--trust-log")
    two.start(trust_log=True)
    two.ready()
    two.start(trust_log=None)
    lab.ledger.state = state
    lab.ends_with(two)


@situation
def with_its_disk(lab: Lab) -> None:
    """The disk of a crashed machine is plugged into another machine. Its files are not a copy, so the node starts."""
    one, two = lab.hosts[:2]
    one.run(f"mkdir disk; mount --bind disk {STATE}")
    lab.cluster(1)
    one.crash()
    one.run(f"umount {STATE}")
    two.run(f"mount --bind disk {STATE}")
    two.start()
    lab.ends_with(two)


@situation
def back_without_copying(lab: Lab) -> None:
    """The move of a member is abandoned, so its old directory starts again after the copy has run."""
    one, two, three = lab.cluster()
    four = lab.hosts[3]
    move(three, four)
    four.start()
    lab.ends_with(one, two, four)
    four.stop()
    three.start()
    lab.ends_with(one, two, three)


@situation
def onto_a_lost_node(lab: Lab) -> None:
    """A recovered node moves to a machine that still has the directory of a lost node."""
    one, two = lab.cluster(2)
    two.crash()
    lab.outage()
    lab.recover("--lost 2")
    two.start()
    two.refuses(7)
    move(one, two)
    two.start(peers=None)
    lab.ends_with(two)


@situation
def old_machine_boots(lab: Lab) -> None:
    """The old machine of a single node boots after the move, and does not serve its outdated copy."""
    (one,) = lab.cluster(1)
    two = lab.hosts[1]
    move(one, two)
    two.start()
    one.control("off")
    one.power_on()
    one.run("systemctl start multi-user.target; if systemctl is-active prkdb; then exit 1; fi")
    lab.ends_with(two)
