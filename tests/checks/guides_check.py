"""Runs the `$` commands of the README and of the guides for one node, in the order of the book and in one directory.

Each must succeed. Where a page shows output without numbers, the command must print it. Only the ports are replaced.
usage: guides_check.py PRKDB-BINARY
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import TIME_LIMIT_SECONDS, first_line, free_addresses, kill

PROJECT = Path(__file__).resolve().parents[2]
# These guides need several machines, systemd or another server.
OTHER_GUIDES = {
    "three-nodes",
    "standby",
    "grow",
    "repair",
    "recover",
    "runbooks",
    "security",
    "service",
    "kubernetes",
    "sql",
    "move-from-kafka",
    "mirror",
}
SKIPPED = {
    r"^(cargo|pip|python|packaging/|sudo|docker|grpcurl)": "builds or installs programs, or needs root",
    r"prkdb (user|auth) ": "needs a secured node",
    r"prkdb transaction ": "needs a Kafka client with an open transaction",
    r"consumer wait .* stable": "needs a second terminal",
    r"wal repair": "needs a damaged log",
}
FOLLOWS = r"^prkdb consume (?!.*--exit-at-end)|^prkdb watch |--watch |^curl -N "
NEEDS_STOPPED_NODE = r"serve --check|^prkdb wal "
# A curl that fails if its request does.
PRELUDE = """set -eo pipefail
curl() { command curl --fail-with-body --silent --show-error "$@"; }
"""
# Every so many flights are enough for an unoptimised build.
FLIGHTS_STEP = 50


def pages() -> list[Path]:
    """Returns the pages in a reader's order."""
    guides = re.findall(r"\(guide/([\w-]+)\.md\)", (PROJECT / "docs/SUMMARY.md").read_text())
    return [PROJECT / "README.md", *(PROJECT / f"docs/guide/{name}.md" for name in guides if name not in OTHER_GUIDES)]


def commands(page: Path) -> Iterator[tuple[str, str]]:
    """Yields each command of a page, with the output that the page shows."""
    for block in re.findall(r"^```console\n(.*?)^```", page.read_text(), re.M | re.S):
        yield from re.findall(r"^\$ ((?:.*[\\|]\n)*.*)\n((?:(?!\$ ).*\n)*)", block, re.M)


class Reader(contextlib.ExitStack):
    """A reader's shell and node. The node is stopped where a guide starts another one, or reads its files."""

    def __init__(self, binary: Path) -> None:
        super().__init__()
        self.home = Path(self.enter_context(tempfile.TemporaryDirectory()))
        for folder in "target/debug", "examples/data":
            (self.home / folder).mkdir(parents=True)
        (self.home / "target/debug/prkdb").symlink_to(binary)
        (self.home / "photo.jpg").write_bytes(b"\xff\xd8\xff")
        self.addresses = free_addresses(3)
        grpc, http, _ = self.addresses
        self.env = {"PATH": os.environ["PATH"], "HOME": str(self.home), "PRKDB_YES": "true", "PRKDB_TIMEOUT": "60s"}
        self.env |= {"PRKDB_SERVER": grpc, "PRKDB_LISTEN": grpc, "PRKDB_HTTP": http, "PROJECT": str(PROJECT)}
        self.env |= {"PRKDB_DISK_LOW_PERCENT": "0"}
        self.prelude, self.serve = PRELUDE, ""
        self.node: subprocess.Popen[str] | None = None
        flights = "examples/data/flights.csv.zst"
        self.run(f"""zstd -dc "$PROJECT/{flights}" | sed -n '1p;2~{FLIGHTS_STEP}p' | zstd > {flights}""", "")

    def spawn(self, command: str) -> subprocess.Popen[str]:
        """Starts a command after the assignments so far."""
        with (self.home / "stderr").open("a") as log:
            process = subprocess.Popen(
                ["bash", "-c", self.prelude + command],
                cwd=self.home,
                env=self.env,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                errors="replace",
                process_group=0,
            )
        self.callback(kill, process)
        return process

    def check(self, holds: object, problem: str) -> None:
        """Fails with the last messages."""
        if not holds:
            raise SystemExit(f"{(self.home / 'stderr').read_text(errors='replace')[-1500:]}FAILED: {problem}")

    def stop_node(self) -> None:
        """Stops the node if it runs."""
        if self.node:
            self.node.terminate()
            self.check(self.node.wait(TIME_LIMIT_SECONDS) == 0, "the node did not stop cleanly")
            self.node = None

    def start_node(self) -> None:
        """Starts the last node that a page has named, unless it runs."""
        if self.serve and not self.node:
            self.node = self.spawn(f"exec {self.serve}")
            self.check(first_line(self.node).startswith("prkdb ready"), "the node did not start")

    def run(self, command: str, shown: str) -> None:
        """Runs one command of a page."""
        command = re.sub(r"127\.0\.0\.1:909([012])", lambda port: self.addresses[int(port[1])], command)
        if re.match(r"(export )?\w+=\S+\s*(#.*)?$", command):
            self.prelude += command + "\n"
            return
        if re.search(NEEDS_STOPPED_NODE, command):
            self.stop_node()
        elif command.startswith("prkdb serve"):
            self.stop_node()
            self.serve = re.sub(r"[&#].*", "", command)
            self.start_node()
            return
        else:
            self.start_node()
        process = self.spawn(command)
        if re.search(FOLLOWS, command):
            self.check(first_line(process) and first_line(process), "it printed less than two lines")
            os.killpg(process.pid, signal.SIGINT)
            process.communicate(timeout=TIME_LIMIT_SECONDS)
            self.check(process.returncode in (0, 130, -signal.SIGINT), f"exit code {process.returncode}")
            return
        printed = process.communicate(timeout=TIME_LIMIT_SECONDS)[0]
        self.check(process.returncode == 0, f"exit code {process.returncode}\n{printed[-500:]}")
        if shown and not re.search(r"\d", shown):
            self.check(printed.split() == shown.split(), f"it printed {printed!r}, and the page shows {shown!r}")


def main() -> None:
    """Follows all pages, up to the first command that fails."""
    if len(sys.argv) != 2:
        raise SystemExit(__doc__)
    count = 0
    with Reader(Path(sys.argv[1]).resolve()) as reader:
        for page in pages():
            for command, shown in commands(page):
                reason = next((why for pattern, why in SKIPPED.items() if re.search(pattern, command)), None)
                print(f"{page.name}: {command}" + (f"     (left out: {reason})" if reason else ""), flush=True)
                if not reason:
                    reader.run(command, shown)
                    count += 1
        reader.check(count, "the pages have no commands")
    print(f"{count} commands of {len(pages())} pages work")


if __name__ == "__main__":
    main()
