"""All nodes are lost, and the cluster is restored from a backup or from the archive. See backups.md and archive.md."""

from lib.machines import Page
from lib.nodes import expect

from .hosts import CONFIG, DATA, KEY, STATE, Host, hint
from .lab import BUCKET, VAULT, Lab, restore, situation
from .ledger import Ledger


def lose_site(lab: Lab, hosts: list[Host]) -> None:
    """Takes a backup, or waits for the archive, and then destroys all nodes."""
    if hosts[0].settings.get("archive"):
        lab.desk.run("prkdb archive sync")
    else:
        lab.back_up()
    lab.each(Host.lose_disk, hosts)


@situation
def nightly_backup(lab: Lab) -> None:
    """The package's nightly backup restores three nodes. The next nightly backup works, and keeps the earlier file."""
    one, two, three = hosts = lab.cluster()
    one.run("sed -i 's/^# PRKDB_TOKEN/PRKDB_TOKEN/; s/127.0.0.1/10.0.0.1/; s/KEEP=7/KEEP=1/' /etc/prkdb/backup.env")
    Page("backups", "Back up every night").run(one, "token=", "sudo systemctl start")
    one.run(f"install -o operator {STATE}-backups/*.backup nightly.backup")
    lab.each(Host.lose_disk, hosts)
    one.run(restore(), "operator")
    for host in three, two, one:
        host.start()
    lab.ends_with(*hosts)
    one.run(f"systemctl start prkdb-backup; [ $(ls {STATE}-backups | wc -l) = 2 ]")


@situation
def forgotten_node_id(lab: Lab) -> None:
    """The operator restores on node 2 without `--node-id`. The node refuses, and the other nodes wait for a second restore."""
    one, two, three = hosts = lab.cluster()
    lose_site(lab, hosts)
    two.run(restore(), "operator")
    lab.each(Host.start, hosts)
    two.refuses(7)
    one.waits("node 2")
    two.lose_disk()
    two.run(restore() + " --node-id 2", "operator")
    two.start()
    lab.ends_with(*hosts)


@situation
def old_nodes_still_run(lab: Lab) -> None:
    """The restored node refuses to start beside the old nodes, and starts when they have been emptied."""
    one, two, three = hosts = lab.cluster()
    lab.back_up()
    one.stop()
    one.exits(9, restore(), "not empty")
    one.lose_disk()
    one.run(restore(), "operator")
    one.start()
    one.refuses(7, "another cluster")
    lab.each(Host.lose_disk, [two, three])
    lab.each(Host.start, hosts)
    lab.ends_with(*hosts)


@situation
def old_nodes_return(lab: Lab) -> None:
    """Two old nodes start after the restored node has accepted writes. They exit, and later join it."""
    one, two, three = hosts = lab.cluster()
    lab.back_up()
    lab.each(Host.crash, hosts)
    three.lose_disk()
    three.run(restore() + " --node-id 3", "operator")
    three.start()
    lab.ends_with(three)
    lab.each(Host.start, [one, two])
    for host in one, two:
        host.refuses(7, "another cluster")
    lab.each(Host.lose_disk, [one, two])
    lab.each(Host.start, [one, two])
    lab.ends_with(*hosts)


@situation
def on_every_machine(lab: Lab) -> None:
    """The operator restores the backup on all three machines. Only one cluster serves."""
    one, two, three = hosts = lab.cluster()
    lose_site(lab, hosts)
    for host in hosts:
        host.run(f"{restore()} --node-id {host.number}", "operator")
    one.start()
    one.ready()
    for host in two, three:
        host.start()
        host.refuses(7, "start the other nodes with empty directories")
        host.lose_disk()
        host.start()
    lab.ends_with(*hosts)


