#!/usr/bin/env python3
"""Checks that the safe defaults of a server do not refuse ordinary, correct use, and that their hints work.

usage: ordinary_check.py PRKDB-BINARY [NAME...]

Each name selects a group of situations that share their nodes. The group `accounts` needs root.
"""

import contextlib
import fcntl
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import TIME_LIMIT_SECONDS, Cluster, Node, expect, free_addresses, kill, wait_until

BINARY = str(Path(sys.argv[1]).resolve())
SAMPLES = Path(__file__).resolve().parents[1] / "golden/releases"
SMALL = ("--segment-bytes", "1MiB")
GAP_MIN = 1_000_000
NOBODY = 65534
FAILED: list[str] = []


@contextlib.contextmanager
def situation(name: str) -> Iterator[None]:
    """Reports one situation. A failure does not end its group."""
    try:
        yield
    except SystemExit as error:
        FAILED.append(name)
        print(f"{name}: {error}", flush=True)
    else:
        print(f"ok: {name}", flush=True)


def same(found: object, wanted: object) -> None:
    """Fails unless two values are equal."""
    expect(found == wanted, f"found {found!r} instead of {wanted!r}")


def another(cluster: Cluster, name: str, *options: str) -> Node:
    """Returns a further node that ends with the cluster. It is not started yet."""
    node = Node(BINARY, cluster.home, *SMALL, *options, name=name, listen=free_addresses(1)[0], env=cluster.env)
    cluster.callback(node.kill)
    return node


def refusal(node: Node, code: int, *options: str) -> str:
    """Starts a node that must exit with this code, and returns the end of its log."""
    node.start(*options)
    wait_until("the node exits", lambda: node.process.poll() is not None)
    expect(node.process.returncode == code, node.failure(f"did not exit with code {code}"))
    return node.log_end()


def shell(cluster: Cluster, line: str) -> None:
    """Runs a line as an operator who pastes it."""
    script = f'prkdb() {{ {shlex.quote(BINARY)} "$@"; }}; {line}'
    done = subprocess.run(["sh", "-c", script], cwd=cluster.home, env=cluster.env, capture_output=True, text=True)
    expect(done.returncode == 0, f"{line}: {done.stderr}")


def paste(cluster: Cluster, pattern: str, text: str) -> None:
    """Runs the last command in a text that matches a pattern."""
    found = re.findall(pattern, text)
    expect(found, f"no hint matches {pattern} in {text}")
    shell(cluster, found[-1])


def values(cluster: Cluster, arguments: str) -> list[str]:
    """Returns the values that `consume` prints."""
    return cluster.run(rf"consume {arguments} --exit-at-end -f '%v\n'").split()


def offsets(cluster: Cluster, name: str) -> list[int]:
    """Returns the offsets of all records of a collection."""
    return [int(it) for it in cluster.run(rf"consume {name} --exit-at-end -f '%o\n'").split()]


def reuse(cluster: Cluster, name: str, options: str = "--partitions 1") -> None:
    """Creates a collection whose name has had a record."""
    cluster.run(f"produce {name} --create=1 --key k", "earlier\n")
    cluster.run(f"collection drop {name} --confirm {name}")
    cluster.run(f"collection create {name} {options}")


def revert_load(cluster: Cluster, name: str) -> None:
    """Loads two new keys, and takes the load back."""
    start = datetime.now(UTC).isoformat(timespec="milliseconds")
    cluster.run(f"batch-put -c {name}", "wrong1,v\nwrong2,v\n")
    cluster.run(f"revert -c {name} --prefix wrong --between {start} -0s --yes")
    same(cluster.attempt(f"get wrong1 -c {name}").returncode, 3)


