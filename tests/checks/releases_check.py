#!/usr/bin/env python3
"""Opens the directory, backup, archive and cluster of each released commit, and compares them with what that release read.

usage: releases_check.py PRKDB-BINARY
       releases_check.py RELEASED-BINARY --record COMMIT

The samples are in tests/golden/releases. Each new commit in the table of CHANGELOG.md needs samples: use the second form.
"""

import argparse
import contextlib
import json
import re
import shlex
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import TIME_LIMIT_SECONDS, Node, expect, free_addresses, wait_until

ROOT = Path(__file__).resolve().parents[2]
SAMPLES = ROOT / "tests/golden/releases"
SMALL = ("--segment-bytes=1MiB", "--checkpoint-bytes=1MiB")
ARCHIVE_FEATURE_LEVEL = 7
MIRROR_FEATURE_LEVEL = 10
# The cluster stores its URL, which must be absolute. This URL keeps the temporary directory out of the sample.
ARCHIVE_URL = "file:///proc/self/cwd/archive"
CODECS = ("none", "gzip", "lz4", "snappy", "zstd")
READS = (
    "collection list --columns name,partitions --no-headers -o csv",
    "scan -c state",
    "scan -c users",
    *(rf"consume events --partition {number} --exit-at-end -f '%p %o %T %k %v\n'" for number in range(3)),
)
CLUSTER_READS = (
    "member list --columns node --no-headers -o csv",
    "replication list --columns id --no-headers -o csv",
    "mirror list --columns collection,source --no-headers -o csv",
    r"consume orders --partition 0 --exit-at-end -f '%o %T %k %v\n'",
)
STANDBY_READ = "scan -c users --consistency stale"
GROUP_READ = r"consume bills --group billing --exit-at-end -f '%o\n'"


def prkdb(node: Node, line: str, stdin: str = "") -> str:
    """Runs a command that must succeed, and returns its output."""
    env = {"HOME": str(node.home), "PRKDB_SERVER": node.server, "PRKDB_TIMEOUT": f"{TIME_LIMIT_SECONDS}s"}
    # A member of a group needs no option to write to a file, in any release.
    with tempfile.TemporaryFile("w+") as output:
        words = [node.binary, *shlex.split(line)]
        done = subprocess.run(words, cwd=node.home, env=env, input=stdin, stdout=output, stderr=subprocess.PIPE, text=True)
        if done.returncode:
            raise SystemExit(f"FAILED: prkdb {line}: exit code {done.returncode}\n{done.stderr}")
        output.seek(0)
        return output.read()


def write_events(node: Node, name: str) -> None:
    """Appends a batch of each codec to each partition."""
    for codec in CODECS:
        lines = "".join(f"{name}-{number},{codec} {'e' * 40}\n" for number in range(12))
        prkdb(node, f"produce events --format delimited --separator=, --compression {codec}", lines)


def write(node: Node) -> None:
    """Leaves a log that is cleaned, with a checkpoint and entries after it."""
    prkdb(node, "collection create state --cleanup compact --partitions 2")
    prkdb(node, "collection create users --partitions 3")
    prkdb(node, "collection create events --no-index --partitions 3")
    prkdb(node, "collection create bills --no-index --partitions 1")
    prkdb(node, "produce bills", "bill\n" * 9)
    prkdb(node, "collection create dropped")
    prkdb(node, "put -c dropped key value")
    prkdb(node, "collection drop dropped --confirm dropped")
    prkdb(node, "batch-put -c users --separator=,", "".join(f"user-{number},{number}\n" for number in range(50)))
    write_events(node, "early")
    for turn in range(4):
        prkdb(node, "batch-put -c state --separator=,", "".join(f"k{n % 10},{turn} {'v' * 8000}\n" for n in range(100)))
    prkdb(node, "snapshot create")
    until = time.monotonic() + TIME_LIMIT_SECONDS
    while not any(node.dir.glob("*/*.history")):
        if time.monotonic() > until:
            raise node.failure("has not cleaned its log")
        time.sleep(0.1)
    prkdb(node, "snapshot create")
    write_events(node, "late")
    for line in ("delete -c users user-7", "put -c users user-8 changed", "delete -c state k3", "put -c state k4 short"):
        prkdb(node, line)


def read_answers(node: Node) -> dict[str, str]:
    """Returns the output of each read. If the release has consumer groups, a group first commits five more records."""
    answers = {line: prkdb(node, line) for line in READS}
    if "--group" in prkdb(node, "consume --help"):
        last = int(prkdb(node, f"{GROUP_READ} -n 5").split()[-1])
        answers[GROUP_READ] = prkdb(node, rf"consume bills --from {last + 1} --exit-at-end -f '%o\n'")
    return answers


