"""A test machine with the Debian package, and the steps that an operator takes on it."""

import json
import re

from lib.machines import Done, Machine
from lib.nodes import expect, wait_until

CONFIG = "/etc/prkdb/server.toml"
KEY = "/etc/prkdb/cluster.key"
STATE = "/var/lib/prkdb"
DATA = f"{STATE}/node"
Setting = str | int | bool | None


def hint(text: str, pattern: str) -> str:
    """Returns the last command in a message that matches a pattern."""
    found: list[str] = re.findall(pattern, text)
    expect(found, f"there is no hint like '{pattern}' in: {text}")
    return found[-1]


class Host(Machine):
    """A machine whose node runs under systemd. It adds each command and its output to a transcript."""

    def __init__(self, machine: Machine, transcript: list[str]) -> None:
        super().__init__(machine.number, machine.env)
        self.transcript, self.address = transcript, f"10.0.0.{self.number}:9090"
        self.settings: dict[str, Setting] = {}
        self.is_on = True

    def attempt(self, script: str, user: str = "root") -> Done:
        """Runs a script up to its first failed command."""
        done = super().attempt(script, user)
        entry = f"db{self.number}$ {script}\n{done.stdout[-3000:]}{done.stderr[-3000:]}[{done.returncode}]"
        if self.transcript[-1:] != [entry]:
            self.transcript.append(entry)
        return done

    def wait(self, script: str) -> None:
        """Repeats a script until it succeeds."""
        wait_until(f"this succeeds on db{self.number}: {script}", lambda: self.attempt(script).returncode == 0)

    def exits(self, code: int, script: str, words: str = "") -> str:
        """Runs a script that must exit with this code and print these words, and returns all its output."""
        done = self.attempt(script)
        said = done.stdout + done.stderr
        expect(
            done.returncode == code and words in said, f"{script} must exit with {code} and '{words}': {done.returncode}\n{said}"
        )
        return said

    def configure(self, **changes: Setting) -> None:
        """Changes the server file. `None` removes a setting."""
        usual = {"listen": self.address, "data_dir": DATA, "cluster_key": KEY, "election_timeout": "1s..2s"}
        self.settings = {name: value for name, value in ((self.settings or usual) | changes).items() if value is not None}
        self.write(CONFIG, "\n".join(f"{name} = {json.dumps(value)}" for name, value in self.settings.items()))

    def start(self, **changes: Setting) -> None:
        """Enables and starts the service with these further settings, and does not wait for the node."""
        self.configure(**changes)
        self.run("systemctl enable --quiet --no-reload prkdb; systemctl restart --no-block prkdb")
        self.wait('[ -z "$(systemctl list-jobs --no-legend prkdb.service | grep restart)" ]')

    def unit(self, name: str) -> str:
        """Returns a property of the service."""
        return self.control("run", "systemctl", "show", "--value", "--property", name, "prkdb").stdout.strip()

    def log(self) -> str:
        """Returns the log of the service's last start."""
        return self.run("journalctl --sync; journalctl -o cat _SYSTEMD_INVOCATION_ID=$(systemctl show -P InvocationID prkdb)")

    def ready(self) -> None:
        """Waits until the node has caught up."""
        wait_until(f"the service of db{self.number} has started", lambda: self.unit("ActiveState") in ("active", "failed"))
        expect(self.unit("ActiveState") == "active", f"the service of db{self.number} has failed")
        self.run(f"prkdb -s {self.settings['listen']} health --ready --wait 2m")

    def waits(self, words: str) -> str:
        """Waits until `systemctl status` shows these words, and returns the whole reason."""
        wait_until(f"the node of db{self.number} reports: {words}", lambda: words in self.unit("StatusText"))
        return self.run("systemctl show -P StatusText prkdb")

    def refuses(self, code: int, words: str = "") -> str:
        """Waits until the node has exited with this code and systemd has given up. Returns the node's log."""
        wait_until(f"the service of db{self.number} has failed", lambda: self.unit("ActiveState") == "failed")
        said = self.log()
        expect(self.unit("ExecMainStatus") == str(code) and words in said, f"expected exit code {code} and '{words}': {said}")
        return said

    def stop(self) -> None:
        """Stops the node cleanly."""
        self.run("systemctl stop prkdb")

    def crash(self) -> None:
        """Kills the node, and keeps systemd from restarting it."""
        self.run("systemctl kill --signal KILL prkdb 2> /dev/null || true; systemctl stop prkdb")

    def lose_disk(self) -> None:
        """Kills the node, and removes its data."""
        self.crash()
        self.run(f"rm -rf {DATA}")

    def power_off(self) -> None:
        """Kills the whole machine."""
        self.control("kill")
        self.is_on = False

    def power_on(self) -> None:
        """Boots the machine, which starts an enabled service."""
        self.control("up")
        # The interface is new, and the other machines still have the hardware address of the old one.
        self.run(f"echo 1 > /proc/sys/net/ipv4/conf/eth0/arp_notify; ip link set eth0 address 02:00:00:00:00:0{self.number}")
        self.is_on = True

    def link(self, state: str) -> None:
        """Sets the network interface `up` or `down`."""
        self.run(f"ip link set eth0 {state}")