def moves() -> None:
    """A single node restarts, crashes and moves."""
    with Cluster(BINARY, 1, *SMALL) as cluster:
        node = cluster.nodes[0]
        cluster.run("produce events --create=1", "0\n")
        written = ["0"]

        def continues() -> None:
            node.start().ready()
            written.append(str(len(written)))
            cluster.run("produce events", written[-1] + "\n")
            node_offsets = offsets(cluster, "events")
            node.stop()
            same(node_offsets, list(range(len(written))))

        with situation("a crash"):
            node.kill()
            continues()
        with situation("a rename of the directory, and new modes and times of its files"):
            shell(cluster, "mv node1 moved && chmod -R g+r moved && find moved -exec touch {} + && ln -s moved node1")
            continues()
        with situation("a restart after copies were taken, also with hard links"):
            shell(cluster, "rm node1 && mv moved node1 && cp -a node1 copy && cp -al node1 links")
            continues()
        with situation("a move with tar that omits BIRTH"):
            shell(cluster, "tar cSf node.tar --exclude BIRTH node1 && rm -r node1 && tar xf node.tar")
            continues()
        with situation("init on a directory with data"):
            cluster.run("init --data-dir node1")
            expect(not (node.dir / "INIT").exists(), "init has left its file")
        with situation("the hint for a marked copy, after two refused starts"):
            (node.dir / "BIRTH").write_text("")
            refusal(node, 7)
            paste(cluster, r"rm /[^\s;]+BIRTH", refusal(node, 7))
            continues()
        with situation("the hint for an ignored --join"):
            expect("remove --join" in refusal(node, 7, "--join", free_addresses(1)[0]), "no hint")
            continues()
        with situation("--join with the node's own address"):
            node.start("--join", node.server).ready().stop()
        with situation("an earlier copy with --trust-log, and then without it"):
            shell(cluster, "rm -r node1 && mv copy node1 && : > node1/BIRTH")
            node.start("--trust-log").ready().stop()
            node.start().ready()
            cluster.run("produce events", "new\n")
            expect(offsets(cluster, "events")[-1] >= GAP_MIN, "an offset was reused")


def names() -> None:
    """Commands work on a collection whose name was used before."""
    with Cluster(BINARY, 1, *SMALL) as cluster:
        reuse(cluster, "a")
        with situation("readers of an empty collection with a used name"):
            same(values(cluster, "a") + values(cluster, "a --last 3") + values(cluster, "a -g early --commit-on-write"), [])
        cluster.run("produce a --key k", "1\n2\n3\n")
        with situation("consume from the start, an old position, a time and the last records"):
            for start in "", "--from 1", "--from @2020-01-01T00:00:00Z", "--last 5":
                same(values(cluster, f"a {start}"), ["1", "2", "3"])
            same(values(cluster, "a --last 2"), ["2", "3"])
        with situation("a group continues after the gap"):
            same(values(cluster, "a -g early --commit-on-write"), ["1", "2", "3"])
            same(values(cluster, "a -g early --commit-on-write"), [])
        with situation("the history of a key has no warning"):
            done = cluster.attempt("get k -c a --history")
            same((done.returncode, "warning" in done.stderr), (0, False))
        with situation("revert of a first load"):
            revert_load(cluster, "a")
        with situation("restore --collection from and to a used name, and diff"):
            cluster.run("backup create a.backup")
            cluster.run("backup restore a.backup --collection a --as b")
            cluster.run("collection drop a --confirm a")
            cluster.run("backup restore a.backup --collection a")
            cluster.run("diff a b --records")
            expect(offsets(cluster, "a")[0] > GAP_MIN + 2, "an offset was reused")
        with situation("revert in a collection that was restored to a used name"):
            revert_load(cluster, "a")
        with situation("a rename to a used name, and back"):
            end = offsets(cluster, "a")[-1]
            cluster.run("collection rename a old")
            cluster.run("collection rename b a")
            cluster.run("put k new -c a")
            expect(offsets(cluster, "a")[-1] > end, "an offset was reused")
            revert_load(cluster, "a")
            cluster.run("collection rename a b")
            cluster.run("collection rename old a")
            revert_load(cluster, "a")
        with situation("more partitions under a used name"):
            cluster.run("produce wide --create=2 --partition 1", "earlier\n")
            cluster.run("collection drop wide --confirm wide")
            cluster.run("collection create wide --partitions 1 --no-index")
            cluster.run("collection alter wide --partitions 2 --yes")
            cluster.run("produce wide --partition 1", "new\n")
            expect(offsets(cluster, "wide")[0] >= GAP_MIN, "an offset was reused")
        with situation("a split under a used name"):
            reuse(cluster, "ranges", "--partitioner range")
            cluster.run("batch-put -c ranges", "a,1\nz,2\n")
            cluster.run("partition split ranges:0 --at m --yes --wait")
            cluster.run("put z 3 -c ranges")
            same(sorted(values(cluster, "ranges")), ["1", "2", "3"])
            expect(min(offsets(cluster, "ranges")) >= GAP_MIN, "an offset was reused")
            revert_load(cluster, "ranges")
        for name, options in ("aged", "--retention 7d"), ("compacted", "--cleanup compact"):
            with situation(f"revert under a used name with {options}"):
                reuse(cluster, name, f"--partitions 1 {options}")
                revert_load(cluster, name)
        with situation("drop --reuse-offsets"):
            cluster.run("collection drop aged --confirm aged --reuse-offsets")
            cluster.run("produce aged --create=1", "new\n")
            same(offsets(cluster, "aged"), [0])
        with situation("a crash between a drop and the reuse of its name"):
            end = offsets(cluster, "a")[-1]
            cluster.run("collection drop a --confirm a")
            cluster.nodes[0].kill()
            cluster.nodes[0].start().ready()
            cluster.run("produce a --create=1", "new\n")
            expect(offsets(cluster, "a")[0] > end, "an offset was reused")


