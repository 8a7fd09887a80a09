#!/usr/bin/env python3
"""Follows install.md and service.md under a real systemd, with the package and without it. Needs root.

usage: systemd_check.py PRKDB-BINARY
"""

import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.machines import PROJECT, Load, Machine, Page, Site, site
from lib.nodes import expect

CONFIG = "/etc/prkdb/server.toml"
KEY = "/etc/prkdb/cluster.key"
CHECK = "sudo -u prkdb prkdb serve"
HAS_KEY = '[ "$(prkdb get greeting)" = hello ]'
# Version 0.1.9, whose nodes serve every account of their machine.
OPEN_RELEASE = "bae16953"
INSTALL, SERVICE = Page("install"), Page("service")


def logged(words: str, options: str = "") -> str:
    """Returns a script that succeeds if the node or a command of its unit has logged these words since the boot."""
    return f"journalctl --sync; journalctl --boot --identifier prkdb {options} | grep -F -- '{words}'"


def build_packages(place: Site) -> None:
    """Builds the package where install.md expects it, and its next revision."""
    binary, packaging = place.share / "prkdb", PROJECT / "packaging"
    release = [packaging / "release.sh", place.share / "source/target/packages", binary]
    following = [packaging / "build-deb.sh", binary, place.share / "next", "2"]
    builds = [subprocess.Popen(list(map(str, command)), stdout=subprocess.DEVNULL) for command in (release, following)]
    expect([build.wait() for build in builds] == [0, 0], "the packages were not built")


def start(machine: Machine) -> None:
    """Starts a node as the guide does, and stores a key."""
    machine.write(CONFIG, SERVICE.blocks("toml")[0])
    SERVICE.run(machine, CHECK, "systemctl daemon-reload", "systemctl enable", "systemctl status")
    follow = SERVICE.take("journalctl -u prkdb -f")[1]
    machine.wait(f"(timeout 1 {follow} || true) | grep 'prkdb ready'")
    machine.run("prkdb put greeting hello")
    machine.fails("runuser -u operator prkdb get greeting", "usermod -aG prkdb operator")
    SERVICE.run(machine, "sudo usermod")
    machine.run(HAS_KEY, "operator")


def install(machine: Machine) -> None:
    """Installs the package, starts its node, and reboots."""
    INSTALL.run(machine, "sudo apt install", "prkdb version", "prkdb demo", "source <(prkdb completions", "prkdb man")
    machine.run("if systemctl is-enabled prkdb || systemctl is-active prkdb; then exit 1; fi; [ -z $(ls /var/lib/prkdb) ]")
    machine.run("systemd-analyze verify --man=no --recursive-errors=no prkdb.service prkdb-backup.{service,timer}")
    start(machine)
    machine.control("reboot")
    machine.wait(HAS_KEY)


def reload(machine: Machine) -> None:
    """Reloads a valid and an invalid file."""
    process = machine.run("systemctl show --value --property MainPID prkdb")
    machine.run(f"""echo 'log_level = "info"' >> {CONFIG}; systemctl reload prkdb""")
    machine.wait(logged("configuration reloaded"))
    machine.fails(logged("", "--quiet --priority warning"))
    machine.run(f"echo 'max_key = wrong' >> {CONFIG}")
    machine.fails("systemctl reload prkdb")
    machine.wait(logged(CONFIG, "--priority err"))
    machine.run(f"kill -HUP {process}")
    machine.wait(logged("not reloaded", "--priority err"))
    machine.run(f"sed -i /wrong/d {CONFIG}; [ $(systemctl show --value --property MainPID prkdb) = {process} ]; {HAS_KEY}")


def back_up_and_restore(machine: Machine) -> None:
    """Takes a backup with the unit, and restores it as root and as the runbook says."""
    machine.run("systemctl start prkdb-backup; install -m 600 -o operator /var/lib/prkdb-backups/*.backup nightly.backup")
    machine.run("install -d -o prkdb /var/tmp/backups; echo BACKUP_DIR=/var/tmp/backups >> /etc/prkdb/backup.env")
    machine.fails("systemctl start prkdb-backup")
    machine.wait(logged("add it to ReadWritePaths= with: systemctl edit prkdb-backup", "--priority err"))
    machine.run("sed -i /var.tmp/d /etc/prkdb/backup.env; systemctl stop prkdb; rm -r /var/lib/prkdb/node")

    restore = Page("runbooks", "The site is lost").take("sudo -u prkdb prkdb backup restore")[1]
    hint = "chown -R prkdb /var/lib/prkdb/node"
    expect(hint in machine.attempt(restore.removeprefix("sudo -u prkdb ")).stderr, "a restore as root does not warn")
    machine.fails("prkdb doctor --data-dir /var/lib/prkdb/node", hint)
    machine.fails(SERVICE.take(CHECK)[1], hint)
    machine.run("systemctl start --no-block prkdb")
    machine.wait(logged(hint))
    machine.run(hint)
    machine.wait(HAS_KEY)
    machine.run("systemctl stop prkdb; rm -r /var/lib/prkdb/node")
    machine.run(restore, "operator")
    machine.run(f"systemctl start prkdb; {HAS_KEY}")


