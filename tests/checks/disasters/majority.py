"""A majority of the voters is lost. See recover.md."""

from lib.nodes import expect

from .hosts import DATA, Host, hint
from .lab import VAULT, Lab, restore, situation
from .ledger import State


def fall_behind(lab: Lab, host: Host, *others: Host) -> State:
    """Lets the other nodes acknowledge writes that a node does not have, and then kills them. Returns their state."""
    lab.replicated(host)
    host.stop()
    state = lab.ledger.mark()
    lab.ledger.check()
    if host.settings.get("archive"):
        lab.desk.run("prkdb archive sync")
    lab.each(Host.crash, list(others))
    lab.ledger.state, newer = state, lab.ledger.state
    host.start()
    lab.outage()
    return newer


def rejoin(*hosts: Host) -> None:
    """Starts nodes with empty data directories and their usual server files."""
    for host in hosts:
        host.lose_disk()
    for host in hosts:
        host.start()


@situation
def as_in_the_guide(lab: Lab) -> None:
    """Two machines are lost. They boot after the recovery, are refused, and join with empty directories."""
    one, two, three = lab.cluster()
    lab.replicated(one)
    lab.each(Host.power_off, [two, three])
    lab.outage()
    lab.use(one)
    lab.desk.run("prkdb backup create last.backup --consistency stale", "operator")
    lab.recover("--lost 2,3")
    lab.ends_with(one)
    lab.each(Host.power_on, [two, three])
    for host in two, three:
        host.refuses(7)
    rejoin(two, three)
    lab.ends_with(one, two, three)


@situation
def survivor_has_rebooted(lab: Lab) -> None:
    """The remaining node has the highest ID, and is still starting after a reboot. The clients list the lost nodes first."""
    one, two, three = lab.cluster()
    lab.replicated(three)
    three.power_off()
    lab.each(Host.lose_disk, [one, two])
    three.power_on()
    lab.outage()
    lab.desk.run("prkdb backup create last.backup --consistency stale", "operator")
    lab.recover("--lost 1,2")
    lab.ends_with(three)
    rejoin(one, two)
    lab.ends_with(one, two, three)


@situation
def empty_nodes_are_running(lab: Lab) -> None:
    """Systemd has already restarted both nodes on empty disks, so no node is listed as lost."""
    one, two, three = lab.cluster()
    lab.replicated(three)
    rejoin(one, two)
    lab.outage()
    lab.ledger.refused()
    lab.recover("")
    lab.ends_with(one, two, three)


@situation
def one_empty_and_one_off(lab: Lab) -> None:
    """One node runs on an empty disk, and the other is switched off."""
    one, two, three = lab.cluster()
    lab.replicated(two)
    three.lose_disk()
    rejoin(one)
    lab.outage()
    lab.desk.exits(7, "prkdb recover --lost 1,3 --dry-run")
    lab.recover("--lost 3")
    lab.ends_with(one, two)


@situation
def survivor_is_behind(lab: Lab) -> None:
    """The remaining node has missed acknowledged writes. Their offsets are not reused, and the old disks still have them."""
    one, two, three = lab.cluster()
    lost = min(fall_behind(lab, two, one, three).events - lab.ledger.state.events)
    lab.recover("--lost 1,3")
    lab.ends_with(two)
    one.run(f"mv {DATA} /var/tmp/old; prkdb wal dump --data-dir /var/tmp/old --shard 1 -o ndjson | grep -c {lost}")


@situation
def lost_node_responds(lab: Lab) -> None:
    """A node in `--lost` is running, so the recovery is refused, and nothing changes."""
    one, two, three = lab.cluster()
    three.crash()
    lab.desk.exits(7, "prkdb recover --lost 2,3 --dry-run")
    three.start()
    lab.ends_with(one, two, three)


@situation
def survivor_restarts_beside_lost_nodes(lab: Lab) -> None:
    """The lost nodes return while the recovered node is down. When it starts, they exit, and it keeps its writes."""
    one, two, three = lab.cluster()
    lab.replicated(three)
    lab.each(Host.crash, [one, two])
    lab.recover("--lost 1,2")
    lab.ends_with(three)
    three.stop()
    for host in one, two:
        host.start()
    one.ready()
    three.start()
    for host in one, two:
        host.refuses(7)
    lab.ends_with(three)