def restores() -> None:
    """A node is restored from backups and from its archive."""
    with tempfile.TemporaryDirectory() as vault, Cluster(BINARY, 1, *SMALL, "--archive", f"file://{vault}") as cluster:
        node = cluster.nodes[0]
        cluster.run("produce events --create=1 --key k", "1\n2\n")
        same(values(cluster, "events -g readers --commit-on-write"), ["1", "2"])
        reuse(cluster, "again")
        cluster.run("backup create first.backup")
        cluster.run("archive sync")
        for source in "backup restore first.backup", "archive restore":
            with situation(f"a drill with {source}"):
                name = source.split()[0]
                cluster.run(f"{source} --data-dir {name}")
                with another(cluster, name) as drill:
                    cluster.run(f"diff events --records --target-server {drill.server}")
        with situation("an empty node waits beside its archive, which is then restored into its directory"):
            node.kill()
            shutil.rmtree(node.dir)
            node.start()
            wait_until("the node waits", lambda: "prkdb init" in node.log.read_text())
            node.process.terminate()
            node.process.wait(TIME_LIMIT_SECONDS)
            cluster.run(f"archive restore file://{vault} --data-dir node1")
            node.start().ready()
        with situation("a second restore without a write since the first"):
            cluster.run("backup create second.backup")
            node.kill()
            shutil.rmtree(node.dir)
            cluster.run("backup restore second.backup --data-dir node1")
            node.start().ready()
            cluster.run("produce events --key k", "3\n")
        with situation("a group and --last cross the gaps"):
            same(values(cluster, "events -g readers --commit-on-write"), ["3"])
            same(values(cluster, "events --last 2"), ["2", "3"])
        with situation("revert after two restores, also under a used name and in a new collection"):
            cluster.run("collection create new")
            for name in "events", "again", "new":
                revert_load(cluster, name)
        with situation("a crash after a restore leaves no further gap"):
            end = offsets(cluster, "events")[-1]
            node.kill()
            node.start().ready()
            cluster.run("put k 4 -c events")
            same(offsets(cluster, "events")[-1], end + 1)
        with situation("a restored directory moves before its first start"):
            cluster.run("backup restore first.backup --data-dir prepared")
            shell(cluster, "cp -a prepared shipped")
            another(cluster, "shipped").start().ready().stop()
        with situation("the hint for a new cluster beside a used archive"):
            fresh = another(cluster, "with space", "--archive", f"file://{vault}").start()
            wait_until("the node waits", lambda: "prkdb init" in fresh.log.read_text())
            paste(cluster, r"(prkdb init .*?)\. Otherwise", fresh.log.read_text())
            fresh.ready().stop()


