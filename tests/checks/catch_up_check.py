#!/usr/bin/env python3
"""A follower whose disk is three quarters full comes back, after a short absence and after a long one.

usage: [PRKDB_DISK_MIB=128] catch_up_check.py PRKDB-BINARY

Needs root: each node gets a small disk, and all get a network of their own, whose counter says how many bytes were sent.
The follower's disk is ext4 on a loop device. It loses power at each step of a return, and its copy must keep every record.
"""

import contextlib
import fcntl
import hashlib
import json
import os
import random
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import TIME_LIMIT_SECONDS, Cluster, Node
from lib.power import NO_LOG_FLUSH, cut_power

MIB = 1 << 20
DISK_MIB = int(os.environ.get("PRKDB_DISK_MIB", "128"))
# 64 MiB of each disk are the node's reserve. The leader keeps an eighth of the disk for the follower: half of what is free.
KEPT_MIB, SHORT_MIB, LONG_MIB = DISK_MIB * 3 // 4 - 65, DISK_MIB // 16, DISK_MIB * 3 // 16
RECEIVED_RATIO_MAX = 1.2
OPTIONS = ("--segment-bytes=1MiB", "--checkpoint-bytes=1MiB", "--election-timeout=2s..3s")
DELETED, INSTALLED = "the old replica is deleted to free disk space", "a snapshot of the leader is installed"
SET_INTERFACE_FLAGS, INTERFACE_UP = 0x8914, 1
# What ext4 takes of its device for the journal and its tables.
EXT4_OVERHEAD_MIB = 5


def require(holds: bool, otherwise: str) -> None:
    """Ends the check unless a condition holds."""
    if not holds:
        raise SystemExit(f"FAILED: {otherwise}")


def wait_until(what: str, holds: Callable[[], object], pause: float = 0.2) -> None:
    """Waits for a condition."""
    until = time.monotonic() + TIME_LIMIT_SECONDS
    while not holds():
        require(time.monotonic() < until, f"it did not happen in time that {what}")
        time.sleep(pause)


def sent_bytes() -> int:
    """Returns the bytes that all processes of this network have sent, with the headers of their packets."""
    return int(Path("/proc/self/net/dev").read_text().partition("lo:")[2].split()[0])


def percent_full(node: Node) -> int:
    """Returns how full the disk of a node is."""
    usage = shutil.disk_usage(node.dir)
    return round(100 * usage.used / usage.total)