@situation
def twice(lab: Lab) -> None:
    """The cluster is recovered, grows again, and then loses its earlier survivor and another node."""
    one, two, three = lab.cluster()
    for survivor, lost in (one, [two, three]), (three, [one, two]):
        lab.replicated(survivor)
        lab.each(Host.lose_disk, lost)
        lab.recover(f"--lost {lost[0].number},{lost[1].number}")
        rejoin(*lost)
        lab.ends_with(one, two, three)


@situation
def one_of_two(lab: Lab) -> None:
    """One of two voters loses its disk, and starts empty."""
    one, two = lab.cluster(2)
    lab.replicated(two)
    rejoin(one)
    lab.outage()
    lab.recover("")
    lab.ends_with(one, two)


@situation
def three_of_five(lab: Lab) -> None:
    """Two of five nodes remain. The command goes to the outdated one, and the cluster keeps the writes of the other."""
    one, two, three, four, five = lab.cluster(5)
    four.stop()
    lab.ledger.check()
    lab.replicated(five)
    lab.each(Host.lose_disk, [one, two, three])
    lab.use(five)
    lab.desk.exits(7, "prkdb recover --lost 1,2,3 --dry-run")
    four.start()
    lab.use(four)
    lab.outage()
    lab.recover("--lost 1,2,3")
    lab.ends_with(four, five)


@situation
def archive_is_newer(lab: Lab) -> None:
    """The archive has writes that the remaining node has missed. The command in the refusal restores them."""
    one, two, three = lab.cluster(archive=VAULT)
    archived = fall_behind(lab, three, one, two)
    command = hint(lab.desk.exits(7, "prkdb recover --lost 1,2 --dry-run"), r"prkdb archive restore [^;]+")
    lab.each(Host.lose_disk, [one, two, three])
    three.run(f"sudo -u prkdb {command.replace('DIR', DATA)} --keep-users --node-id 3", "operator")
    for host in one, two, three:
        host.start()
    lab.ledger.state = archived
    lab.ends_with(one, two, three)


@situation
def archive_is_ignored(lab: Lab) -> None:
    """After `--ignore-archive`, a restore of the archive has the recovered history, without the abandoned writes."""
    one, two, three = lab.cluster(archive=VAULT)
    fall_behind(lab, one, two, three)
    lab.recover("--lost 2,3 --ignore-archive")
    lab.ends_with(one)
    lab.desk.run(f"prkdb archive sync; prkdb archive verify {VAULT}")
    one.lose_disk()
    one.run(restore(VAULT), "operator")
    one.start()
    lab.ends_with(one)


@situation
def stale_backup(lab: Lab) -> None:
    """The last node fails too, after the guide's stale backup. That backup restores the cluster."""
    one, two, three = lab.cluster()
    lab.replicated(one)
    lab.each(Host.lose_disk, [two, three])
    lab.desk.run("prkdb backup create nightly.backup --consistency stale", "operator")
    one.lose_disk()
    one.run(restore(), "operator")
    for host in three, two, one:
        host.start()
    lab.ends_with(one, two, three)


@situation
def all_from_file_backups(lab: Lab) -> None:
    """All three disks are filled from file backups. The nodes do not serve until a recovery, which leaves a gap."""
    hosts = lab.cluster()
    lab.each(lambda host: host.run(f"systemctl stop prkdb; cp -a {DATA} /var/tmp"), hosts)
    lab.each(Host.start, hosts)
    state = lab.ledger.mark()
    lab.ends_with(*hosts)
    lab.each(Host.lose_disk, hosts)
    lab.each(lambda host: host.run(f"cp -a /var/tmp/node {DATA}"), hosts)
    lab.each(Host.start, hosts)
    lab.ledger.state = state
    lab.reports("cut_tail")
    lab.ledger.refused()
    lab.recover("")
    lab.ends_with(*hosts)