def mirrors() -> None:
    """A mirror copies collections that have gaps, and is promoted."""
    with Cluster(BINARY, 1, *SMALL) as source, Cluster(BINARY, 1, *SMALL) as target:
        node, origin = source.nodes[0], f"--source-server {source.addresses[0]}"

        def copies(name: str) -> None:
            for value in "1", "2":
                source.run(f"put key{value} v -c {name}")
                target.run(f"mirror run {name} {origin} --exit-at-end")
            same(offsets(target, name), offsets(source, name))
            target.run(f"mirror promote {name} {origin} --yes")
            target.run(f"put after v -c {name}")

        for cleanup in "keep", "compact":
            with situation(f"a mirror of a used name with --cleanup {cleanup}"):
                reuse(source, f"used-{cleanup}", f"--partitions 1 --cleanup {cleanup}")
                copies(f"used-{cleanup}")
            source.run(f"collection create restored-{cleanup} --partitions 1 --cleanup {cleanup}")
            source.run(f"put k v -c restored-{cleanup}")
        source.run("backup create source.backup")
        node.kill()
        shutil.rmtree(node.dir)
        source.run("backup restore source.backup --data-dir node1")
        node.start().ready()
        for cleanup in "keep", "compact":
            with situation(f"a mirror of a restored source with --cleanup {cleanup}"):
                copies(f"restored-{cleanup}")


def standbys() -> None:
    """A standby is moved, takes over in a switch, and recovers the cluster."""
    with Cluster(BINARY, 1, *SMALL) as cluster:
        first = cluster.nodes[0]
        cluster.run("put k kept")
        standby = another(cluster, "standby", "--node-id", "101", "--standby").start().ready()
        cluster.run(f"replication add {standby.server} --wait")
        cluster.env["PRKDB_SERVER"] += f",{standby.server}"
        with situation("a standby starts on a copy"):
            standby.stop()
            shell(cluster, "cp -a standby copy && rm -r standby && mv copy standby")
            cluster.run("put k newer")
            standby.start().ready()
            cluster.run("replication wait")
        with situation("a switch, after which both nodes restart with their options"):
            cluster.run("member promote 101 --demote 1 --yes")
            first.stop()
            standby.stop()
            standby.start().ready()
            first.start().ready()
            same(cluster.run("get k").strip(), "newer")
        with situation("a recovery at the former voter, and its restart"):
            cluster.run("replication wait")
            standby.kill()
            cluster.env["PRKDB_SERVER"] = first.server
            plan = cluster.attempt("recover --lost 101 --dry-run")
            expect(plan.returncode == 0, plan.stderr)
            cluster.run(f"recover --lost 101 --confirm {plan.stderr.split()[-1]}")
            first.stop()
            first.start("--join", standby.server).ready()
            same(cluster.run("get k").strip(), "newer")


