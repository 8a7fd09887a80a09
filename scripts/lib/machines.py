"""Starts the test machines of tests/servers, and runs the commands of a guide on them. Needs root."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from .nodes import expect

PROJECT = Path(__file__).resolve().parents[2]
# `docker run` and `systemctl start` can wait indefinitely.
COMMAND_SECONDS = 600
Done = subprocess.CompletedProcess[str]


class Machine:
    """Machine N, which is named dbN and has the address 10.0.0.N."""

    def __init__(self, number: int, env: dict[str, str]) -> None:
        self.number, self.env = number, env
        # Runs before each script.
        self.prelude = "cd /share/source\n"

    def control(self, verb: str, *words: str) -> Done:
        """Runs a command of machine.sh."""
        command = [str(PROJECT / "tests/servers/machine.sh"), verb, str(self.number), *words]
        done = subprocess.run(command, env=self.env, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace")
        expect(verb == "run" or done.returncode == 0, f"machine.sh {verb} {self.number}: {done.stderr}")
        return done

    def attempt(self, script: str, user: str = "root") -> Done:
        """Runs a script up to its first failed command. The user `operator` may use sudo."""
        shell = ["bash", "-eo", "pipefail", "-c", self.prelude + script]
        return self.control("run", "timeout", str(COMMAND_SECONDS), "runuser", "-u", user, "--", *shell)

    def run(self, script: str, user: str = "root") -> str:
        """Runs a script that must succeed, and returns its output."""
        done = self.attempt(script, user)
        expect(
            done.returncode == 0, f"db{self.number}: {script}\nexit code {done.returncode}\n{done.stdout[-2000:]}{done.stderr}"
        )
        return done.stdout.strip()

    def fails(self, script: str, words: str = "") -> None:
        """Runs a script that must fail, with these words in its output."""
        done = self.attempt(script)
        said = done.stdout + done.stderr
        expect(done.returncode not in (0, 124) and words in said, f"{script} must fail with '{words}': {done.returncode}\n{said}")

    def wait(self, script: str) -> None:
        """Repeats a script until it succeeds."""
        end = time.monotonic() + COMMAND_SECONDS / 2
        while (done := self.attempt(script)).returncode:
            expect(time.monotonic() < end, f"db{self.number}: waited in vain for: {script}\n{done.stdout[-2000:]}{done.stderr}")
            time.sleep(1)

    def write(self, path: str, text: str) -> None:
        """Writes a text file."""
        self.run(f"mkdir -p $(dirname {path}); cat > {path} <<'END-OF-FILE'\n{text.rstrip()}\nEND-OF-FILE")


class Site:
    """Machines on one network. They see the binary as /share/prkdb, and a part of the checkout as /share/source."""

    def __init__(self, home: Path, part: str) -> None:
        script = 'source "$1"; need "$2" >&2; echo "$cache/tools/machines"'
        cache = subprocess.check_output(["bash", "-ec", script, "-", PROJECT / "tests/checks/install.sh", part], text=True)
        self.env = {"PATH": os.environ["PATH"], "SERVERS": str(home), "SERVERS_CACHE": cache.strip()}
        self.share, self.began = home / "share", time.monotonic()
        self.machines: list[Machine] = []

    def copy_project(self, binary: str) -> None:
        """Fills /share."""
        source = self.share / "source"
        for folder in "docker", "packaging", "tests/servers":
            shutil.copytree(PROJECT / folder, source / folder)
        shutil.copy(PROJECT / ".dockerignore", source)
        subprocess.run(["strip", "--strip-debug", "-o", self.share / "prkdb", binary], check=True)
        (source / "target/dist").mkdir(parents=True)
        (source / "target/dist/prkdb").hardlink_to(self.share / "prkdb")
        source.chmod(0o777)

    def boot(self) -> Machine:
        """Starts the next machine."""
        self.machines.append(Machine(len(self.machines) + 1, self.env))
        self.machines[-1].control("up")
        return self.machines[-1]

    def say(self, text: str) -> None:
        """Prints what has been shown."""
        print(f"{time.monotonic() - self.began:4.0f} s  {text}", flush=True)


@contextlib.contextmanager
def site(part: str, diagnosis: str) -> Iterator[Site]:
    """Provides machines for the binary of the command line, and removes them afterwards.

    `part` is the part of install.sh that they need. After a failure, each machine runs the script `diagnosis`.
    """
    expect(len(sys.argv) == 2, f"usage: {sys.argv[0]} PRKDB-BINARY")
    os.umask(0o022)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("FAILED: stopped by SIGTERM"))
    with tempfile.TemporaryDirectory() as home:
        started = Site(Path(home), part)
        try:
            started.copy_project(sys.argv[1])
            yield started
        except SystemExit:
            for machine in started.machines:
                print(f"--- db{machine.number}", machine.control("run", "timeout", "8", "sh", "-c", diagnosis).stdout, sep="\n")
            raise
        finally:
            subprocess.run([PROJECT / "tests/servers/machine.sh", "down"], env=started.env, check=True)


class Page:
    """The commands and files that a guide prints. It remembers which commands were used."""

    def __init__(self, name: str, section: str = "") -> None:
        self.name, self.text = name, (PROJECT / f"docs/guide/{name}.md").read_text()
        if section:
            self.text = self.text.split(f"\n## {section}\n")[1].split("\n## ")[0]
        self.unused: list[tuple[str, str]] = []
        for block in self.blocks("console"):
            self.unused += re.findall(r"^([$#]) ((?:.*\\\n)*.*)", block, re.M)
        self.unused += [("$", line.strip()) for block in self.blocks("sh") for line in block.strip().splitlines()]
        self.commands = list(self.unused)

    def blocks(self, language: str) -> list[str]:
        """Returns the code blocks of a language."""
        return re.findall(rf"^ *```{language}\n(.*?)^ *```", self.text, re.M | re.S)

    def take(self, start: str) -> tuple[str, str]:
        """Returns the prompt and the text of the first command that begins like this, and prefers an unused command."""
        found = [it for it in self.unused + self.commands if it[1].startswith(start)]
        expect(found, f"{self.name}.md has no command that begins with: {start}")
        if found[0] in self.unused:
            self.unused.remove(found[0])
        return found[0]

    def run(self, machine: Machine, *starts: str, user: str = "operator") -> str:
        """Runs commands, and returns the output of the last one. A command with the prompt # runs as root."""
        output = ""
        for start in starts:
            prompt, command = self.take(start)
            output = machine.run(command, "root" if prompt == "#" else user)
        return output

    def finish(self, *left_out: str) -> None:
        """Fails if a command was not run, unless it begins with one of these texts."""
        missed = [command for _, command in self.unused if not command.startswith(left_out)]
        expect(not missed, f"these commands of {self.name}.md were not run: {missed}")