def boot_with_late_disk(machine: Machine) -> None:
    """Moves the data to a disk that is mounted some seconds after the boot."""
    machine.write("/etc/systemd/system/prkdb.service.d/disk.conf", SERVICE.blocks("ini")[0])
    machine.write("/etc/systemd/system/disk.service", "[Service]\nType=oneshot\nExecStart=sleep 4")
    mount = "[Unit]\nDefaultDependencies=no\nRequires=disk.service\nAfter=disk.service\n"
    machine.write("/etc/systemd/system/mnt-fast.mount", mount + "[Mount]\nWhat=/var/disk\nWhere=/mnt/fast\nOptions=bind")
    machine.run(f"""systemctl stop prkdb; mkdir -p /mnt/fast /var/disk; cp -a /var/lib/prkdb /var/disk
        rm -f /var/disk/prkdb/node/BIRTH
        sed -i s,/var/lib/prkdb,/mnt/fast/prkdb, {CONFIG}""")
    machine.control("reboot")
    machine.wait(HAS_KEY)
    machine.run("[ $(systemctl show --value --property NRestarts prkdb) = 0 ]")


def secure(machine: Machine) -> None:
    """Adds a cluster key, and the token of the nightly backup."""
    SERVICE.run(machine, "sudo prkdb auth init")
    machine.run(f"""printf '%s\\n' 'cluster_key = "{KEY}"' 'audit_log = "/var/log/audit.log"' >> {CONFIG}""")
    machine.fails(SERVICE.take(CHECK)[1], "belongs to user root, but the node runs as prkdb")
    machine.fails("systemctl reload prkdb")
    SERVICE.run(machine, "sudo chown", CHECK)
    machine.run("systemctl restart prkdb")
    machine.wait(logged("the audit log cannot be written", "--priority err"))

    machine.run(f"install -m 600 -o operator {KEY} admin.key; sed -i 's/^# PRKDB_TOKEN/PRKDB_TOKEN/' /etc/prkdb/backup.env")
    machine.prelude += "export PRKDB_CLUSTER_KEY=/share/source/admin.key\n"
    nightly = Page("backups", "Back up every night")
    nightly.run(machine, "token=")
    # The user exists now. The second attempt must not empty the file.
    machine.fails(nightly.take("token=")[1])
    nightly.run(machine, "prkdb backup rotate", "sudo systemctl enable", "sudo systemctl start")
    nightly.finish()
    machine.run("[ $(ls /var/lib/prkdb-backups/*.backup | wc -l) = 2 ]")


def install_without_package(machine: Machine, second: Machine) -> None:
    """Installs and upgrades a binary, and moves its node to a machine with the package."""
    SERVICE.run(machine, "install -m 755", "useradd", "install -d /etc", "install -d -m 700", "sed ")
    start(machine)
    SERVICE.run(machine, "prkdb backup create", "install -m 755", "systemctl restart", "prkdb health")
    machine.run("""rm before-upgrade.backup; ssh-keygen -q -N '' -f ~/.ssh/id_rsa; cp ~/.ssh/id_rsa.pub /share
        echo 'StrictHostKeyChecking accept-new' > ~/.ssh/config""")
    INSTALL.run(second, "sudo apt install")
    second.run("install -D -m 600 /share/id_rsa.pub ~/.ssh/authorized_keys; systemctl start ssh")
    SERVICE.run(machine, "systemctl stop", "rsync")
    second.run(f"systemctl start prkdb; {HAS_KEY}")
    machine.run("systemctl disable prkdb; rm -r /usr/local/bin/prkdb /etc/systemd/system/prkdb.service /etc/prkdb")
    INSTALL.run(machine, "sudo apt install")