def credentials() -> None:
    """A node is secured, its tokens are rotated, and it is restored."""
    with Cluster(BINARY, 1, *SMALL) as cluster:
        node, key = cluster.nodes[0], ("--cluster-key", "cluster.key")
        # The node gets the key only from its options.
        node.env = dict(cluster.env)

        def token(name: str, line: str) -> str:
            (cluster.home / name).touch(0o600)
            (cluster.home / name).write_text(cluster.run(line))
            return f"--token-file {name}"

        def token_ids() -> set[str]:
            return set(cluster.run("token list --user shop -o csv --columns id").split()[1:])

        cluster.run("put k kept")
        cluster.run("auth init")
        cluster.env["PRKDB_CLUSTER_KEY"] = "cluster.key"
        with situation("a start with a key and --allow-insecure is taken back"):
            node.stop()
            node.start(*key, "--allow-insecure").ready().stop()
            node.start().ready()
        with situation("a node is secured in two steps"):
            node.stop()
            node.start(*key, "--allow-insecure").ready()
            old = token("old", "user create shop --role reader:*")
            node.stop()
            node.start(*key).ready()
            expect("shop" in cluster.run(f"{old} auth whoami"), "the token is not used")
        with situation("a program rotates its own token"):
            [first] = token_ids()
            new = token("new", f"{old} token create")
            cluster.run(f"{new} token revoke {first}")
            cluster.run(f"{new} get k")
        with situation("an admin revokes a rotated token by the hint"):
            [second] = token_ids()
            newest = token("newest", f"{new} token create")
            refused = cluster.attempt(f"token revoke {second}")
            paste(cluster, r"prkdb token revoke \S+ --keep-created", refused.stderr)
            cluster.run(f"{newest} get k")
        cluster.run("backup create secured.backup")
        with situation("the hints for a forgotten key"):
            node.stop()
            expect("--cluster-key" in refusal(node, 2), "no hint")
            node.start("--allow-insecure").ready()
            node.stop()
        with situation("a restore with --keep-users"):
            shutil.rmtree(node.dir)
            same(cluster.attempt("backup restore secured.backup --data-dir node1").returncode, 2)
            cluster.run("backup restore secured.backup --data-dir node1 --keep-users")
            node.start(*key).ready()
            cluster.run(f"{newest} get k")
        with situation("a restore with --drop-users, a start without the key, and a user that is created again"):
            node.kill()
            shutil.rmtree(node.dir)
            cluster.run("backup restore secured.backup --data-dir node1 --drop-users")
            refusal(node, 2)
            node.start(*key).ready()
            again = token("again", "user create shop --role reader:*")
            node.kill()
            node.start(*key).ready()
            cluster.run(f"{again} get k")
            same(cluster.attempt(f"{newest} get k").returncode, 6)


def containers() -> None:
    """A node gets its options from the variables of an image, and from a mounted file."""
    cluster = Cluster(BINARY, 1, *SMALL)
    with contextlib.closing(cluster):
        node, config = cluster.nodes[0], cluster.home / "server.toml"
        node.options = ["--http", "127.0.0.1:0", *SMALL]
        cluster.env |= {"PRKDB_DATA_DIR": str(node.dir), "PRKDB_LISTEN": node.server, "PRKDB_ADVERTISE": node.server}
        with situation("a new volume with lost+found, after init"):
            (node.dir / "lost+found").mkdir(parents=True)
            same(json.loads(cluster.run("init -o json"))["changed"], True)
            node.start().ready()
            cluster.run("put k kept")
            node.stop()
        with situation("a file with another data_dir, and a volume with data"):
            config.write_text('data_dir = "/var/lib/prkdb/node"\n')
            node.start("--config", str(config)).ready().stop()
        with situation("a file that names a new volume with a trailing slash"):
            cluster.env["PRKDB_DATA_DIR"] = str(cluster.home / "second")
            config.write_text(f'data_dir = "{cluster.home}/second/"\n')
            node.start("--config", str(config)).ready().stop()
        with situation("the hint for a variable that selects an empty directory"):
            cluster.env["PRKDB_DATA_DIR"] = str(cluster.home / "third")
            config.write_text(f'data_dir = "{node.dir}"\n')
            expect(f"set PRKDB_DATA_DIR to {node.dir}" in refusal(node, 2, "--config", str(config)), "no hint")
            cluster.env["PRKDB_DATA_DIR"] = str(node.dir)
            node.start("--config", str(config)).ready()
            same(cluster.run("get k").strip(), "kept")
            node.stop()
        with situation("a disposable container with PRKDB_PEERS and an empty variable"):
            cluster.env |= {"PRKDB_DATA_DIR": str(cluster.home / "third"), "PRKDB_PEERS": f"1={node.server}"}
            cluster.env["PRKDB_LOCAL_USERS"] = ""
            node.start().ready().stop()