def save_sample(name: str, home: str, *files: str) -> None:
    """Compresses files of `home` into a sample."""
    SAMPLES.mkdir(exist_ok=True)
    with tarfile.open(SAMPLES / f"{name}.tar.xz", "w:xz") as sample:
        for file in files:
            sample.add(Path(home, file), file)


def extract_sample(name: str, home: str) -> None:
    """Extracts a sample into `home`."""
    path = SAMPLES / f"{name}.tar.xz"
    if not path.exists():
        raise SystemExit(f"FAILED: the sample {path.name} is missing; run: releases_check.py RELEASED-BINARY --record COMMIT")
    subprocess.run(["tar", "--extract", "--no-same-owner", "--exclude=BIRTH", "-f", path, "-C", home], check=True)


def record(binary: str, commit: str) -> None:
    """Stores the directory of a killed node, its backup, and what it has answered."""
    with tempfile.TemporaryDirectory() as home:
        with Node(binary, home, *SMALL) as node:
            write(node)
            answers = read_answers(node)
            has_archive = "--archive" in prkdb(node, "serve --help")
            has_mirrors = "mirror" in prkdb(node, "help")
            prkdb(node, "backup create backup")
        # The reserve for a full disk is large, and has no content.
        (node.dir / "BALLAST").unlink(missing_ok=True)
        Path(home, "answers.json").write_text(json.dumps(answers, indent=1))
        save_sample(commit, home, "answers.json", "backup", "data")
    if has_archive:
        record_archive(binary, commit)
    if has_mirrors:
        record_cluster(binary, commit)


def record_archive(binary: str, commit: str) -> None:
    """Stores two states of an archive: one restores the data from the log, the other from a base backup and later entries."""
    with tempfile.TemporaryDirectory() as home:
        answers = {}

        def copy_archive(node: Node, name: str) -> None:
            answers[name] = read_answers(node)
            prkdb(node, "archive sync")
            node.stop()
            shutil.copytree(Path(home, "archive"), Path(home, name))

        node = Node(binary, home, *SMALL, "--archive", ARCHIVE_URL)
        with node:
            prkdb(node, "archive sync")
            write(node)
            copy_archive(node, "from-log")
        with node:
            prkdb(node, "archive sync --base")
            write_events(node, "after-base")
            prkdb(node, "delete -c users user-9")
            prkdb(node, "produce bills", "bill\n" * 4)
            copy_archive(node, "from-base")
        Path(home, "answers.json").write_text(json.dumps(answers, indent=1))
        save_sample(f"{commit}-archive", home, "answers.json", *answers)


@contextlib.contextmanager
def cluster(binary: str, home: str) -> Iterator[list[Node]]:
    """Runs three voters and a standby at new addresses, and kills them at the end."""
    addresses = free_addresses(4)
    peers = ",".join(f"{number}={address}" for number, address in enumerate(addresses[:3], 1))
    # A standby that has data finds its cluster at other addresses only with --join.
    standby = ("--join", addresses[0]) if Path(home, "node4").exists() else ("--standby",)
    with contextlib.ExitStack() as stack:
        nodes = []
        for number, address in enumerate(addresses, 1):
            role = ("--peers", peers) if number <= 3 else standby
            nodes.append(Node(binary, home, *SMALL, f"--node-id={number}", *role, name=f"node{number}", listen=address))
            stack.callback(nodes[-1].start().kill)
        yield [node.ready() for node in nodes]


def record_cluster(binary: str, commit: str) -> None:
    """Stores the directories of a killed cluster that has a standby, and a mirror of another node's collection."""
    with tempfile.TemporaryDirectory() as home:
        with cluster(binary, home) as nodes, Node(binary, home, name="source") as source:
            prkdb(nodes[0], f"replication add {nodes[3].server} --wait")
            write(nodes[0])
            prkdb(source, "collection create orders --partitions 1")
            prkdb(source, "batch-put -c orders --separator=,", "".join(f"order-{number},{number}\n" for number in range(20)))
            prkdb(source, "delete -c orders order-7")
            prkdb(nodes[0], f"mirror run orders --source-server {source.server} --exit-at-end")
            answers = read_answers(nodes[0]) | {line: prkdb(nodes[0], line) for line in CLUSTER_READS}
            prkdb(nodes[0], "replication wait")
        for node in nodes:
            (node.dir / "BALLAST").unlink(missing_ok=True)
        Path(home, "answers.json").write_text(json.dumps(answers, indent=1))
        save_sample(f"{commit}-cluster", home, "answers.json", *(node.dir.name for node in nodes))