def form_cluster(machines: list[Machine]) -> None:
    """Starts three empty nodes. The address of the first node appears only after more than five starts have failed."""
    first = machines[0]
    first.run(f"cp {KEY} /share; rm -r /etc/systemd/system/prkdb.service.d; systemctl daemon-reload")
    for machine in machines:
        own = machine.number
        peers = ",".join(f"{it.number}=10.0.0.{it.number}:9090" for it in machines if it is not machine)
        text = SERVICE.blocks("toml")[1].replace("node_id = 1", f"node_id = {own}").replace("10.0.0.1:", f"10.0.0.{own}:")
        machine.write(CONFIG, text.replace("2=10.0.0.2:9090,3=10.0.0.3:9090", peers))
        machine.run(f"systemctl stop prkdb; rm -r /var/lib/prkdb/node; install -m 600 -o prkdb /share/cluster.key {KEY}")
    first.run("ip address del 10.0.0.1/24 dev eth0; systemctl start --no-block prkdb")
    first.wait("(($(systemctl show --value --property NRestarts prkdb) > 5))")
    first.run("ip address add 10.0.0.1/24 dev eth0")
    first.wait("systemctl show --value --property StatusText prkdb | grep 'waiting for node'")
    for machine in machines[1:]:
        machine.run("systemctl enable --now --no-block prkdb")
    first.prelude += "export PRKDB_SERVER=10.0.0.1,10.0.0.2,10.0.0.3\n"
    for machine in machines:
        machine.prelude = first.prelude
        machine.wait("systemctl is-active prkdb")


def upgrade_cluster(machines: list[Machine]) -> str:
    """Upgrades the package on one machine after the other, under load."""
    load, page = Load(machines[0]), Page("upgrading", "Upgrade a cluster")
    load.start()
    page.run(machines[0], "prkdb backup create")
    for machine in machines:
        process = "systemctl show --value --property MainPID prkdb"
        said = machine.run(f"before=$({process}); apt install /share/next/*.deb; [ $({process}) = $before ]; grep peers {CONFIG}")
        expect("A running node keeps its old version" in said and "Start it with" not in said, said)
        page.run(machine, "sudo systemctl restart")
        machine.run(page.take("prkdb health")[1].replace("db1", f"10.0.0.{machine.number}"), "operator")
    page.finish()
    return load.finish()


def remove(machine: Machine) -> None:
    """Removes the package, installs it again, and purges it."""
    machine.run(f"systemctl enable --now prkdb-backup.timer; dpkg --remove prkdb; grep peers {CONFIG}")
    machine.fails("systemctl is-active prkdb")
    installed = machine.run("dpkg --install /share/next/*.deb")
    expect("The node is not running" in installed and "systemctl start prkdb-backup.timer" in installed, installed)
    machine.run(f"rm {KEY}; dpkg --purge prkdb; test ! -e /etc/prkdb -a -d /var/lib/prkdb/node")
    machine.run("[ -z $(find /etc/systemd /lib/systemd -name 'prkdb*') ]")


def upgrade_beside_client(place: Site) -> None:
    """Upgrades the package from 0.1.9 while a service of another account is connected."""
    script = """mkdir "$1/old"; git archive "$2" packaging CHANGELOG.md LICENSE-MIT | tar -x -C "$1/old"
        binary=$(tests/checks/released-binary.sh "$2") libraries=/lib/$(dpkg-architecture --query DEB_BUILD_MULTIARCH)
        LD_LIBRARY_PATH=$libraries "$1/old/packaging/build-deb.sh" "$binary" "$1/old" > /dev/null"""
    subprocess.run(["bash", "-eo", "pipefail", "-c", script, "-", place.share, OPEN_RELEASE], cwd=PROJECT, check=True)
    machine = place.boot()
    machine.run("apt install /share/old/*.deb; systemctl start prkdb; prkdb put greeting hello")
    machine.run("systemd-run --unit client --uid nobody prkdb watch --initial")
    machine.wait("journalctl --sync; journalctl --unit client | grep hello")
    said = machine.run("apt install /share/next/*.deb; zgrep usermod /usr/share/doc/prkdb/NEWS.Debian.gz")
    expect("usermod -aG prkdb NAME" in said and "connected now: nobody" in said, said)
    machine.run("usermod -aG prkdb nobody; systemctl restart prkdb; prkdb put greeting again")
    machine.wait("journalctl --sync; journalctl --unit client | grep again")
    machine.fails("runuser -u operator prkdb get greeting", "usermod -aG prkdb operator")


def main() -> None:
    """Runs all steps."""
    with site("machines", "journalctl --lines 25 --unit 'prkdb*'") as place:
        build_packages(place)
        first = place.boot()
        for step in install, reload, back_up_and_restore, boot_with_late_disk, secure:
            step(first)
            place.say(str(step.__doc__))
        second, third = place.boot(), place.boot()
        install_without_package(third, second)
        place.say(str(install_without_package.__doc__))
        form_cluster(place.machines)
        place.say(f"Upgrades three packages: {upgrade_cluster(place.machines)}.")
        remove(third)
        place.say(str(remove.__doc__))
        upgrade_beside_client(place)
        place.say(str(upgrade_beside_client.__doc__))
        SERVICE.finish()
        # The first two would compile, and image_check.py runs the others.
        INSTALL.finish("cargo install", "packaging/release.sh", "docker ", "sudo chown root:10001")


if __name__ == "__main__":
    main()