class Story:
    """Three nodes, of which one is away now and then."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.random = cluster, random.Random(1)
        self.leader, self.witness, self.away = cluster.nodes
        self.orders = hashlib.sha256()

    def produce(self, collection: str, mib: int) -> None:
        """Appends records of 16 KiB. It lets the cleaner keep up, as it does with a load that is steady."""
        for done in range(0, mib, 4):
            lines = "".join(self.random.randbytes(8191).hex() + "\n" for _ in range(64 * min(4, mib - done)))
            options = "--format lines --compression none --batch-size 16"
            self.cluster.run(f"-s {self.leader.server} produce {collection} {options}", lines)
            if collection == "orders":
                self.orders.update(lines.encode())
            wait_until("the cleaner frees space", lambda: max(map(percent_full, (self.leader, self.witness))) < 93)

    def has_logged(self, words: str) -> bool:
        """Returns whether the follower has logged these words."""
        return words in self.away.log.read_text()

    def hint(self, code: str) -> str:
        """Returns the hint of a reason that `status` reports when the follower is asked; empty without that reason."""
        command = [self.cluster.binary, "-s", self.away.server, "status", "-o", "json"]
        printed = subprocess.run(command, env=self.cluster.env, capture_output=True, text=True).stdout
        return "".join(it["hint"] for it in json.loads(printed or "{}").get("reasons", []) if it["code"] == code)

    def check_copy(self) -> None:
        """Compares what the follower reads with what was acknowledged."""
        read = self.cluster.run(rf"-s {self.away.server} consume orders --exit-at-end -f '%v\n'")
        require(hashlib.sha256(read.encode()).digest() == self.orders.digest(), "the follower lacks records")

    def fill(self) -> None:
        """Fills the disks."""
        self.cluster.run("collection create orders --no-index --partitions 1")
        self.cluster.run("collection create clicks --no-index --partitions 1 --retention 256KiB")
        self.produce("orders", KEPT_MIB)
        wait_until("the follower's disk is 75 % full", lambda: percent_full(self.away) >= 75)

    def leave(self) -> None:
        """Stops the follower once it has cleaned its log. Each absence leaves it a little fuller."""
        wait_until("the follower has cleaned its log", lambda: percent_full(self.away) < 83)
        self.away.stop()

    def cut_power_when(self, what: str, holds: Callable[[], object]) -> bool:
        """Waits for a step of the follower, takes from it all that it has not synced, and starts it again.

        Returns whether that was at the step: on a busy machine a short one may pass unseen.
        """
        wait_until(what, lambda: holds() or self.is_installed(), pause=0.002)
        is_at_step = bool(holds())
        cut_power(self.away.process, self.away.dir, NO_LOG_FLUSH)
        unmount(self.away)
        mount_image(self.away)
        self.away.start()
        return is_at_step

    def is_installed(self) -> bool:
        """Returns whether the follower has a whole copy in a new directory."""
        return bool(self.files("shard-0000000001-*/MANIFEST"))

    def short_absence(self) -> None:
        """The follower gets what it has missed, and no more."""
        self.away.stop()
        full = percent_full(self.away)
        self.produce("clicks", SHORT_MIB)
        self.produce("orders", 1)
        missed, before = (SHORT_MIB + 1) * MIB, sent_bytes()
        self.away.start().ready()
        ratio = (sent_bytes() - before) / missed
        print(f"a short absence, {full} % full: it missed {missed // MIB} MiB, and {ratio:.2f} times as much was sent")
        require(ratio <= RECEIVED_RATIO_MAX and not self.has_logged(INSTALLED), "the follower got more than it had missed")
        self.check_copy()

    def interrupted_return(self) -> None:
        """The follower loses power while it appends what it has missed, and needs no whole copy for that."""
        self.leave()
        self.produce("clicks", SHORT_MIB)
        self.produce("orders", 1)
        segments = "shard-0000000001/*.log"
        old = set(self.files(segments))
        self.away.start()
        self.cut_power_when("entries arrive", lambda: len(set(self.files(segments)) - old) > 2)
        self.away.ready()
        require(not self.has_logged(INSTALLED), "the follower got a whole copy after a power cut")
        self.check_copy()
        print("a short absence and a power cut: it came back with every record, and without a whole copy")

    def long_absence(self) -> None:
        """The follower needs a whole copy. Its old files go, but only while both other voters are sound."""
        self.leave()
        full, old = percent_full(self.away), self.away.dir / "shard-0000000001"
        self.produce("clicks", LONG_MIB)
        self.produce("orders", 1)
        wait_until("the others give up the log", lambda: max(map(percent_full, (self.leader, self.witness))) < full + 8)
        # A snapshot begins with a checkpoint, beside which the leader must have 256 MiB.
        for node in (self.leader, self.witness):
            resize(node, DISK_MIB + 512)
        # Beside a large file the copy does not fit at all.
        with tempfile.TemporaryFile(dir=self.away.dir) as filler:
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(self.away.dir).free - 8 * MIB)
            self.away.start()
            wait_until("status names the lack of room", lambda: "a copy needs" in self.hint("no_room"))
            self.witness.kill()
        # If node 2 has led, the next leader cannot commit its first entry, since the follower takes none.
        reasons = ("node 2 ", "the shard has no leader", "no leader confirms")
        wait_until("status says why the old files stay", lambda: any(it in self.hint("no_room") for it in reasons))
        require(old.exists() and not self.has_logged(DELETED), "the old files went while a voter was down")
        self.witness.start()
        steps: dict[str, Callable[[], object]] = {
            "a new replica begins": lambda: any(self.away.dir.glob("shard-0000000001-*")),
            "the old files go": lambda: not old.exists(),
            "files arrive": lambda: any(size(it) for it in self.files("incoming-0000000001-*/*.log")),
            "files are rewritten": lambda: self.files("shard-0000000001-*/*.history"),
            "the copy is installed": self.is_installed,
        }
        hit, was_deleted_first = 0, False
        for what, holds in steps.items():
            hit += self.cut_power_when(what, holds)
            was_deleted_first |= not old.exists() and not self.is_installed()
        self.away.ready()
        self.witness.ready()
        # A power cut can lose the last lines of the node's log.
        require(was_deleted_first or self.has_logged(DELETED), "the follower had room for two copies")
        # Now a write needs the vote of the new replica, and then reads come from its files.
        self.witness.kill()
        for line in ("put after absence", "leader transfer --to 3"):
            self.cluster.run(f"-s {self.away.server} --timeout {TIME_LIMIT_SECONDS}s {line}")
        self.check_copy()
        print(f"a long absence, {full} % full: it came back with every record, after power cuts at {hit} of {len(steps)} steps")

    def files(self, pattern: str) -> list[Path]:
        """Returns files of the follower, whose directories may go at any moment."""
        with contextlib.suppress(FileNotFoundError):
            return list(self.away.dir.glob(pattern))
        return []


def size(path: Path) -> int:
    """Returns the size of a file; 0 if it has gone."""
    with contextlib.suppress(FileNotFoundError):
        return path.stat().st_size
    return 0


def log_end(node: Node) -> str:
    """Returns the end of a node's log, without the warning that such a small disk causes all the time."""
    lines = [line for line in node.log.read_text().splitlines() if "not enough free disk space for a checkpoint" not in line]
    return "\n".join([f"== {node.log.name}, {percent_full(node)} % full", *lines[-30:]])


