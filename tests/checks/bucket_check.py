#!/usr/bin/env python3
"""Checks the archive in a real S3 server, MinIO: restores, sweeps, HTTPS, and a bucket that fails in several ways.

usage: bucket_check.py PRKDB-BINARY [CASE...]

The keys are made up, every endpoint is on loopback, and no process gets the caller's variables. The cases run at the same
time, since most of them wait until `status` reports a lag.
"""

import base64
import contextlib
import json
import random
import re
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.minio import BUCKET, SECRET, Minio, variables
from lib.nodes import TIME_LIMIT_SECONDS, Cluster, expect, free_addresses, kill, wait_until
from lib.s3_proxy import Fault, Proxy

WRONG_SECRET, WRONG_TOKEN = "wrong-secret-91c2", "wrong-token-55d0"
# Small files, and elections that a busy machine does not set off.
OPTIONS = ("--segment-bytes=4MiB", "--heartbeat=500ms", "--election-timeout=2s..3s", "--archive-interval=500ms")
# S3 lists so many names in one answer.
NAMES_PER_LIST = 1000
EXIT_NOT_FOUND, EXIT_UNAVAILABLE, EXIT_DENIED, EXIT_DAMAGED, EXIT_UNSUPPORTED = 3, 4, 6, 12, 14


def expect_no_secret(text: str, where: str) -> None:
    """Fails if a text shows a secret."""
    for line in text.splitlines():
        expect(not any(secret in line for secret in (SECRET, WRONG_SECRET, WRONG_TOKEN)), f"{where} shows a secret: {line}")