class Load:
    """One producer that stays connected, and one put after another, each by a new client. No command is repeated."""

    SCRIPT = """
        cd /var/load
        numbers() { for ((n = 0; ; n++)); do [ ! -e stop ] || break; echo $n; echo $n >> $1; sleep 0.3; done; }
        numbers records | prkdb produce numbers --format lines -q 2>> failures || echo "produce: $?" >> failures &
        for ((n = 0; ; n++)); do
          [ ! -e stop ] || break
          prkdb put load-$n value -q > /dev/null 2>> failures || echo "put $n: $?" >> failures
          echo load-$n >> keys
          sleep 0.3
        done
        wait
    """

    def __init__(self, machine: Machine) -> None:
        self.machine = machine

    def start(self) -> None:
        """Starts the clients, with the variables of the machine's prelude."""
        self.machine.run("prkdb collection create numbers --partitions 6 --no-index")
        self.machine.write("/var/load/run", self.machine.prelude + self.SCRIPT)
        self.machine.run("systemd-run --unit load bash /var/load/run")
        self.machine.wait("test -s /var/load/keys -a -s /var/load/records")

    def finish(self) -> str:
        """Stops the clients, and fails if a write has failed. Returns a summary."""
        self.machine.run("touch /var/load/stop")
        self.machine.wait("! systemctl is-active load")
        failures = self.machine.run("cat /var/load/failures")
        expect(not failures, f"writes have failed:\n{failures}")
        self.verify()
        puts, records = self.machine.run("wc -l < /var/load/keys; wc -l < /var/load/records").split()
        return f"0 of {puts} puts and {records} records failed, and all are there"

    def verify(self) -> None:
        """Fails unless the cluster has every write once."""
        self.machine.run("prkdb scan load- --columns key | sort | diff - <(sort /var/load/keys)")
        self.machine.run(r"prkdb consume numbers --exit-at-end -f '%v\n' | sort -n | diff - /var/load/records")