@situation
def users_are_dropped(lab: Lab) -> None:
    """After `--drop-users`, no node accepts the old token."""
    hosts = lab.cluster()
    lose_site(lab, hosts)
    hosts[0].exits(2, restore().replace("--keep-users", ""), "--drop-users")
    hosts[0].run(restore().replace("--keep-users", "--drop-users"), "operator")
    lab.each(Host.start, hosts)
    lab.settle(*hosts)
    for host in hosts:
        get = f"prkdb -s {host.address} get -c shop.orders total --consistency stale"
        lab.desk.exits(6, f"unset PRKDB_CLUSTER_KEY; PRKDB_TOKEN_FILE=/share/shop.token {get}")
    lab.ledger.create_user()
    lab.ends_with(*hosts)


@situation
def cluster_key_is_lost(lab: Lab) -> None:
    """A new machine has the package's server file and no key. It refuses the data, and serves it with a new key."""
    lose_site(lab, lab.cluster(1))
    four = lab.hosts[3]
    four.run(f"rm {KEY}; {restore()}; systemctl start --no-block prkdb")
    four.refuses(2, "cluster-key")
    Page("service", "Reach it from another machine").run(four, "sudo prkdb auth init", "sudo chown")
    four.start()
    four.run(f"systemctl start prkdb; install -m 600 {KEY} new.key")
    lab.use(four, has_key=False)
    lab.desk.fails("PRKDB_TOKEN_FILE=/share/shop.token prkdb get -c shop.orders total")
    lab.desk.run("PRKDB_CLUSTER_KEY=new.key prkdb token create --user shop > /share/shop.token")
    lab.ledger.check()


@situation
def bucket_twice(lab: Lab) -> None:
    """The runbook restores from a bucket. After a second loss, the command needs the ID of the newer cluster."""
    lab.start_bucket()
    hosts = lab.cluster(archive=BUCKET)
    lose_site(lab, hosts)
    restored = hint(hosts[0].run(restore(BUCKET), "operator"), r"as cluster (\w+)")
    lab.each(Host.start, hosts)
    lab.ends_with(*hosts)
    lose_site(lab, hosts)
    hosts[1].exits(7, restore(BUCKET), restored)
    hosts[1].run(f"{restore(BUCKET)} --node-id 2 --cluster {restored}", "operator")
    lab.each(Host.start, hosts)
    lab.ends_with(*hosts)


@situation
def empty_nodes_have_started(lab: Lab) -> None:
    """All nodes start on empty disks, and wait because of their archive. The operator stops one, and restores it."""
    one, two, three = hosts = lab.cluster(archive=VAULT)
    lose_site(lab, hosts)
    lab.each(Host.start, hosts)
    one.waits("already has a cluster")
    lab.ledger.refused()
    two.stop()
    two.run(restore(VAULT) + " --node-id 2", "operator")
    two.start()
    lab.ends_with(*hosts)


@situation
def init_by_mistake(lab: Lab) -> None:
    """The operator follows the hint for a new cluster first. The archive of the old cluster is still complete."""
    (one,) = lab.cluster(1, archive=VAULT)
    old = lab.desk.run("prkdb archive list -o csv --no-headers").partition(",")[0]
    lose_site(lab, [one])
    one.start()
    one.run(hint(one.waits("prkdb init"), r"prkdb init --data-dir [\w/]+"))
    lab.settle(one)
    lose_site(lab, [one])
    one.exits(7, restore(VAULT), old)
    one.run(f"{restore(VAULT)} --cluster {old}", "operator")
    one.start()
    lab.ends_with(one)


@situation
def before_a_drop(lab: Lab) -> None:
    """The whole cluster returns to the time that `collection drop` has printed."""
    hosts = lab.cluster(archive=VAULT)
    moment = hint(lab.desk.run("prkdb collection drop shop.orders --confirm shop.orders 2>&1"), r"--at \S+")
    state = lab.ledger.mark()
    lab.desk.run("echo later | prkdb produce shop.events --format lines")
    lab.ledger.read_events()
    lose_site(lab, hosts)
    hosts[0].run(f"{restore(VAULT)} {moment}", "operator")
    lab.each(Host.start, hosts)
    lab.ledger.state = state
    lab.ends_with(*hosts)