class Site(Cluster):
    """Nodes with an archive. No output of a command and no log may show a secret."""

    def __init__(self, endpoint: str, place: str, *options: str, count: int = 1, has_archive: bool = True) -> None:
        self.endpoint, self.place, self.url, self.written = endpoint, place, f"s3://{place}", 0
        super().__init__(sys.argv[1], count, *OPTIONS, *options, *([f"--archive={self.url}"] if has_archive else []))
        self.env |= variables(endpoint) | {"PRKDB_TIMEOUT": f"{TIME_LIMIT_SECONDS}s"}
        self.push(self.read_logs)
        if has_archive and count == 1:
            # An empty node would wait for a bucket that fails from the start.
            self.run(f"init --data-dir {self.nodes[0].dir}")

    def read_logs(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        """Searches the logs for secrets, or adds their ends to an error."""
        for node in self.nodes:
            if node.log.exists() and error:
                error.add_note(f"--- {node.log.name}\n" + "\n".join(node.log_end().splitlines()[-6:]))
            elif node.log.exists():
                expect_no_secret(node.log.read_text(errors="replace"), "a node's log")

    def attempt(self, line: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a prkdb command that may fail."""
        done = super().attempt(line, stdin)
        expect_no_secret(done.stdout + done.stderr, f"prkdb {line}")
        return done

    def refuses(self, line: str, code: int, words: str = "") -> None:
        """Runs a command that must end with an exit code, say some words, and leave no file."""
        before, done = set(self.home.iterdir()), self.attempt(line)
        said = f"prkdb {line}: exit code {done.returncode}\n{done.stderr}"
        expect(done.returncode == code and words in done.stderr, f"expected exit code {code} and '{words}' of {said}")
        expect(set(self.home.iterdir()) == before, f"files are left after {said}")

    def refuses_reads(self, code: int, words: str = "") -> None:
        """Checks that neither `list` nor `restore` reads the archive."""
        self.refuses(f"archive list '{self.url}'", code, words)
        self.refuses(f"archive restore '{self.url}' --data-dir restored --timeout 1s", code, words)

    def status(self) -> dict[str, Any]:
        """Returns the document of `status`."""
        return dict(json.loads(self.run("status --fail-on never -o json")))

    def archive(self) -> dict[str, Any]:
        """Returns the state of the archive; empty during an election."""
        return dict(self.status().get("archive", {}))

    def behind(self) -> str:
        """Returns the message of `archive_behind`; empty if there is none."""
        return "".join(reason["message"] for reason in self.status()["reasons"] if reason["code"] == "archive_behind")

    def write(self) -> None:
        """Puts the next key."""
        self.run(f"put key-{self.written:06} value")
        self.written += 1

    def write_until(self, what: str, holds: Callable[[], object]) -> None:
        """Puts keys until a condition holds. Every put must succeed."""

        def write_and_test() -> object:
            self.write()
            return holds()

        wait_until(what, write_and_test)

    def sync(self) -> None:
        """Puts a key, and waits until it is archived."""
        self.write()
        self.run("archive sync")

    def keys(self) -> int:
        """Returns the number of keys, which must have no gap."""
        keys = self.run("scan --columns key --no-headers").split()
        expect(sorted(keys) == [f"key-{number:06}" for number in range(len(keys))], f"the keys have a gap: {keys}")
        return len(keys)

    def restored(self) -> Site:
        """Returns a node on the newest point, for a `with` block."""
        new = Site(self.endpoint, self.place, has_archive=False)
        self.callback(new.close)
        self.run(f"archive restore '{self.url}' --data-dir {new.nodes[0].dir}")
        return new

    def expect_all_archived(self) -> None:
        """Kills the nodes, and fails unless the archive is sound and has every key."""
        for node in self.nodes:
            node.kill()
        self.run(f"archive verify '{self.url}'")
        with self.restored() as new:
            expect(new.keys() == self.written, f"{new.keys()} of {self.written} keys are restored")

    def ride_out(self, cause: str, mend: Callable[[], object]) -> str:
        """Writes until `status` names a cause (a pattern), mends it, and waits until the archive has caught up by itself."""
        message = ""

        def names_cause() -> object:
            nonlocal message
            return re.search(cause, message := self.behind())

        try:
            self.write_until(f"status reports archive_behind with '{cause}'", names_cause)
        except SystemExit as error:
            error.add_note(f"status has last said: {message}")
            raise
        expect_no_secret(self.nodes[0].metrics(), "the page of metrics")
        self.refuses("archive sync --timeout 2s", EXIT_UNAVAILABLE)
        mend()

        def has_no_lag() -> bool:
            archive = self.archive()
            return bool(archive.get("to") and archive["lag_ms"] == 0)

        wait_until("the archive has caught up", has_no_lag)
        expect(not self.behind(), "status still reports archive_behind")
        self.expect_all_archived()
        return f"{self.written} puts succeeded and are restored; status said: {message}"


@contextlib.contextmanager
def writing(site: Site) -> Iterator[None]:
    """Puts a key and then appends an event, again and again, until the block kills the nodes."""
    script = 'for ((n = 0; ; n++)); do "$0" put "$(printf key-%06d $n)" value; echo $n | "$0" produce events; done'
    writer = site.spawn("bash", "-ec", f"exec 2> writer.log; {script}", site.binary, stdout=subprocess.DEVNULL)
    yield
    expect(writer.poll() is None, f"a write has failed: {(site.home / 'writer.log').read_text()}")
    for node in site.nodes:
        node.process.kill()
    kill(writer)


def lost(minio: Minio) -> str:
    """Three nodes are killed under writes, and their directories are deleted."""
    # More than fits into one object, and it does not compress.
    bulk = "".join(base64.b64encode(random.randbytes(3000)).decode() + "\n" for _ in range(3000))
    with Site(minio.endpoint, f"{BUCKET}/lost", "--shards=2", count=3) as site:
        site.run("collection create events --no-index --partitions 4")
        site.run("collection create bulk --no-index --partitions 1")
        site.run("produce bulk --format lines", bulk)
        with writing(site):
            wait_until("there are 10 keys", lambda: site.keys() >= 10)
            synced = site.keys()
            point = json.loads(site.run("archive sync -o json"))["time"]
            wait_until("a point comes by itself", lambda: (site.archive().get("to") or "") > point)
        for node in site.nodes:
            node.process.wait()
            shutil.rmtree(node.dir)
        with site.restored() as new:
            keys, events = new.keys(), sorted(map(int, new.run(r"consume events --exit-at-end -f '%v\n'").split()))
            expect(keys >= synced, f"{keys} keys are restored, and {synced} were synced")
            expect(events in (list(range(keys)), list(range(keys - 1))), f"{keys} keys never came with the events {events}")
            expect(new.run(r"consume bulk --exit-at-end -f '%v\n'") == bulk, "the large events differ")
            new.run("put after restore")
    return f"three nodes are restored with {keys} keys and their events"


def sweep(minio: Minio) -> str:
    """The window passes objects that only the second answer of a list names."""
    with Proxy(minio) as proxy, Site(proxy.endpoint, f"{BUCKET}/sweep") as site:
        site.sync()
        site.sync()
        (node,), folder = site.nodes, f"sweep/{site.status()['cluster']['id']}"
        node.stop()
        old = set(minio.names(folder, "/(base|log|journal)/"))
        expect({name.split("/")[2] for name in old} == {"base", "log", "journal"}, f"the folder has only {old}")
        # These names sort before those of the log, and a sweep must keep them.
        foreign = {f"{folder}/log/0/0.{number}" for number in range(NAMES_PER_LIST + 1)}
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda name: minio.call("PUT", f"{BUCKET}/{name}"), foreign))
        node.start("--archive-window=4s").ready()
        site.write_until("the old objects are deleted", lambda: not old & set(minio.names(folder)))
        expect(any("continuation-token" in target for _, target in proxy.requests), "no list had a second answer")
        expect(foreign <= set(minio.names(folder)), "the sweep has deleted foreign objects")
        site.sync()
        site.expect_all_archived()
    return f"{len(old)} old objects are deleted behind {len(foreign)} foreign ones"


def down(_: Minio) -> str:
    """The server is killed, and starts again."""
    with tempfile.TemporaryDirectory() as home, Minio(Path(home)) as own, Site(own.endpoint, f"{BUCKET}/down") as site:
        site.sync()
        own.kill()
        return site.ride_out("Connection refused", own.start)


def faulty(minio: Minio, fault: Fault, cause: str) -> str:
    """Rides out a fault of the proxy."""
    with Proxy(minio) as proxy, Site(proxy.endpoint, f"{BUCKET}/{fault.name}") as site:
        site.sync()
        proxy.imitate(fault)
        return site.ride_out(cause, lambda: proxy.imitate(Fault.NONE))


def hangs(minio: Minio) -> str:
    """The store takes requests, and does not answer."""
    return faulty(minio, Fault.HANGS, "is slow|no response")


def full(minio: Minio) -> str:
    """The store refuses puts."""
    return faulty(minio, Fault.FULL, "StorageFull")


def missing(minio: Minio) -> str:
    """The bucket is created after the node's start."""
    with Site(minio.endpoint, "later/prefix") as site:
        site.refuses_reads(EXIT_NOT_FOUND, "later")
        return site.ride_out("NoSuchBucket", lambda: minio.call("PUT", "later"))


def keys(minio: Minio) -> str:
    """The node starts with a wrong secret, and again with the right one."""
    site = Site(minio.endpoint, f"{BUCKET}/keys", "--log-level=debug")
    site.env["AWS_SECRET_ACCESS_KEY"] = WRONG_SECRET

    def mend() -> None:
        site.nodes[0].kill()
        site.env["AWS_SECRET_ACCESS_KEY"] = SECRET
        site.nodes[0].start().ready()

    with site:
        return site.ride_out("SignatureDoesNotMatch", mend)


def answers(minio: Minio) -> str:
    """The first put of every object takes effect, and gets no answer."""
    with Proxy(minio) as proxy:
        proxy.imitate(Fault.LOSES_ANSWERS)
        with Site(proxy.endpoint, f"{BUCKET}/answers") as site:
            site.sync()
            site.sync()
            kinds = {target.split("/")[4] for target in set(proxy.lost)}
            expect(kinds == {"ARCHIVE", "base", "log", "journal"}, f"answers were lost for {kinds}")
            site.expect_all_archived()
    return f"{len(proxy.lost)} answers are lost, and no key is"


def overwrites(minio: Minio) -> str:
    """The store ignores If-None-Match."""
    with Proxy(minio) as proxy:
        proxy.imitate(Fault.OVERWRITES)
        with Site(proxy.endpoint, f"{BUCKET}/overwrites") as site:
            site.refuses("archive sync", EXIT_UNSUPPORTED, "If-None-Match")
            site.write()
    expect(not minio.names("overwrites/", "/journal/"), "the journal has a page")
    return "the store is refused, and a put succeeds"


def codes(minio: Minio) -> str:
    """The commands that read an archive meet wrong settings."""
    with Proxy(minio) as proxy, contextlib.closing(Site(proxy.endpoint, f"{BUCKET}/empty")) as site:
        right = dict(site.env)
        site.refuses_reads(EXIT_NOT_FOUND, site.url)
        for wrong in {"AWS_SECRET_ACCESS_KEY": WRONG_SECRET}, {"AWS_ACCESS_KEY_ID": "nobody"}, {"AWS_SESSION_TOKEN": WRONG_TOKEN}:
            site.env = right | wrong
            site.refuses_reads(EXIT_DENIED)
        site.env = {name: value for name, value in right.items() if "ACCESS_KEY" not in name}
        proxy.requests.clear()
        site.refuses_reads(EXIT_DENIED, "AWS_ACCESS_KEY_ID")
        expect(not proxy.requests, f"a command without keys has sent {proxy.requests}")
        site.env = right | {"AWS_ENDPOINT_URL": f"http://{free_addresses(1)[0]}"}
        site.refuses_reads(EXIT_UNAVAILABLE)
    return "an empty prefix, wrong keys, no keys and a closed port have their exit codes"


def damage(minio: Minio) -> str:
    """Objects are deleted below a prefix with a space and text that is not ASCII."""
    prefix = "Büro 東京/a+b=c"
    with Site(minio.endpoint, f"{BUCKET}/{prefix}") as site:
        site.sync()
        site.sync()
        site.expect_all_archived()
        expect(minio.names(f"{prefix}/"), f"the objects have another prefix: {minio.names(prefix[0])}")
        for pattern in "/log/1/", "/base/1/.*/0+$":
            name = minio.names(f"{prefix}/", pattern)[-1]
            content = minio.call("GET", f"{BUCKET}/{name}")
            minio.call("DELETE", f"{BUCKET}/{name}")
            site.refuses(f"archive restore '{site.url}' --data-dir restored", EXIT_DAMAGED, name.removeprefix(f"{prefix}/"))
            site.refuses(f"archive verify '{site.url}'", EXIT_DAMAGED, name.removeprefix(f"{prefix}/"))
            minio.call("PUT", f"{BUCKET}/{name}", body=content)
    return f"s3://{BUCKET}/{prefix} is restored, and its missing objects are named"


def certify(home: Path, host: str, tls: ssl.SSLContext) -> str:
    """Gives a server a certificate of a new authority, and returns the file of that authority."""
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    leaf = f"-CA ca.pem -CAkey ca.key -addext subjectAltName=IP:{host} -addext basicConstraints=CA:FALSE"
    for line in f"{new} -subj /CN=ca -keyout ca.key -out ca.pem", f"{new} -subj /CN=s3 -keyout s3.key -out s3.pem {leaf}":
        subprocess.run(line.split(), cwd=home, check=True, capture_output=True)
    tls.load_cert_chain(home / "s3.pem", home / "s3.key")
    return str(home / "ca.pem")


def https(minio: Minio) -> str:
    """The store has a certificate of an authority that the machine does not know."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with tempfile.TemporaryDirectory() as home, Proxy(minio, tls) as proxy:
        authority, site = certify(Path(home), proxy.host, tls), Site(proxy.endpoint, f"{BUCKET}/https")
        site.env["AWS_CA_BUNDLE"] = authority
        with site:
            site.sync()
            site.nodes[0].kill()
            del site.env["AWS_CA_BUNDLE"]
            site.refuses_reads(EXIT_UNAVAILABLE, "certificate")
            site.env["SSL_CERT_FILE"] = authority
            site.expect_all_archived()
    return "the certificate is trusted through AWS_CA_BUNDLE and SSL_CERT_FILE, and refused without"


CASES = {
    case.__name__: case for case in (lost, sweep, down, hangs, full, missing, keys, answers, overwrites, codes, damage, https)
}


def main() -> None:
    """Runs the cases, and prints the failures last."""
    names, began = sys.argv[2:] or list(CASES), time.monotonic()
    if len(sys.argv) < 2 or not set(names) <= set(CASES):
        raise SystemExit(f"usage: bucket_check.py PRKDB-BINARY [{'|'.join(CASES)}]...")
    failures: list[str] = []

    def run(name: str) -> None:
        try:
            shown = CASES[name](minio)
            print(f"{time.monotonic() - began:3.0f} s  {name}: {shown}\n", end="", flush=True)
        except SystemExit as error:
            failures.append("\n".join([*getattr(error, "__notes__", []), f"{name}: {error}"]))
        except Exception:
            failures.append(f"{name}: FAILED: {traceback.format_exc()}")

    with tempfile.TemporaryDirectory() as home, Minio(Path(home)) as minio, ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(run, names))
    if failures:
        raise SystemExit("\n".join(failures))


if __name__ == "__main__":
    main()
