#!/usr/bin/env python3
"""Makes a disk, a link or a process of a real cluster half work, and checks that clients continue and `status` names the cause.

Each fault has a cluster of its own, in its own network and mount namespaces. The check needs root and x86-64.
"""

import argparse
import contextlib
import json
import mmap
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import confluent_kafka  # type: ignore[import-not-found, unused-ignore]

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Node, expect, kill, wait_until

CLIENTS = "127.0.0.1"
PORT, HTTP_PORT, KAFKA_PORT, BUCKET_PORT = 9090, 9091, 9092, 9000
# With the default election timeout.
PAUSE_SECONDS_MAX, REPORT_SECONDS_MAX = 16, 32
KAFKA_TIMEOUT_SECONDS = 10
# Larger than a packet.
VALUE = "x" * 3000
SHORT = [
    "hanging_syncs@leader",
    "large_packets@leader",
    "interface@leader",
    "port@follower",
    "one_way@follower",
    "clients@leader",
    "resolver@leader",
    "stderr@leader",
    "offsets@leader",
]


def run(*command: str | Path) -> None:
    """Runs a program that must succeed."""
    subprocess.run(command, check=True)


class Machine:
    """A node with its own address, whose syncs and resolver can be delayed."""

    node: Node

    def __init__(self, number: int, home: Path) -> None:
        self.number, self.host, self.name = number, f"127.0.0.{10 + number}", f"db{number}.test"
        self.address = f"{self.host}:{PORT}"
        self.control = home / f"faults{number}"
        self.control.write_bytes(bytes(8))
        with self.control.open("r+b") as control:
            self.faults = mmap.mmap(control.fileno(), 8)
        # A FUSE mount for the files that a fault makes hang, and its server.
        self.mount = home / f"mount{number}"
        self.file_server: subprocess.Popen[str] | None = None
        self.reads_stderr = threading.Event()

    def delay(self, sync_ms: int = 0, resolver_hangs: bool = False) -> None:
        """Sets the faults of faults.c."""
        self.faults[:] = struct.pack("ii", sync_ms, resolver_hangs)