@situation
def incomplete_backup(lab: Lab) -> None:
    """A backup that was copied in part leaves no data directory, so the complete file can be restored next."""
    (one,) = lab.cluster(1)
    lose_site(lab, [one])
    one.run("head --bytes -40 nightly.backup > part.backup")
    one.exits(12, restore().replace("nightly", "part"))
    one.start()
    one.waits("the data directory is empty")
    one.stop()
    one.run(restore(), "operator")
    one.start()
    lab.ends_with(one)


@situation
def on_a_new_disk(lab: Lab) -> None:
    """The new disk belongs to root, so the runbook's command fails until the operator follows its hint."""
    (one,) = lab.cluster(1)
    lose_site(lab, [one])
    one.run(f"mount -t tmpfs -o mode=755 new {STATE}; mkdir -m 700 {STATE}/lost+found")
    one.run(hint(one.exits(13, restore()), r"chown USER \S+").replace("USER", "prkdb"))
    one.run(restore(), "operator")
    one.start()
    lab.ends_with(one)


@situation
def at_other_addresses(lab: Lab) -> None:
    """The backup of three nodes becomes a cluster on other machines, while an old node still runs."""
    one, two, three = lab.cluster()
    four, five = lab.hosts[3:]
    lose_site(lab, [one, two])
    four.run(restore(), "operator")
    four.start()
    five.start(join=four.address)
    lab.ends_with(four, five)


@situation
def nodes_join_each_other(lab: Lab) -> None:
    """The server files of a grown cluster have `join`, and those of its later nodes have no ID."""
    (one,) = lab.cluster(1)
    two, three = lab.hosts[1:3]
    for host in two, three:
        host.start(join=one.address)
        host.ready()
    one.configure(join=two.address)
    lose_site(lab, [one, two, three])
    one.run(restore(), "operator")
    for host in three, two, one:
        host.start()
    lab.ends_with(one, two, three)


@situation
def old_standby_remains(lab: Lab) -> None:
    """The standby of the old cluster runs during a restore, and does not disturb it. It is then added again."""
    (one,) = lab.cluster(1)
    four = lab.standby(lab.hosts[3])
    lose_site(lab, [one])
    one.run(restore(), "operator")
    one.start()
    lab.ends_with(one)
    lab.desk.exits(7, f"prkdb replication add {four.address}")
    four.lose_disk()
    lab.standby(four)
    lab.ends_with(one, four)


@situation
def drill(lab: Lab) -> None:
    """A drill with the production's server file and archive does not disturb the cluster or its restore points."""
    (one,) = lab.cluster(1, archive=VAULT)
    four = lab.hosts[3]
    lab.desk.run("prkdb archive sync")
    four.run(f"prkdb archive restore --data-dir {DATA} --keep-users; chown -R prkdb: {DATA}")
    four.start(archive=VAULT)
    four.ready()
    lab.desk.run(f"prkdb diff shop.orders --target-server {four.address} --target-token-file /share/shop.token")
    lab.desk.run(f"prkdb -s {four.address} put -c shop.orders total drill; prkdb -s {four.address} archive sync")
    lab.ends_with(one)
    lab.desk.run("prkdb archive sync; prkdb archive restore --collection shop.orders --as shop.copy")
    expect(lab.desk.run("prkdb get -c shop.copy total") == lab.ledger.state.keys["total"], "the drill was restored")
    one.run(f"sudo -u prkdb prkdb serve --config {CONFIG} --check")


@situation
def restored_node_fails_again(lab: Lab) -> None:
    """The restored node is killed during its first start, and loses its disk after the other nodes have joined."""
    one, two, three = hosts = lab.cluster(archive=VAULT)
    lose_site(lab, hosts)
    one.run(restore(VAULT), "operator")
    one.start()
    one.crash()
    lab.each(Host.start, hosts)
    lab.ends_with(*hosts)
    one.lose_disk()
    one.start()
    lab.ends_with(*hosts)