def accounts() -> None:
    """Another account of the machine uses a node without a key."""
    expect(os.geteuid() == 0, "the group accounts needs root")
    with Cluster(BINARY, 1, *SMALL) as cluster, open(BINARY, "rb") as program:
        node = cluster.nodes[0]
        cluster.run("put k kept")

        def as_nobody(line: str) -> subprocess.CompletedProcess[str]:
            # The account may have no access to the directory of the binary.
            command = [f"/proc/self/fd/{program.fileno()}", *line.split()]
            env, files = cluster.env | {"HOME": "/nonexistent"}, [program.fileno()]
            return subprocess.run(
                command,
                user=NOBODY,
                group=NOBODY,
                extra_groups=[],
                pass_fds=files,
                cwd="/",
                env=env,
                capture_output=True,
                text=True,
            )

        with situation("a health check by another account"):
            same(as_nobody("health --ready").returncode, 0)
        with situation("the hint for another account"):
            refused = as_nobody("get k")
            same((refused.returncode, "--local-users nobody" in refused.stderr), (6, True))
            node.stop()
            node.start("--local-users", "nobody").ready()
            same(as_nobody("get k").stdout.strip(), "kept")
        with situation("a node that cannot tell its own account from unmapped ones"):
            serve = f"unshare --user {BINARY} serve --listen 127.0.0.1:0 --http none --data-dir unmapped"
            done = subprocess.run(serve.split(), cwd=cluster.home, capture_output=True, text=True, timeout=TIME_LIMIT_SECONDS)
            same((done.returncode, "--local-users all" in done.stderr), (2, True))
        for listed in f"1000,{NOBODY}", "all":
            with situation(f"--local-users {listed}"):
                node.stop()
                node.start("--local-users", listed).ready()
                same(as_nobody("get k").stdout.strip(), "kept")


@contextlib.contextmanager
def paused(cluster: Cluster, line: str) -> Iterator[Callable[[], tuple[int, str]]]:
    """Holds a restore at its first notice, by a full pipe. Yields a function that returns its exit code and its messages."""
    reading, writing = os.pipe()
    os.write(writing, b" " * fcntl.fcntl(writing, fcntl.F_GETPIPE_SZ))
    words = [BINARY, *shlex.split(line)]
    process = subprocess.Popen(words, cwd=cluster.home, env=cluster.env, stdout=subprocess.DEVNULL, stderr=writing, text=True)
    os.close(writing)
    with open(reading) as messages:

        def finish() -> tuple[int, str]:
            text = messages.read().strip()
            return process.wait(), text

        try:
            wait_until("the copy exists", lambda: partial_copies(cluster))
            yield finish
        finally:
            kill(process)


def partial_copies(cluster: Cluster) -> list[str]:
    """Returns the names of the copies that a restore has not finished."""
    return [it for it in cluster.run("collection list --columns name -o csv").split() if ".restoring-" in it]


def drop(cluster: Cluster, *dropped: str) -> None:
    """Drops collections."""
    for name in dropped:
        cluster.run(f"collection drop {name} --confirm {name}")


def restore_collections(cluster: Cluster, source: str, prefix: str) -> None:
    """Restores `events`, which has the values 1 and 2, to names with different pasts."""
    line = f"{source} --collection events --as"

    def restores_after(name: str, end: int) -> None:
        cluster.run(f"{line} {name}")
        same((values(cluster, name), partial_copies(cluster)), (["1", "2"], []))
        expect(offsets(cluster, name)[0] > end, "an offset was reused")

    def written(name: str) -> int:
        cluster.run(f"produce {name} --create=1", "other\n")
        return offsets(cluster, name)[-1]

    name = f"{prefix}-copy"
    with situation(f"{prefix}: an unused name"):
        restores_after(name, -1)
    with situation(f"{prefix}: a dropped name that was restored before, in other letter case"):
        end = written(name)
        drop(cluster, name)
        restores_after(name.upper(), end)
    with situation(f"{prefix}: a name whose collection was renamed"):
        end = written(name.upper())
        cluster.run(f"collection rename {name.upper()} {prefix}-live")
        restores_after(name, end)
    with situation(f"{prefix}: a killed restore is run again"):
        end = written(name)
        drop(cluster, name)
        with paused(cluster, f"{line} {name}"):
            pass
        restores_after(name, end)
    with situation(f"{prefix}: the renamed collection is written during the restore"):
        cluster.run(f"collection rename {name} {prefix}-busy")
        with paused(cluster, f"{line} {name}") as finish:
            written(f"{prefix}-busy")
            code, text = finish()
        drop(cluster, *partial_copies(cluster))
        expect(code == 0, text)