def compare(node: Node, answers: dict[str, str]) -> None:
    """Demands the answers of the release. The node must also take writes, and keep both over a checkpoint and a restart."""
    for is_first in (True, False):
        with node:
            for line, expected in answers.items():
                # The group has read to the end after the first time.
                found = prkdb(node, line)
                if found != (expected if is_first or line != GROUP_READ else ""):
                    raise SystemExit(f"FAILED: {node.dir.name}: prkdb {line} prints\n{found[:2000]}\nand not\n{expected[:2000]}")
            if is_first:
                prkdb(node, "put upgraded yes")
                prkdb(node, "snapshot create")
            elif prkdb(node, "get upgraded").strip() != "yes":
                raise node.failure("has lost a write")
            node.stop()
    prkdb(node, f"wal verify --data-dir {node.dir}")


def check(binary: str, commit: str) -> None:
    """Opens the directory and the backup of one release."""
    with tempfile.TemporaryDirectory() as home:
        extract_sample(commit, home)
        answers = json.loads(Path(home, "answers.json").read_text())
        node = Node(binary, home, *SMALL)
        compare(node, answers)
        prkdb(node, "backup verify backup")
        prkdb(node, "backup restore backup --data-dir restored")
        compare(Node(binary, home, *SMALL, name="restored"), answers)
    lines = sum(answer.count("\n") for answer in answers.values())
    print(f"{commit}: its directory and its backup have all {lines} lines of {len(answers)} answers")


def check_archive(binary: str, commit: str) -> None:
    """Verifies and restores each state of the archive of one release."""
    with tempfile.TemporaryDirectory() as home:
        extract_sample(f"{commit}-archive", home)
        for name, answers in json.loads(Path(home, "answers.json").read_text()).items():
            node = Node(binary, home, *SMALL, name=f"restored-{name}", listen=free_addresses(1)[0])
            url = Path(home, name).as_uri()
            prkdb(node, f"archive verify {url}")
            prkdb(node, f"archive restore {url} --data-dir {node.dir.name}")
            compare(node, answers)
            lines = sum(answer.count("\n") for answer in answers.values())
            print(f"{commit}: its archive '{name}' has all {lines} lines of {len(answers)} answers")


def check_cluster(binary: str, commit: str) -> None:
    """Starts the cluster of one release. Its standby must follow it, and its mirror must be writable after a promotion."""
    with tempfile.TemporaryDirectory() as home:
        extract_sample(f"{commit}-cluster", home)
        answers = json.loads(Path(home, "answers.json").read_text())
        with cluster(binary, home) as (first, _, _, standby):
            for line, expected in answers.items():
                found = prkdb(first, line)
                expect(found == expected, f"{commit}: prkdb {line} prints\n{found[:2000]}\nand not\n{expected[:2000]}")
            prkdb(first, "put -c users upgraded yes")
            expected = prkdb(first, "scan -c users")
            wait_until("the standby has all keys", lambda: prkdb(standby, STANDBY_READ) == expected)
            prkdb(first, "mirror promote orders --source-lost --yes")
            prkdb(first, "put -c orders order-20 20")
    lines = sum(answer.count("\n") for answer in answers.values())
    print(f"{commit}: its cluster has all {lines} lines of {len(answers)} answers")


def main() -> None:
    """Records one release, or checks all."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--record", metavar="COMMIT")
    args = parser.parse_args()
    if args.record:
        return record(args.binary, args.record)
    rows = re.findall(r"^\| [\d.]+ \|(.*?)\| (.*?) \|", (ROOT / "CHANGELOG.md").read_text(), re.M)
    levels = {commit: level for commits, level in rows for commit in re.findall(r"\b[0-9a-f]{7,}\b", commits)}
    if not levels:
        raise SystemExit("FAILED: the table of CHANGELOG.md names no released commit")
    for commit, level in levels.items():
        check(args.binary, commit)
        if level != "none" and int(level) >= ARCHIVE_FEATURE_LEVEL:
            check_archive(args.binary, commit)
        if level != "none" and int(level) >= MIRROR_FEATURE_LEVEL:
            check_cluster(args.binary, commit)


if __name__ == "__main__":
    main()