@situation
def with_tokens(lab: Lab) -> None:
    """An administrator's token can recover a running node, and the application's token cannot."""
    one, two, three = lab.cluster()
    token = lab.desk.run("prkdb user create ann --role admin")
    lab.replicated(one)
    lab.each(Host.lose_disk, [two, three])
    lab.outage()
    lab.use(one, has_key=False)
    lab.desk.exits(6, "PRKDB_TOKEN_FILE=/share/shop.token prkdb recover --lost 2,3 --dry-run")
    lab.desk.prelude += f"export PRKDB_TOKEN={token}\n"
    lab.desk.run("prkdb backup create last.backup --consistency stale")
    lab.desk.exits(9, "prkdb recover --lost 2,3 --confirm 1f0c52aa6d0e4b7f9a3c8e21d47b5f90")
    lab.recover("--lost 2,3")
    lab.ends_with(one)


@situation
def shard_without_replica(lab: Lab) -> None:
    """The only replica of a shard is lost. The shard is given up, and a backup restores its collections."""
    one, two, three = lab.cluster()
    lab.desk.run("prkdb rebalance --replicas 1 --shards 1 --wait; prkdb backup create nightly.backup")
    holder = lab.hosts[int(lab.desk.run("prkdb shard list -o csv --no-headers --columns nodes").split()[1]) - 1]
    holder.lose_disk()
    lab.outage()
    said = lab.desk.exits(7, f"prkdb recover --lost {holder.number} --dry-run")
    lab.recover(f"--lost {holder.number} {hint(said, r'--give-up [0-9,]*[0-9]')}")
    expect(lab.desk.run("prkdb scan -c shop.orders --count") == "0", "the shard is not empty")
    lab.desk.run("""prkdb backup restore nightly.backup --collection shop.orders --as shop.restored
        prkdb collection drop shop.orders --confirm shop.orders; prkdb collection rename shop.restored shop.orders --yes""")
    lab.ledger.compare()


@situation
def backup_beside_empty_nodes(lab: Lab) -> None:
    """The stale backup goes to nodes with empty disks. It has the data of the remaining node, and fails without that node."""
    one, two, three = lab.cluster()
    lab.replicated(three)
    rejoin(one, two)
    lab.outage()
    lab.desk.run("prkdb backup create nightly.backup --consistency stale", "operator")
    three.lose_disk()
    lab.desk.fails("prkdb backup create empty.backup --consistency stale --timeout 5s")
    lab.desk.fails("prkdb recover --lost 3 --dry-run --timeout 5s")
    lab.each(Host.lose_disk, [one, two])
    one.run(restore(), "operator")
    lab.each(Host.start, [one, two, three])
    lab.ends_with(one, two, three)


@situation
def standby_is_down(lab: Lab) -> None:
    """The recovery waits for a standby that is down, which then stays a standby."""
    one, two, three = lab.cluster()
    four = lab.standby(lab.hosts[3])
    lab.replicated(one)
    lab.each(Host.crash, [two, three, four])
    lab.outage()
    lab.desk.exits(7, "prkdb recover --lost 2,3 --dry-run", "node 101")
    four.start()
    lab.desk.wait("prkdb recover --lost 2,3 --dry-run")
    lab.recover("--lost 2,3")
    lab.ends_with(one, four)
    lab.desk.run("prkdb replication list | grep streaming")


@situation
def interrupted(lab: Lab) -> None:
    """The command and the remaining node are killed when the recovery has begun, and the command is repeated."""
    one, two, three = lab.cluster()
    lab.replicated(one)
    lab.each(Host.lose_disk, [two, three])
    lab.outage()
    lab.use(one)
    command = "prkdb recover --lost 2,3 " + hint(lab.desk.run("prkdb recover --lost 2,3 --dry-run 2>&1"), "--confirm [0-9a-f]+")
    one.run(f"""{command} & until [ -e {DATA}/FENCE ]; do sleep 0.005; done
        kill -KILL $(systemctl show -P MainPID prkdb); kill -KILL $! || true""")
    one.start()
    lab.desk.wait(command)
    lab.ends_with(one)


@situation
def survivor_starts_beside_empty_node(lab: Lab) -> None:
    """The remaining node is still starting, one node is empty, and one is down. `status` points to `recover`."""
    one, two, three = lab.cluster()
    lab.replicated(two)
    two.crash()
    lab.each(Host.lose_disk, [one, three])
    lab.each(Host.start, [two, three])
    lab.outage()
    said = lab.reports("repairing")
    expect("member replace" not in said and "recover --dry-run" in said, said)
    lab.recover("--lost 1")
    lab.ends_with(two, three)
