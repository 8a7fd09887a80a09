"""A node loses its disk or its machine, while the others keep a quorum. See repair.md and the first runbooks."""

from lib.machines import Page

from .hosts import CONFIG, DATA, KEY, STATE, hint
from .lab import VAULT, Lab, situation


@situation
def each_in_turn(lab: Lab) -> None:
    """Each node loses its disk in turn while clients write, and starts with its usual server file."""
    hosts = lab.cluster()
    load = lab.load()
    for host in hosts:
        host.lose_disk()
        host.start()
        lab.settle(*hosts)
    load.finish()
    lab.ends_with(*hosts)


@situation
def mounted_with_join(lab: Lab) -> None:
    """The new disk belongs to root and has lost+found, and the node gets `join` beside its `peers`."""
    one, two, three = lab.cluster()
    three.lose_disk()
    lab.reports("node_down")
    three.run(f"mount -t tmpfs -o mode=755 new {STATE}; mkdir -m 700 {STATE}/lost+found")
    three.start(join="db1:9090")
    lab.desk.run("prkdb health --ready --node db3:9090 --wait 1h", "operator")
    lab.ends_with(one, two, three)


@situation
def mounted_as_data_directory(lab: Lab) -> None:
    """The new disk is mounted at the data directory itself, and belongs to root."""
    one, two, three = lab.cluster()
    three.lose_disk()
    three.run(f"mkdir {DATA}; mount -t tmpfs -o mode=755 new {DATA}; mkdir -m 700 {DATA}/lost+found")
    said = three.attempt(f"sudo -u prkdb prkdb serve --config {CONFIG} --check 2>&1").stdout
    three.run(hint(said, r"chown [-\w /]+"))
    three.start()
    lab.ends_with(one, two, three)


@situation
def first_node_without_join(lab: Lab) -> None:
    """The first node of a grown cluster has neither `peers` nor `join`. Even `init` must not create a second cluster."""
    (one,) = lab.cluster(1)
    two, three = lab.hosts[1:3]
    for host in two, three:
        host.start(join=one.address)
        host.ready()
    lab.settle(one, two, three)
    one.lose_disk()
    one.start()
    reason = one.waits("expects a member")
    one.run(f"prkdb init --config {CONFIG}")
    lab.ledger.check()
    one.start(join=hint(reason, r"--join (10\S+)"))
    lab.ends_with(one, two, three)


@situation
def only_holder_is_down(lab: Lab) -> None:
    """Two nodes have a write. One loses its disk, and the other is down, so the outdated third node must not serve."""
    one, two, three = lab.cluster()
    two.stop()
    lab.ledger.write()
    one.crash()
    three.lose_disk()
    two.start()
    three.start()
    lab.outage()
    lab.ledger.refused()
    one.start()
    lab.ends_with(one, two, three)


@situation
def replaced_by_earlier_copy(lab: Lab) -> None:
    """The operator fills the new disk from a file backup of the node."""
    one, two, three = lab.cluster()
    one.run(f"systemctl stop prkdb; cp -a {DATA} /var/tmp; systemctl start prkdb")
    lab.ledger.check()
    one.lose_disk()
    one.run(f"cp -a /var/tmp/node {DATA}")
    one.start()
    lab.ends_with(one, two, three)


@situation
def replaced_by_neighbours_files(lab: Lab) -> None:
    """The operator fills the new disk from another node. The node refuses, and then starts empty."""
    one, two, three = lab.cluster()
    three.lose_disk()
    two.run(f"rsync -a --exclude BIRTH {STATE}/ db3:{STATE}/ || [ $? = 24 ]")
    three.start()
    three.refuses(7)
    three.lose_disk()
    three.start()
    lab.ends_with(one, two, three)


@situation
def old_disk_returns(lab: Lab) -> None:
    """A node rebuilds itself on the root disk because its disk was not mounted, and later gets the old disk back."""
    one, two, three = lab.cluster()
    three.run(f"systemctl stop prkdb; mv {DATA} /var/tmp")
    three.start()
    lab.ends_with(one, two, three)
    three.run(f"systemctl stop prkdb; mount --bind /var/tmp/node {DATA}")
    three.start()
    lab.ends_with(one, two, three)


@situation
def new_machine(lab: Lab) -> None:
    """A new machine replaces a lost one as the runbook says. The lost machine then boots, is refused, and joins again."""
    one, two, three = lab.cluster()
    four = lab.hosts[3]
    three.power_off()
    lab.reports("node_down")
    four.start(join=one.address)
    four.ready()
    Page("runbooks", "A node is down").run(lab.desk, "prkdb member remove")
    lab.ends_with(one, two, four)
    three.power_on()
    three.refuses(7)
    three.lose_disk()
    three.start()
    lab.ends_with(one, two, three, four)


@situation
def new_machine_with_same_id(lab: Lab) -> None:
    """A new machine takes the ID of a lost node at another address, and then the lost node returns."""
    one, two, three = lab.cluster()
    four = lab.hosts[3]
    three.crash()
    four.start(node_id=3, peers=three.settings["peers"])
    lab.ends_with(one, two, four)
    three.start()
    three.refuses(7)
    lab.ends_with(one, two, four)


@situation
def neighbours_server_file(lab: Lab) -> None:
    """A reinstalled machine gets a neighbour's server file, in which only `listen` was changed."""
    one, two, three = lab.cluster()
    three.lose_disk()
    own = dict(three.settings)
    three.start(node_id=2, peers=two.settings["peers"])
    three.refuses(7)
    three.start(**own)
    lab.ends_with(one, two, three)


@situation
def new_cluster_key(lab: Lab) -> None:
    """A reinstalled machine gets a new cluster key by mistake, and then the right one."""
    one, two, three = lab.cluster()
    three.lose_disk()
    three.run(f"rm {KEY}")
    Page("service", "Reach it from another machine").run(three, "sudo prkdb auth init", "sudo chown")
    three.start()
    three.waits("key")
    lab.ledger.check()
    three.run(f"install -m 600 -o prkdb /share/cluster.key {KEY}")
    three.start()
    lab.ends_with(one, two, three)


@situation
def without_automatic_repair(lab: Lab) -> None:
    """With `no_repair`, an empty node exits, and its hint lets it join."""
    one, two, three = lab.cluster(no_repair=True)
    three.lose_disk()
    three.start()
    lab.desk.run(hint(three.refuses(7), r"prkdb member replace \d+") + " --yes")
    three.start()
    lab.ends_with(one, two, three)


@situation
def with_archive(lab: Lab) -> None:
    """The node that bootstrapped a cluster with an archive loses its disk. It joins without `init`, and the archive continues."""
    one, two, three = lab.cluster(archive=VAULT)
    one.lose_disk()
    one.start()
    lab.ends_with(one, two, three)
    lab.desk.run(f"prkdb archive sync; prkdb archive verify {VAULT}")


@situation
def hint_of_status(lab: Lab) -> None:
    """The operator pastes the hint of `status` for a lost machine, and a machine at another address takes its place."""
    one, two, three = lab.cluster()
    four = lab.hosts[3]
    three.lose_disk()
    lab.desk.run(hint(lab.reports("node_down"), r"PRKDB_SERVER=\S+ prkdb member replace 3") + " --yes")
    four.start(join=two.address)
    lab.ends_with(one, two, four)


@situation
def new_machine_with_same_address(lab: Lab) -> None:
    """A new machine has the address of a lost one, and neither an ID nor `peers`. It replaces that member."""
    one, two, three = lab.cluster()
    three.lose_disk()
    three.start(node_id=None, peers=None, join=one.address)
    lab.ends_with(one, two, three)
