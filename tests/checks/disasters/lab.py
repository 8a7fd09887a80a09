"""Five machines with the package, which run one situation after the other."""

import json
import shutil
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from lib import minio
from lib.machines import Load, Page, Site
from lib.nodes import expect, wait_until

from .hosts import CONFIG, DATA, KEY, STATE, Host, Setting, hint
from .ledger import Ledger

VAULT = "file:///share/vault"
BUCKET = "s3://vault/shop"
MACHINES = 5
# All nodes and commands get these variables, so that none of them looks for another store or for a machine's role.
STORE = minio.variables("http://10.0.0.5:9000")

INSTALL = f"""
    dpkg --force-unsafe-io --install /share/*.deb > /dev/null
    cp {CONFIG} /etc/prkdb/backup.env /var/backups
    install -m 600 /dev/stdin /etc/prkdb/server.env <<< '{"\n".join(f"{name}={value}" for name, value in STORE.items())}'
    mkdir -p /etc/systemd/system/prkdb.service.d
    printf '[Service]\\nReadWritePaths=/share\\nRestartSec=1\\n' > /etc/systemd/system/prkdb.service.d/share.conf
    systemctl daemon-reload
    install -D -m 600 /share/id ~/.ssh/id_ed25519; install -m 600 /share/id.pub ~/.ssh/authorized_keys
    printf 'StrictHostKeyChecking accept-new\\nLogLevel error\\n' > ~/.ssh/config
    systemctl enable --quiet --now ssh
    install -m 600 -o operator /share/cluster.key /home/operator/admin.key
"""
RESET = f"""
    systemctl kill --signal KILL prkdb load minio 2> /dev/null || true
    systemctl stop prkdb load minio 2> /dev/null || true
    systemctl reset-failed; systemctl disable --quiet --no-reload prkdb
    umount --quiet {DATA} || true; umount --quiet {STATE} || true
    rm -rf {STATE} {STATE}-backups /var/load /var/minio /var/tmp/*; install -d -m 700 -o prkdb -g prkdb {STATE}
    cp /var/backups/{{server.toml,backup.env}} /etc/prkdb; install -m 600 -o prkdb /share/cluster.key {KEY}
    ip link set eth0 up; ip -4 address flush eth0 to 10.0.0.16/28
"""