def resize(node: Node, mib: int) -> None:
    """Sets the size of a node's disk."""
    subprocess.run(["mount", "-o", f"remount,size={mib}m", node.dir], check=True)


def mount_image(node: Node) -> None:
    """Mounts the follower's disk, and makes it if it is new."""
    image = node.home / "disk.image"
    if not image.exists():
        size = f"{DISK_MIB + EXT4_OVERHEAD_MIB}M"
        options = "-q -m 0 -b 4096 -N 1024 -J size=4 -O ^resize_inode".split()
        subprocess.run(["mkfs.ext4", *options, image, size], check=True, stdout=subprocess.DEVNULL)
    subprocess.run(["mount", "-o", "loop", image, node.dir], check=True)
    node.dir.chmod(0o700)


def unmount(node: Node) -> None:
    """Ends a node, and removes its disk."""
    node.kill()
    subprocess.run(["umount", node.dir], check=True)


def main(binary: str) -> None:
    """Runs the story in the namespaces of this process."""
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, SET_INTERFACE_FLAGS, struct.pack("16sH22x", b"lo", INTERFACE_UP))
    cluster = Cluster(binary, 3, *OPTIONS)
    cluster.env["PRKDB_TIMEOUT"] = f"{TIME_LIMIT_SECONDS}s"
    for node in cluster.nodes:
        node.dir.mkdir()
        if node is cluster.nodes[-1]:
            mount_image(node)
        else:
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_MIB}m,mode=700", "none", node.dir], check=True)
        cluster.callback(unmount, node)
    with cluster:
        story = Story(cluster)
        try:
            story.fill()
            story.short_absence()
            story.interrupted_return()
            story.long_absence()
        except SystemExit:
            print(*(log_end(node) for node in cluster.nodes), sep="\n", file=sys.stderr)
            raise


if __name__ == "__main__":
    if sys.argv[2:] != ["inside"]:
        os.execvp("unshare", ["unshare", "--mount", "--net", sys.executable, "-B", __file__, sys.argv[1], "inside"])
    # Stops the nodes, too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    main(sys.argv[1])