@situation
def package_defaults(lab: Lab) -> None:
    """A node with the package's server file and no key is restored from its nightly backup."""
    one = lab.hosts[0]
    one.settings = {"listen": "127.0.0.1:9090"}
    lab.use(one, has_key=False)
    one.run("systemctl start prkdb")
    ledger = Ledger(one)
    ledger.create(has_user=False)
    one.run(f"systemctl start prkdb-backup; cp {STATE}-backups/*.backup nightly.backup")
    state = ledger.mark()
    ledger.check()
    one.lose_disk()
    one.run(f"cp nightly.backup /root; cd /root; {restore()}; rm nightly.backup; systemctl start prkdb")
    ledger.state = state
    ledger.check()


@situation
def old_backup(lab: Lab) -> None:
    """A backup of three nodes is eight days old. The node waits, serves alone with a paused retention, and is then joined."""
    one, two, three = hosts = lab.cluster()
    lab.desk.run("prkdb collection alter shop.events --retention 5d --yes")
    lose_site(lab, hosts)
    one.run(f"{restore()}; echo $(date -d '-8 days' +%s000) restored > {DATA}/LAST_RUN")
    one.start()
    accept = hint(one.waits("--pause-retention"), r"rm \S+LAST_RUN")
    peers = one.settings["peers"]
    one.start(pause_retention=True)
    one.refuses(2, "remove --peers")
    one.start(peers=None)
    lab.ends_with(one)
    one.run(f"prkdb collection alter shop.events --retention 400d; {accept}")
    one.start(pause_retention=None, peers=peers)
    lab.each(Host.start, [two, three])
    lab.ends_with(*hosts)


@situation
def clients_keep_running(lab: Lab) -> None:
    """A consumer that is not restarted exits, instead of continuing in the restored cluster."""
    (one,) = lab.cluster(1)
    lab.back_up()
    lab.desk.write("/var/tmp/reader", lab.desk.prelude + "prkdb consume shop.events > seen; echo $? > code")
    lab.desk.run("systemd-run --unit load bash /var/tmp/reader")
    lab.desk.wait("test -s seen")
    one.lose_disk()
    one.run(restore(), "operator")
    one.start()
    lab.ends_with(one)
    lab.desk.wait("test -s code")
    expect(lab.desk.run("cat code") != "0", "the consumer has reported success")


@situation
def revoked_before_the_loss(lab: Lab) -> None:
    """A token that was revoked before the newest restore point stays revoked with `--keep-users`."""
    (one,) = lab.cluster(1, archive=VAULT)
    token = lab.desk.run("prkdb user create former --role admin; prkdb archive sync > /dev/null; prkdb user drop former --yes -q")
    lose_site(lab, [one])
    one.run(restore(VAULT), "operator")
    one.start()
    lab.ends_with(one)
    lab.desk.exits(6, f"unset PRKDB_CLUSTER_KEY; PRKDB_TOKEN={token.split()[0]} prkdb get -c shop.orders total")


@situation
def disk_is_too_small(lab: Lab) -> None:
    """A restore onto a full disk leaves nothing behind, and works after the disk was enlarged."""
    (one,) = lab.cluster(1)
    lose_site(lab, [one])
    one.run(f"mount -t tmpfs -o size=16k,uid=$(id -u prkdb) new {STATE}")
    one.exits(13, restore())
    one.run(f'[ -z "$(ls -A {STATE})" ]; mount -o remount,size=500m {STATE}; {restore()}')
    one.start()
    lab.ends_with(one)


@situation
def from_a_standby(lab: Lab) -> None:
    """A stale backup of a standby that has restarted without its voter restores the cluster."""
    (one,) = lab.cluster(1)
    four = lab.standby(lab.hosts[3])
    one.lose_disk()
    four.start()
    lab.use(four)
    lab.outage()
    lab.desk.run("prkdb backup create nightly.backup --consistency stale", "operator")
    one.run(f"prkdb init --config {CONFIG}; {restore()}")
    one.start()
    lab.ends_with(one)
