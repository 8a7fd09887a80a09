"""Starts the servers on loopback. Each has new data, and ends with its `with` block."""

import contextlib
import subprocess
import tempfile
import time
import uuid
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from lib.nodes import Cluster, free_addresses, kill

from .programs import BIN, CONDA, JARS, Failure, run

START_SECONDS_MAX = 120
JAVA = ["java", "-cp", f"{JARS}/*", "-XX:-UsePerfData", "-Dorg.apache.logging.log4j.level=INFO"]
# The options of Kafka's own start script.
JVM_OPTIONS = "-XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 -XX:+ExplicitGCInvokesConcurrent"


@dataclass(frozen=True)
class Servers:
    """Running servers of one system."""

    addresses: list[str]
    pids: list[int]
    start_seconds: float

    def cpu_seconds(self) -> float:
        """Returns the processor time that all of them have used, more exactly than /proc does."""
        # Linux derives the id of a process's CPU clock from its process id.
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids)


@contextlib.contextmanager
def started(home: str, commands: Sequence[Sequence[object]], addresses: list[str], ready: str) -> Iterator[Servers]:
    """Starts programs, and waits until the log of each has the text `ready`."""
    with contextlib.ExitStack() as stack:
        began, logs = time.monotonic(), {}
        for number, command in enumerate(commands):
            log = Path(home, f"{number}.log")
            with log.open("w") as output:
                process = subprocess.Popen(list(map(str, command)), cwd=home, stdout=output, stderr=output, text=True)
            stack.callback(kill, process)
            logs[process] = log
        for process, log in logs.items():
            while ready not in (text := log.read_text(errors="replace")):
                if any(each.poll() is not None for each in logs) or time.monotonic() - began > START_SECONDS_MAX:
                    raise Failure(f"{process.args!r} did not start:\n{text[-2000:]}")
                time.sleep(0.02)
        yield Servers(addresses, [process.pid for process in logs], time.monotonic() - began)


@contextlib.contextmanager
def valkey(options: Sequence[str] = ("--appendonly", "yes", "--appendfsync", "always")) -> Iterator[Servers]:
    """Runs Valkey, which by default syncs each write before it answers."""
    addresses = free_addresses(1)
    host, port = addresses[0].split(":")
    command = [CONDA / "bin/valkey-server", "--bind", host, "--port", port, "--save", "", *options]
    with tempfile.TemporaryDirectory() as home, started(home, [command], addresses, "Ready to accept connections") as servers:
        yield servers


@contextlib.contextmanager
def etcd(count: int) -> Iterator[Servers]:
    """Runs members of etcd with its default settings."""
    free = free_addresses(2 * count)
    clients, peers = free[:count], free[count:]
    members = ",".join(f"m{number}=http://{peer}" for number, peer in enumerate(peers))
    commands = [
        [BIN / "etcd-server", f"--name=m{number}", f"--initial-cluster={members}"]
        + [f"--{option}-urls=http://{client}" for option in ("listen-client", "advertise-client")]
        + [f"--{option}-urls=http://{peer}" for option in ("listen-peer", "initial-advertise-peer")]
        for number, (client, peer) in enumerate(zip(clients, peers, strict=True))
    ]
    with tempfile.TemporaryDirectory() as home, started(home, commands, clients, "ready to serve client requests") as servers:
        yield servers


@contextlib.contextmanager
def kafka(count: int) -> Iterator[Servers]:
    """Runs brokers of Apache Kafka. They sync each append, also to their own topics, unless a topic says otherwise."""
    free, cluster_id = free_addresses(2 * count), uuid.uuid4().hex[:21] + "A"
    clients, controllers = free[:count], free[count:]
    with tempfile.TemporaryDirectory() as home:
        commands = []
        for number, (client, controller) in enumerate(zip(clients, controllers, strict=True), 1):
            settings = {
                "process.roles": "broker,controller",
                "node.id": number,
                "controller.quorum.voters": ",".join(f"{voter}@{at}" for voter, at in enumerate(controllers, 1)),
                "controller.listener.names": "CONTROLLER",
                "listeners": f"PLAINTEXT://{client},CONTROLLER://{controller}",
                "advertised.listeners": f"PLAINTEXT://{client}",
                "log.dirs": f"{home}/data{number}",
                "log.flush.interval.messages": 1,
                "default.replication.factor": count,
                "min.insync.replicas": count // 2 + 1,
                "offsets.topic.replication.factor": count,
                "transaction.state.log.replication.factor": count,
                "transaction.state.log.min.isr": count // 2 + 1,
                # A deleted topic frees its disk space before the next load.
                "log.segment.delete.delay.ms": 0,
                "log.initial.task.delay.ms": 0,
            }
            file = Path(home, f"{number}.properties")
            file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
            run(*JAVA, "-XX:TieredStopAtLevel=1", "kafka.tools.StorageTool", "format", "-t", cluster_id, "-c", file)
            commands.append([*JAVA, *JVM_OPTIONS.split(), "-Xms2g", "-Xmx2g", "kafka.Kafka", str(file)])
        with started(home, commands, clients, "Kafka Server started") as servers:
            yield servers


@contextlib.contextmanager
def prkdb(binary: Path, count: int, shards: int, options: Sequence[str]) -> Iterator[tuple[Cluster, Servers]]:
    """Runs nodes of PrkDB. With several shards, each node leads its share. The servers have the addresses for Kafka clients."""
    cluster, addresses = Cluster(binary, count, "--shards", str(shards), *options), free_addresses(count)
    for node, address in zip(cluster.nodes, addresses, strict=True):
        node.options += ["--kafka", address, "--kafka-advertise", address]
    began = time.monotonic()
    with cluster:
        servers = Servers(addresses, [node.process.pid for node in cluster.nodes], time.monotonic() - began)
        if shards > 1:
            cluster.run("rebalance --wait")
        yield cluster, servers