class Site(contextlib.ExitStack):
    """Three nodes, set up for one fault."""

    def __init__(self, binary: str, fault: str, options: Sequence[str]) -> None:
        super().__init__()
        self.binary, self.fault, self.options = binary, fault, options
        self.home = Path(self.enter_context(tempfile.TemporaryDirectory()))
        # Other programs could make the syncs of a real disk slow on all nodes.
        run("mount", "-t", "tmpfs", "tmpfs", self.home)
        self.callback(run, "umount", "--lazy", self.home)
        self.env = {"PATH": os.environ["PATH"], "HOME": str(self.home)}
        self.machines = [Machine(number, self.home) for number in (1, 2, 3)]
        self.is_over = threading.Event()

    def start(self) -> None:
        """Prepares the namespaces, and starts the nodes."""
        run(*"ip link set lo up mtu 1500 gso_max_segs 1".split())
        run("nft", "add table ip faults; add chain ip faults in { type filter hook input priority 0; }")
        source = Path(__file__).with_name("faults.c")
        run("cc", "-std=c23", "-O", "-shared", "-fPIC", "-o", self.home / "faults.so", source, "-ldl")
        (self.home / "hosts").write_text("".join(f"{it.host} {it.name}\n" for it in self.machines))
        run("mount", "--bind", self.home / "hosts", "/etc/hosts")
        if self.fault in ("audit_log", "key_file"):
            self.must("auth", "init", str(self.home / "key"))
            self.env["PRKDB_CLUSTER_KEY"] = str(self.home / "key")
        if self.fault == "bucket":
            # The kernel accepts the connections, and nobody reads them.
            self.enter_context(socket.create_server((CLIENTS, BUCKET_PORT)))
        for machine in self.machines:
            self.start_node(machine)
        for machine in self.machines:
            machine.node.ready()

    def start_node(self, machine: Machine) -> None:
        """Starts a node with the options that the fault needs."""
        peers = ",".join(f"{it.number}={it.name}:{PORT}" for it in self.machines)
        options = ["--node-id", str(machine.number), "--peers", peers, "--advertise", f"{machine.name}:{PORT}"]
        options += ["--kafka", f"{machine.host}:{KAFKA_PORT}", "--allow-insecure", "--segment-bytes", "16MiB", *self.options]
        env = self.env | {"FAULTS": str(machine.control), "SOURCE": machine.host}
        name, wrapper = f"node{machine.number}", ["env", f"LD_PRELOAD={self.home / 'faults.so'}"]
        if self.fault in ("data_directory", "audit_log", "key_file", "archive"):
            self.mount(machine)
        match self.fault:
            case "data_directory":
                name = f"{machine.mount.name}/{name}"
            case "audit_log":
                options += ["--audit-log", str(machine.mount / "audit.log")]
            case "key_file":
                env["PRKDB_CLUSTER_KEY"] = str(shutil.copy(self.home / "key", machine.mount))
            case "archive":
                options += ["--archive", f"file://{self.machines[0].mount}"]
            case "bucket":
                options += ["--archive", "s3://bucket/prefix"]
                # An empty node would wait for its archive.
                subprocess.check_output([self.binary, "init", "--data-dir", self.home / name])
                env |= {"AWS_ENDPOINT_URL": f"http://{CLIENTS}:{BUCKET_PORT}", "AWS_ALLOW_HTTP": "true", "AWS_REGION": "none"}
                env |= {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret"}
            case "stderr":
                options += ["--log-level", "prkdb=trace"]
                wrapper = ["sh", "-c", f'exec "$@" 2> {self.pipe_for(machine)}', "sh", *wrapper]
        http = f"{machine.host}:{HTTP_PORT}"
        machine.node = Node(
            self.binary, self.home, *options, name=name, listen=machine.address, http=http, env=env, wrapper=wrapper
        )
        self.callback(machine.node.kill)
        machine.node.start()

    def mount(self, machine: Machine) -> None:
        """Mounts a file system whose calls hang while its server is stopped."""
        backing = self.home / f"backing{machine.number}"
        backing.mkdir()
        machine.mount.mkdir()
        machine.file_server = subprocess.Popen(["bindfs", "-f", backing, machine.mount], text=True)
        self.callback(kill, machine.file_server)
        wait_until("the file system is mounted", machine.mount.is_mount)
        self.callback(run, "umount", "--lazy", machine.mount)

    def pipe_for(self, machine: Machine) -> Path:
        """Returns a pipe that is read while `reads_stderr` is set."""
        pipe = self.home / f"stderr{machine.number}"
        os.mkfifo(pipe)
        reader = os.open(pipe, os.O_RDWR)
        machine.reads_stderr.set()

        def read() -> None:
            while machine.reads_stderr.wait():
                os.read(reader, 1 << 16)

        threading.Thread(target=read, daemon=True).start()
        return pipe

    def attempt(self, *words: str, timeout: int = 10, count: int = 3) -> subprocess.CompletedProcess[str]:
        """Runs a prkdb command that may fail, with the addresses of the first `count` machines."""
        servers = ",".join(it.address for it in self.machines[:count])
        command = [self.binary, "--server", servers, "--timeout", f"{timeout}s", "--yes", *words]
        return subprocess.run(command, env=self.env, capture_output=True, text=True, stdin=subprocess.DEVNULL)

    def must(self, *words: str) -> str:
        """Runs a prkdb command that must succeed."""
        done = self.attempt(*words, timeout=100)
        expect(done.returncode == 0, f"prkdb {' '.join(words)}: {done.stderr}")
        return done.stdout

    def reasons(self) -> list[dict[str, object]]:
        """Returns the reasons of `status`."""
        return list(json.loads(self.attempt("status", "-o", "json", timeout=5).stdout or "{}").get("reasons", []))

    def put_first(self, role: str) -> None:
        """Orders the machines so that the first one has a role in the data shard. Clients try that one first."""
        shards = map(json.loads, self.must("shard", "list", "-o", "ndjson").splitlines())
        leader = next(it["leader"] for it in shards if it["shard"] == 1)
        self.machines.sort(key=lambda it: it.number != leader)
        if role == "follower":
            self.machines[:2] = self.machines[1], self.machines[0]

    def in_background(self, step: Callable[[], object]) -> threading.Thread:
        """Repeats a step until the fault is over."""

        def repeat() -> None:
            while not self.is_over.is_set():
                step()

        thread = threading.Thread(target=repeat, daemon=True)
        thread.start()
        return thread

    def heal(self) -> None:
        """Ends every fault."""
        self.is_over.set()
        run("nft", "flush chain ip faults in")
        for machine in self.machines:
            machine.delay()
            if machine.file_server:
                machine.file_server.send_signal(signal.SIGCONT)


def drop(senders: Sequence[str], receivers: Sequence[str], only: str = "", is_mutual: bool = True) -> None:
    """Drops packets without telling the sender. `only` is a condition of nftables."""
    for source, target in [(senders, receivers), (receivers, senders)][: 1 + is_mutual]:
        run("nft", f"add rule ip faults in ip saddr {{{','.join(source)}}} ip daddr {{{','.join(target)}}} {only} drop")


def cause(site: Site) -> None:
    """Causes the fault at the first machine."""
    victim, *rest = site.machines
    own, others = [victim.host], [it.host for it in rest]
    match site.fault:
        case "one_way":
            drop(others, own, is_mutual=False)
        case "pair":
            drop(own, others[:1])
        case "port":
            drop(others, own, f"tcp dport {PORT}", is_mutual=False)
        case "new_connections":
            drop(own, others, "tcp flags & (syn | ack) == syn")
        case "clients":
            drop(own, [CLIENTS])
        case "large_packets":
            drop(own, others, "meta length gt 1400")
        case "interface" | "inbound":
            drop([*others, CLIENTS], own, "meta length gt 1400", is_mutual=site.fault == "interface")
        case "loss_10" | "loss_30":
            drop(own, others, f"numgen random mod 100 < {site.fault[-2:]}")
        case "stopped":
            site.in_background(lambda: pause([victim], 0.9, 0.1))
        case "slow_syncs":
            victim.delay(sync_ms=2000)
        case "hanging_syncs":
            victim.delay(sync_ms=-1)
        case "resolver":
            for machine in site.machines:
                machine.delay(resolver_hangs=True)
            victim.node.kill()
        case "data_directory" | "audit_log" | "key_file" | "archive":
            owner = min(site.machines, key=lambda it: it.number) if site.fault == "archive" else victim
            assert owner.file_server is not None
            owner.file_server.send_signal(signal.SIGSTOP)
            # The node reads its key file again, and logs a change.
            victim.node.process.send_signal(signal.SIGHUP)
            site.attempt("collection", "create", "audited", timeout=1)
        case "stderr":
            victim.reads_stderr.clear()
        case "silent_client":
            reader = site.enter_context(socket.create_connection((victim.host, HTTP_PORT)))
            reader.sendall(b"GET /v1/collections/events/records HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n")
            command = [site.binary, "--server", victim.address, "consume", "events"]
            site.callback(kill, subprocess.Popen(command, env=site.env, stdout=subprocess.PIPE, text=True))


def pause(machines: Sequence[Machine], seconds: float, then_seconds: float = 0) -> None:
    """Stops the processes of some nodes for some time."""
    for number, wait in (signal.SIGSTOP, seconds), (signal.SIGCONT, then_seconds):
        for machine in machines:
            machine.node.process.send_signal(number)
        time.sleep(wait)


@dataclass(frozen=True)
class Fault:
    """What must hold during a fault."""

    # `status` must report one of these for the node.
    codes: tuple[str, ...] = ()
    roles: tuple[str, ...] = ("leader", "follower")
    # A leader keeps leading with this fault, so the manual does not limit the pause.
    is_stated_limit: bool = False


FAULTS = {
    "one_way": Fault(("link_down",)),
    "pair": Fault(("link_down",)),
    "port": Fault(("link_down",)),
    "new_connections": Fault(),
    "clients": Fault(("node_down",)),
    "large_packets": Fault(("link_down",)),
    "interface": Fault(("link_down",)),
    "inbound": Fault(("link_down",)),
    "loss_10": Fault(is_stated_limit=True),
    "loss_30": Fault(is_stated_limit=True),
    "stopped": Fault(),
    "slow_syncs": Fault(),
    "hanging_syncs": Fault(("disk_stalled",)),
    "resolver": Fault(("node_down",)),
    "data_directory": Fault(("disk_stalled", "node_down")),
    "audit_log": Fault(),
    "key_file": Fault(),
    "archive": Fault(roles=("leader",)),
    "bucket": Fault(roles=("leader",)),
    "stderr": Fault(),
    "silent_client": Fault(),
    # The followers pause just when librdkafka requests the offsets of its group.
    "offsets": Fault(roles=("leader",)),
}


def is_after(times: list[float], since: float) -> bool:
    """Returns whether the last of some times is after another."""
    return bool(times) and times[-1] > since


class Clients:
    """A native writer, and a producer and a consumer of librdkafka. Each records when it succeeds."""

    def __init__(self, site: Site) -> None:
        self.site, self.keys = site, list[str]()
        self.produced, self.consumed = set[bytes](), set[bytes]()
        self.times: dict[str, list[float]] = {"native": [], "producer": [], "consumer": []}
        settings = {"bootstrap.servers": f"{site.machines[0].host}:{KAFKA_PORT}", "log_level": 0}
        settings["socket.timeout.ms"] = KAFKA_TIMEOUT_SECONDS * 1000
        self.producer = confluent_kafka.Producer(settings | {"enable.idempotence": True, "request.timeout.ms": 5000})
        self.consumer = confluent_kafka.Consumer(settings | {"group.id": "readers", "auto.offset.reset": "earliest"})
        self.must_pause = site.fault == "offsets"
        self.consumer.subscribe(["events"], on_assign=self.on_assign)
        self.threads = [site.in_background(step) for step in (self.put, self.produce, self.consume)]

    def on_assign(self, *_: object) -> None:
        """Causes the fault `offsets`, once."""
        if self.must_pause:
            self.must_pause = False
            threading.Thread(target=pause, args=[self.site.machines[1:], 12]).start()
            time.sleep(0.2)

    def put(self) -> None:
        """Writes a new key."""
        key = f"key-{time.monotonic_ns()}"
        if self.site.attempt("put", key, VALUE, timeout=6).returncode == 0:
            self.keys.append(key)
            self.times["native"].append(time.monotonic())
        time.sleep(0.5)

    def produce(self) -> None:
        """Sends a new record."""

        def on_delivery(error: object, record: confluent_kafka.Message) -> None:
            if not error:
                self.produced.add(record.key() or b"")
                self.times["producer"].append(time.monotonic())

        self.producer.produce("events", VALUE, str(time.monotonic_ns()), on_delivery=on_delivery)
        time.sleep(0.5)
        self.producer.poll(0)

    def consume(self) -> None:
        """Reads the next record."""
        record = self.consumer.poll(0.5)
        if record is not None and not record.error():
            self.consumed.add(record.key() or b"")
            self.times["consumer"].append(time.monotonic())

    def have_continued(self, since: float) -> bool:
        """Returns whether each client has succeeded after a time."""
        return all(is_after(times, since) for times in self.times.values())

    def longest_pauses(self, since: float) -> dict[str, float]:
        """Returns for each client the longest time without a success."""
        ends = {name: [since, *(it for it in times if it > since), time.monotonic()] for name, times in self.times.items()}
        return {name: max(later - earlier for earlier, later in zip(it, it[1:], strict=False)) for name, it in ends.items()}

    def check_nothing_is_lost(self) -> None:
        """Checks that every acknowledged write can be read."""
        for thread in self.threads:
            thread.join()
        stored = {json.loads(line)["key"] for line in self.site.must("scan", "-o", "ndjson").splitlines()}
        expect(stored >= set(self.keys), "an acknowledged key is lost")

        def has_all() -> bool:
            for _ in range(len(self.produced - self.consumed)):
                self.consume()
            return self.consumed >= self.produced

        wait_until("the consumer has every acknowledged record", has_all)


class Operator:
    """Runs `status`, and follows a hint to drain."""

    def __init__(self, site: Site, role: str) -> None:
        self.site, self.victim = site, site.machines[0].number
        self.must_drain = (site.fault, role) == ("clients", "leader")
        self.named_at: float | None = None
        self.drained_at: float | None = None

    def look(self) -> bool:
        """Returns whether `status` has named the fault, if it must, and its hint was followed."""
        fault = FAULTS[self.site.fault]
        # These faults can silence a node, which then counts as down.
        may_be_down = self.site.fault in ("resolver", "data_directory", "stopped") or fault.is_stated_limit
        for reason in self.site.reasons():
            hint = str(reason["hint"])
            is_harmful = "prkdb recover" in hint or ("member replace" in hint and not may_be_down)
            expect(not is_harmful, f"a hint treats a working node as lost: {reason}")
            if reason["code"] in fault.codes and (
                reason["node"] == self.victim or f"node {self.victim}" in str(reason["message"])
            ):
                self.named_at = self.named_at or time.monotonic()
            if f"prkdb drain {self.victim}" in hint and not self.drained_at and self.site.fault == "clients":
                is_drained = self.site.attempt("drain", str(self.victim), timeout=100).returncode == 0
                self.drained_at = time.monotonic() if is_drained else None
        time.sleep(2)
        if self.must_drain:
            return self.drained_at is not None
        return not fault.codes or self.named_at is not None


def check(binary: str, name: str, seconds: int) -> str:
    """Runs one fault, for some seconds or, with 0, until its results show. Returns its row of the table."""
    fault, role = name.split("@")
    # Without time limits, the machine may be busy.
    with Site(binary, fault, [] if seconds else ["--election-timeout", "1s..2s"]) as site:
        site.start()
        site.callback(site.heal)
        site.must("collection", "create", "events", "--partitions", "1")
        site.put_first(role)
        clients, operator = Clients(site), Operator(site, role)
        wait_until("all clients work", lambda: clients.have_continued(0))
        began = time.monotonic()
        cause(site)
        wait_until("status names the fault", operator.look)
        while time.monotonic() < began + (seconds or KAFKA_TIMEOUT_SECONDS):
            operator.look()
        pauses, now = clients.longest_pauses(began), time.monotonic()
        report = operator.named_at - began if operator.named_at else None
        row = " | ".join([fault, role, *(f"{it:.1f}" for it in pauses.values()), f"{report:.1f}" if report else "-"])
        if not seconds:
            for client, times in clients.times.items():
                wait_until(f"the {client} client continues: {row}", partial(is_after, times, now))
        elif not (FAULTS[fault].is_stated_limit and role == "leader"):
            limit = PAUSE_SECONDS_MAX + (operator.drained_at or began) - began
            expect(pauses["native"] <= limit, f"native clients pause for too long: {row}")
            expect(max(pauses.values()) <= limit + KAFKA_TIMEOUT_SECONDS, f"Kafka clients pause for too long: {row}")
            expect((report or 0) <= REPORT_SECONDS_MAX, f"status names the fault too late: {row}")
        if fault == "hanging_syncs":
            cause_of_aside = "has stepped aside, because its disk is stalled"
            wait_until("health names the cause", lambda: cause_of_aside in site.attempt("health", "--ready", count=1).stderr)
        if fault == "one_way":
            wait_until("health fails at that node", lambda: site.attempt("health", "--ready", count=1).returncode == 10)
            lost = ",".join(str(it.number) for it in site.machines[1:])
            plan = site.attempt("recover", "--lost", lost, "--dry-run", timeout=60, count=1)
            expect(plan.returncode == 7, f"recover declares working nodes lost: {plan.returncode} {plan.stderr}")
        expect(all(it.node.process.poll() is None for it in site.machines[fault == "resolver" :]), "a node has exited")
        site.heal()
        clients.check_nothing_is_lost()
        return row


def main() -> None:
    """Runs each fault in a process with namespaces of its own."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("names", nargs="*", metavar="FAULT@ROLE", help="default: all, or a few with --seconds 0")
    parser.add_argument("--seconds", type=int, default=90, help="how long each fault lasts; 0: without checking any time")
    parser.add_argument("--jobs", type=int, default=2 * (os.cpu_count() or 1), help="how many faults run at once")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_intermixed_args()
    binary = os.path.realpath(args.binary)
    if args.inside:
        print(check(binary, args.names[0], args.seconds), flush=True)
        # librdkafka would wait for the nodes that were just stopped.
        os._exit(0)

    def in_namespaces(name: str) -> bool:
        # The namespace of processes ends the nodes, however the check ends.
        command = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child", sys.executable, "-B", __file__]
        done = subprocess.run(
            [*command, binary, name, "--seconds", str(args.seconds), "--inside"], capture_output=True, text=True
        )
        print(f"| {done.stdout.strip()} |" if done.returncode == 0 else f"{name}: {done.stderr.strip()[-2000:]}", flush=True)
        return done.returncode == 0

    every = [f"{name}@{role}" for name, fault in FAULTS.items() for role in fault.roles]
    print("| fault | at | native pause, s | producer pause, s | consumer pause, s | named after, s |\n|---|---|---|---|---|---|")
    with ThreadPoolExecutor(args.jobs) as pool:
        results = list(pool.map(in_namespaces, args.names or (every if args.seconds else SHORT)))
    expect(all(results), f"{results.count(False)} of {len(results)} faults")


if __name__ == "__main__":
    main()