def collections() -> None:
    """One collection is restored into a single node, also while its name is used."""
    with tempfile.TemporaryDirectory() as vault, Cluster(BINARY, 1, *SMALL, "--archive", f"file://{vault}") as cluster:
        node, line = cluster.nodes[0], "backup restore first.backup --collection events"
        cluster.run("produce events --create=1 --key k", "1\n2\n")
        cluster.run("backup create first.backup")
        cluster.run("archive sync")
        restore_collections(cluster, "backup restore first.backup", "backup")
        restore_collections(cluster, "archive restore", "archive")
        with situation("an empty collection has the name during the restore"):
            drop(cluster, "events")
            with paused(cluster, line) as finish:
                cluster.run("collection create events")
                drop(cluster, "events")
                same(finish()[0], 0)
        with situation("a restart of the node, and a rename by hand of a killed restore's copy"):
            drop(cluster, "events")
            with paused(cluster, line):
                node.kill()
            node.start().ready()
            cluster.run(f"collection rename {partial_copies(cluster)[0]} events")
        for name, hint in ("taken", "run the restore again"), ("TAKEN", "rename the copy"):
            with situation(f"a collection with records has the name during the restore; the hint to {hint}"):
                with paused(cluster, f"{line} --as {name}") as finish:
                    cluster.run("produce taken --create=1", "other\n")
                    [end] = offsets(cluster, "taken")
                    drop(cluster, "taken")
                    code, text = finish()
                same((code, hint in text), (7, True))
                if name == "taken":
                    cluster.run(f"{line} --as {name}")
                    expect(offsets(cluster, name)[0] > end, "an offset was reused")
                    drop(cluster, name)
                else:
                    cluster.run(f"collection rename {partial_copies(cluster)[0]} unused")
                    same(values(cluster, "unused"), ["1", "2"])
        node.kill()
        shutil.rmtree(node.dir)
        cluster.run("backup restore first.backup --data-dir node1")
        node.start().ready()
        with situation("a collection of a restored cluster is dropped and restored"):
            cluster.run("produce events", "3\n")
            end = offsets(cluster, "events")[-1]
            drop(cluster, "events")
            cluster.run(line)
            expect(offsets(cluster, "events")[0] > end, "an offset was reused")
        restore_collections(cluster, "backup restore first.backup", "restored")


def replicated() -> None:
    """One collection is restored into three nodes."""
    with Cluster(BINARY, 3, *SMALL, "--shards", "2") as cluster:
        cluster.run("produce events --create=1 --key k", "1\n2\n")
        cluster.run("backup create first.backup")
        restore_collections(cluster, "backup restore first.backup", "three")
        with situation("all nodes restart during the restore to a dropped name"):
            drop(cluster, "events")
            with paused(cluster, "backup restore first.backup --collection events") as finish:
                for node in cluster.nodes:
                    node.stop()
                    node.start().ready()
                code, text = finish()
            expect(code == 0, text)
            same(values(cluster, "events"), ["1", "2"])


def directories() -> None:
    """A new data directory is refused only inside another one."""
    with Cluster(BINARY, 1, *SMALL) as cluster:
        cluster.run("put k kept")
        cluster.run("backup create first.backup")
        cluster.nodes[0].stop()

        def node_in(path: str) -> Node:
            node = another(cluster, "other")
            node.options[node.options.index("--data-dir") + 1] = path
            return node

        for path, preparation in (
            ("node1/new/deeper", "true"),
            ("parent/new", "ln -s node1 parent"),
            ("last", "mkdir node1/empty && ln -s node1/empty last"),
            ("chain/", "ln -s last chain"),
            ("elsewhere/../node1/new", "mkdir elsewhere"),
        ):
            with situation(f"the new directory {path} is refused"):
                shell(cluster, preparation)
                expect(f"pass --data-dir {cluster.nodes[0].dir}," in refusal(node_in(path), 2).splitlines()[-1], "no hint")
        for path, preparation in (
            ("linked", "mkdir disk1 && ln -s disk1 linked"),
            ("node1/outward", "mkdir disk2 && ln -s ../disk2 node1/outward"),
            ("node1/away/new", "mkdir disk3 && ln -s ../disk3 node1/away"),
            ("node1/../sibling", "true"),
            ("./node1.new/", "true"),
            ("node1/moved", "mv sibling node1/moved"),
            ("inward", "ln -s node1/moved inward"),
            ("node1/restored", "prkdb backup restore first.backup --data-dir node1/restored"),
            ("parent", "true"),
        ):
            with situation(f"a node starts in {path}"):
                shell(cluster, preparation)
                node_in(path).start().ready().stop()


