"""The data directory changes while its node is running, or is waiting for a cluster."""

from lib.machines import Page

from .hosts import DATA, Host, hint
from .lab import VAULT, Lab, restore, situation
from .restores import lose_site


@situation
def restore_beside_peers(lab: Lab) -> None:
    """A backup is restored while the empty node waits for its peers. They join it, and do not bootstrap a cluster."""
    one, two, three = hosts = lab.cluster()
    lose_site(lab, hosts)
    two.start()
    two.waits("waiting for node")
    two.run(restore() + " --node-id 2", "operator")
    lab.each(lambda host: host.run("systemctl start --no-block prkdb"), hosts)
    lab.ends_with(*hosts)


@situation
def restore_instead_of_init(lab: Lab) -> None:
    """The archive is restored onto a mounted disk while the node waits for `init`, and the node then serves it."""
    (one,) = lab.cluster(1, archive=VAULT)
    lose_site(lab, [one])
    one.run(f"mkdir {DATA}; mount -t tmpfs -o uid=$(id -u prkdb),mode=700 new {DATA}; mkdir -m 700 {DATA}/lost+found")
    one.start()
    one.waits("prkdb init")
    one.exits(2, restore(VAULT).replace("--keep-users", ""))
    one.run(restore(VAULT), "operator")
    lab.ends_with(one)


@situation
def late_mount(lab: Lab) -> None:
    """The disk is mounted after the node has started, and the node then serves its data."""
    (one,) = lab.cluster(1)
    one.run(f"systemctl stop prkdb; mv {DATA} /var/tmp; install -d -o prkdb {DATA}")
    one.start()
    one.waits("prkdb init")
    one.run(f"mount --bind /var/tmp/node {DATA}")
    lab.ends_with(one)


@situation
def restore_without_stop(lab: Lab) -> None:
    """The operator forgets to stop the node before a restore. It exits instead of writing to deleted files."""
    (one,) = lab.cluster(1)
    lab.back_up()
    one.run(f"rm -r {DATA}; {restore()}")
    one.refuses(7, "deleted or replaced")
    one.start()
    lab.ends_with(one)


@situation
def move_without_stop(lab: Lab) -> None:
    """The new machine runs a node of its own during a move. That node exits, and the next start has the moved data."""
    (one,) = lab.cluster(1)
    two = lab.hosts[1]
    two.run("systemctl start prkdb")
    Page("service", "Move to another machine").run(one, "systemctl", "rsync")
    two.refuses(7, "deleted or replaced")
    two.start()
    lab.ends_with(two)


@situation
def member_is_emptied(lab: Lab) -> None:
    """The files of a member are deleted while clients write. It exits, and is rebuilt at its next start."""
    hosts = lab.cluster()
    load = lab.load()
    hosts[0].run(f"rm -rf {DATA}")
    hosts[0].refuses(7, "deleted or replaced")
    hosts[0].start()
    load.finish()
    lab.ends_with(*hosts)


@situation
def restored_as_root(lab: Lab) -> None:
    """Root restores a backup, so the node cannot read its files. Its peers wait until the hint has been followed."""
    one, two, three = hosts = lab.cluster()
    lose_site(lab, hosts)
    two.start()
    two.waits("waiting for node")
    said = two.run(restore().replace("-u prkdb ", "") + " --node-id 2 2>&1", "operator")
    lab.each(Host.start, [one, three])
    two.wait("(($(systemctl show -P NRestarts prkdb) > 1))")
    two.run(hint(said, r"chown [-\w /]+"))
    lab.ends_with(*hosts)