class Lab:
    """The machines db1 to db5. The operator and the application work on db5, which is called `desk`."""

    def __init__(self, site: Site, package: Path) -> None:
        self.site = site
        self.transcript: list[str] = []
        shutil.copy(package, site.share)
        shutil.copy(minio.program(), site.share)
        self.hosts = [Host(site.boot(), self.transcript) for _ in range(MACHINES)]
        self.desk = self.hosts[-1]
        self.desk.run("""ssh-keygen -q -t ed25519 -N '' -f /share/id; /share/prkdb auth init /share/cluster.key""")
        self.each(lambda host: host.run(INSTALL))
        self.ledger = Ledger(self.desk)

    def each(self, step: Callable[[Host], object], hosts: list[Host] | None = None) -> None:
        """Takes a step on several machines at once, by default on all."""
        with ThreadPoolExecutor(MACHINES) as pool:
            list(pool.map(step, hosts or self.hosts))

    def reset(self) -> None:
        """Returns all machines to the state after the installation."""

        def clear(host: Host) -> None:
            if not host.is_on:
                host.power_on()
            host.run(RESET)
            host.settings = {}

        self.each(clear)
        self.desk.run("rm -rf /share/{vault,files,shop.token}; install -d -o prkdb /share/vault; install -d -m 777 /share/files")
        self.use(*self.hosts[:3])
        self.ledger = Ledger(self.desk)
        self.transcript.clear()

    def use(self, *hosts: Host, has_key: bool = True) -> None:
        """Gives the addresses of these nodes to the operator and to the application."""
        variables = STORE | {"PRKDB_SERVER": ",".join(str(it.settings.get("listen", it.address)) for it in hosts)}
        variables |= {"PRKDB_TIMEOUT": "100s"} | ({"PRKDB_CLUSTER_KEY": "/home/operator/admin.key"} if has_key else {})
        for host in self.hosts:
            host.prelude = f"cd /share/files 2> /dev/null || true\nexport {' '.join(f'{k}={v}' for k, v in variables.items())}\n"

    def cluster(self, size: int = 3, **settings: Setting) -> list[Host]:
        """Starts a secured cluster as service.md describes, and writes the first records. Returns its machines."""
        hosts = self.hosts[:size]
        for host in hosts:
            peers = ",".join(f"{it.number}={it.address}" for it in hosts if it is not host)
            host.start(node_id=host.number, peers=peers or None, **settings)
        if size == 1:
            hosts[0].run(f"prkdb init --config {CONFIG}")
        self.settle(*hosts)
        self.ledger.create()
        return hosts

    def standby(self, host: Host, **settings: Setting) -> Host:
        """Adds a standby, whose ID is 97 plus the number of its machine."""
        host.start(node_id=97 + host.number, standby=True, **settings)
        host.run("systemctl start prkdb")
        self.desk.run(f"prkdb replication add {host.address} --wait")
        return host

    def start_bucket(self) -> None:
        """Starts MinIO on the last machine."""
        variables = f"-E MINIO_ROOT_USER={minio.KEY_ID} -E MINIO_ROOT_PASSWORD={minio.SECRET} -E MINIO_UPDATE=off"
        self.desk.run(f"""mkdir -p /var/minio/vault
            systemd-run --unit minio {variables} -E HOME=/var/minio -E MINIO_BROWSER=off -E AWS_EC2_METADATA_DISABLED=true \\
              /share/minio server --quiet --address 10.0.0.5:9000 /var/minio""")
        self.desk.wait("curl --silent --fail http://10.0.0.5:9000/minio/health/cluster")

    def load(self) -> Load:
        """Starts clients that write until their `finish`, and must not see a failure."""
        load = Load(self.desk)
        load.start()
        return load

    def reports(self, *codes: str) -> str:
        """Waits until `status` has one of these reasons, and returns what it prints."""

        def has_reason() -> bool:
            document = json.loads(self.desk.attempt("prkdb status -o json --timeout 10s").stdout or "{}")
            return any(reason["code"] in codes for reason in document.get("reasons", []))

        wait_until(f"the status has one of {codes}", has_reason)
        return self.desk.attempt("prkdb status --timeout 10s 2>&1").stdout

    def outage(self) -> None:
        """Waits until `status` reports a shard without a quorum. A node that is still starting does so in an error."""
        self.desk.wait("(prkdb status --timeout 10s 2>&1 || true) | grep -e 'has no leader' -e no_quorum")

    def settle(self, *hosts: Host) -> None:
        """Directs the clients to these nodes, and waits until they are ready and `status` has no reason."""
        self.use(*hosts)
        for host in hosts:
            host.ready()
        self.desk.wait("prkdb status")

    def ends_with(self, *hosts: Host) -> None:
        """Fails unless these nodes are the healthy members of one cluster, and each has all acknowledged writes."""
        self.settle(*hosts)
        members = self.desk.run("prkdb member list -o csv --no-headers --columns address").split()
        expect(sorted(members) == sorted(str(it.settings["listen"]) for it in hosts), f"the members are {members}")
        self.ledger.check()
        for host in hosts:
            self.ledger.compare(f"-s {host.settings['listen']} --consistency follower")

    def replicated(self, host: Host) -> None:
        """Waits until a node has applied all acknowledged writes, including the group's commits."""
        self.ledger.write()
        self.ledger.compare(f"-s {host.address} --consistency follower")

    def recover(self, options: str) -> str:
        """Reads the plan of a recovery, and confirms it as its hint says. Returns the plan."""
        plan = self.desk.run(f"prkdb recover {options} --dry-run 2>&1", "operator")
        self.desk.run(f"prkdb recover {options} {hint(plan, '--confirm [0-9a-f]+')}", "operator")
        return plan

    def back_up(self) -> None:
        """Takes the backup `nightly.backup`, and then writes records that a restore must not have."""
        self.desk.run("prkdb backup create nightly.backup --compress zstd", "operator")
        state = self.ledger.mark()
        self.ledger.check()
        self.ledger.state = state


def restore(source: str = "") -> str:
    """Returns the runbook's command that restores an archive at this URL, or else `nightly.backup`."""
    command = Page("runbooks", "The site is lost").take("sudo systemd-run" if source else "sudo -u")[1]
    return command.replace("s3://BUCKET/PREFIX", source).partition("  #")[0].strip()


SITUATIONS: dict[str, Callable[[Lab], None]] = {}


def situation(steps: Callable[[Lab], None]) -> Callable[[Lab], None]:
    """Registers a situation as MODULE.FUNCTION."""
    SITUATIONS[f"{steps.__module__.rpartition('.')[2]}.{steps.__name__}"] = steps
    return steps