def reloads() -> None:
    """The server file changes while a node waits for its peer, and afterwards."""
    cluster = Cluster(BINARY, 2, *SMALL)
    with contextlib.closing(cluster):
        (node, peer), config = cluster.nodes, cluster.home / "server.toml"

        def starts_with(change: Callable[[], object]) -> None:
            for it in cluster.nodes:
                it.kill()
                shutil.rmtree(it.dir, ignore_errors=True)
            node.log.write_text("")
            config.write_text('log_level = "info"\n')
            node.start("--config", str(config))
            wait_until("the node waits", lambda: "wait" in node.log.read_text())
            change()
            peer.start().ready()
            node.ready()

        def has_reloaded(times: int) -> None:
            wait_until("the node reloads", lambda: node.log.read_text().count("configuration reloaded") >= times)
            cluster.run("put k v")
            same(node.log.read_text().count("configuration reloaded"), times)

        with situation("a changed file is reloaded once, and a setting that needs a restart is named"):
            starts_with(lambda: config.write_text('log_level = "info,h2=warn"\npartitions = 5\n'))
            has_reloaded(1)
            expect("only after a restart" in node.log.read_text(), "no warning")
        with situation("a file that is replaced by a rename"):
            starts_with(lambda: shell(cluster, "echo 'partitions = 5' > new.toml && mv new.toml server.toml"))
            has_reloaded(1)
        with situation("a comment and another spelling are no change"):
            starts_with(lambda: config.write_text('# Note\nlog-level = "info"\n'))
            has_reloaded(0)
        with situation("an edit after the ready line waits for SIGHUP"):
            starts_with(lambda: None)
            config.write_text('log_level = "info,h2=warn"\n')
            has_reloaded(0)
            node.process.send_signal(signal.SIGHUP)
            has_reloaded(1)
        with situation("an invalid value is reported, and the node serves"):
            starts_with(lambda: config.write_text('partitions = "many"\n'))
            wait_until("the node reports it", lambda: "configuration not reloaded" in node.log.read_text())
            has_reloaded(0)
        with situation("a removed file does not end the node"):
            starts_with(config.unlink)
            has_reloaded(0)


def releases() -> None:
    """The backup of each release is restored with a gap, also if its first start is killed."""
    for number, sample in enumerate(sorted(it for it in SAMPLES.iterdir() if "-" not in it.name)):
        cluster = Cluster(BINARY, 1, *SMALL)
        with contextlib.closing(cluster), situation(f"a backup of {sample.name.split('.')[0]}"):
            node = cluster.nodes[0]
            shell(cluster, f"tar xf {shlex.quote(str(sample))} --no-same-owner backup answers.json")
            cluster.run("backup restore backup --data-dir node1")
            # Each release is killed at other moments.
            for seconds in 0.02, 0.05, 0.1:
                node.start()
                time.sleep(seconds * (1 + number / 4))
                node.kill()
            node.start().ready()
            for line, answer in json.loads((cluster.home / "answers.json").read_text()).items():
                same(cluster.run(f"{line} --commit-on-write" if "--group" in line else line), answer)
            for name in "events", "users", "state":
                cluster.run(f"produce {name} --key new", "new\n")
                expect(max(offsets(cluster, name)) > 10**13, "there is no gap")


GROUPS = {
    it.__name__: it
    for it in (
        *(moves, names, restores, mirrors, standbys, credentials, containers, accounts),
        *(collections, replicated, directories, reloads, releases),
    )
}

if __name__ == "__main__":
    for chosen in sys.argv[2:] or GROUPS:
        GROUPS[chosen]()
    expect(not FAILED, "; ".join(FAILED))
