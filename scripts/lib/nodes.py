"""Starts PrkDB nodes for checks and benchmarks, and stops them.

A program puts the folder `scripts` on `sys.path`, and imports `lib.nodes`.
"""

import contextlib
import json
import os
import random
import re
import shlex
import signal
import socket
import subprocess
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Self

TIME_LIMIT_SECONDS = 120
# A command waits for a node on a machine that stalls.
TIMEOUTS = {"PRKDB_TIMEOUT": "100s", "PRKDB_CONNECT_TIMEOUT": "100s"}
# `prkdb bench` refuses to measure while the nodes still finish the work of the run before.
BUSY_TRIES = 20


def expect(holds: object, what: object) -> None:
    """Fails unless something holds."""
    if not holds:
        raise SystemExit(f"FAILED: {what}")


def wait_until(what: str, holds: Callable[[], object]) -> None:
    """Waits for a condition, and fails if it does not hold within the time limit."""
    end = time.monotonic() + TIME_LIMIT_SECONDS
    while not holds():
        if time.monotonic() > end:
            raise SystemExit(f"FAILED: waited {TIME_LIMIT_SECONDS} s until {what}")
        time.sleep(0.3)


def free_addresses(count: int) -> list[str]:
    """Returns free ports on a loopback address of their own, so that no connection takes one while its node restarts."""
    host = f"127.{random.randrange(1, 255)}.{random.randrange(1, 255)}.2"
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server((host, 0))) for _ in range(count)]
        return [f"{host}:{server.getsockname()[1]}" for server in servers]


def cpu_seconds(pid: int) -> float:
    """Returns the processor time that a process has used."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def memory_mib(pid: int, kind: str = "VmRSS") -> float:
    """Returns the resident memory of a process, or another figure of its status file."""
    return int(re.findall(rf"{kind}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1024


def first_line(process: subprocess.Popen[str]) -> str:
    """Returns the next line that a process prints. Kills a process that prints none within the time limit."""
    assert process.stdout is not None
    late = threading.Timer(TIME_LIMIT_SECONDS, kill, [process])
    late.start()
    try:
        return str(process.stdout.readline())
    finally:
        late.cancel()


def kill(process: subprocess.Popen[str]) -> None:
    """Kills a process and its children, such as the node that strace runs."""
    if process.poll() is None:
        for children in Path(f"/proc/{process.pid}/task").glob("*/children"):
            with contextlib.suppress(OSError):
                for child in children.read_text().split():
                    os.kill(int(child), signal.SIGKILL)
        process.kill()
        process.wait()


class Node:
    """A node that runs in `home`, with its data in `home/NAME` and its log in `home/NAME.log`.

    As a context manager, it is ready inside of the block and killed after it.
    """

    process: subprocess.Popen[str]

    def __init__(
        self,
        binary: str | Path,
        home: str | Path,
        *options: str,
        name: str = "data",
        listen: str = "127.0.0.1:0",
        http: str = "127.0.0.1:0",
        env: Mapping[str, str] | None = None,
        wrapper: Sequence[str] = (),
    ) -> None:
        self.binary, self.home = os.path.realpath(binary), Path(home).resolve()
        self.dir, self.log = self.home / name, self.home / f"{Path(name).name}.log"
        self.options = ["--listen", listen, "--http", http, "--data-dir", str(self.dir), *options]
        self.env, self.wrapper = env, wrapper
        self.server, self.http = listen, http

    def __enter__(self) -> Self:
        """Starts the node and waits until it is ready."""
        return self.start().ready()

    def __exit__(self, *_: object) -> None:
        """Kills the node."""
        self.kill()

    def start(self, *options: str) -> Self:
        """Starts the node without waiting for it, since the nodes of a cluster wait for each other."""
        command = [*self.wrapper, self.binary, "serve", *self.options, *options]
        # The host's disk may be nearly full. Older releases ignore this variable, but would refuse the option.
        env = {"PRKDB_DISK_LOW_PERCENT": "0", **(os.environ if self.env is None else self.env)}
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, cwd=self.home, env=env, stdout=subprocess.PIPE, stderr=log, text=True)
        return self

    def ready(self) -> Self:
        """Waits until the node serves, and notes its addresses."""
        line = first_line(self.process)
        if not line.startswith("prkdb ready"):
            self.kill()
            raise self.failure("did not start")
        addresses = dict(re.findall(r"(\w+)=(\S+)", line))
        self.server, self.http = addresses["grpc"], addresses["http"]
        return self

    def stop(self) -> None:
        """Stops the node as an operator does. It must have been running, and must end with exit code 0."""
        if self.process.poll() is not None:
            raise self.failure("ended by itself")
        self.process.terminate()
        if self.process.wait(TIME_LIMIT_SECONDS):
            raise self.failure("did not stop cleanly")

    def kill(self) -> None:
        """Kills the node if it runs."""
        if hasattr(self, "process"):
            kill(self.process)

    def failure(self, what: str) -> SystemExit:
        """Returns an error with the end of the node's log."""
        return SystemExit(f"FAILED: the node in {self.dir} {what}, exit code {self.process.returncode}\n{self.log_end()}")

    def log_end(self) -> str:
        """Returns the last lines of the node's log."""
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-30:])

    def metrics(self) -> str:
        """Returns the page of metrics."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{self.http}/metrics", timeout=TIME_LIMIT_SECONDS) as reply:
            return str(reply.read().decode())

    def metric(self, name: str, page: str | None = None) -> float:
        """Returns the value of one series, now or in an earlier page; 0 if there is none."""
        found = re.search(rf"^{re.escape(name)} (\S+)", page or self.metrics(), re.M)
        return float(found[1]) if found else 0.0


class Cluster(contextlib.ExitStack):
    """Nodes that know each other, in a temporary directory. They start with the `with` block and end with it."""

    def __init__(
        self, binary: str | Path, count: int = 1, *options: str, has_key: bool = False, wrapper: Sequence[str] = ()
    ) -> None:
        super().__init__()
        self.binary, self.has_key = os.path.realpath(binary), has_key
        self.home = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.addresses = free_addresses(count)
        self.env = {"PATH": os.environ["PATH"], "HOME": str(self.home), "PRKDB_SERVER": ",".join(self.addresses)}
        self.env |= TIMEOUTS
        self.nodes = []
        for number, address in enumerate(self.addresses, 1):
            peers = ",".join(f"{other}={at}" for other, at in enumerate(self.addresses, 1) if other != number)
            own = ["--node-id", str(number), *(["--peers", peers] if peers else []), *options]
            node = Node(binary, self.home, *own, name=f"node{number}", listen=address, env=self.env, wrapper=wrapper)
            self.callback(node.kill)
            self.nodes.append(node)

    def __enter__(self) -> Self:
        """Starts all nodes and waits until they are ready."""
        try:
            if self.has_key:
                self.run("auth init")
                self.env["PRKDB_CLUSTER_KEY"] = str(self.home / "cluster.key")
            for node in self.nodes:
                node.start()
            for node in self.nodes:
                node.ready()
        except BaseException:
            self.close()
            raise
        return self

    def spawn(self, *command: str, stdout: int = subprocess.PIPE) -> subprocess.Popen[str]:
        """Starts a process that ends with the cluster."""
        process = subprocess.Popen(command, cwd=self.home, env=self.env, stdout=stdout, text=True)
        self.callback(kill, process)
        return process

    def attempt(self, line: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a prkdb command that may fail."""
        command = [self.binary, *shlex.split(line)]
        return subprocess.run(command, cwd=self.home, env=self.env, input=stdin, capture_output=True, text=True)

    def run(self, line: str, stdin: str = "") -> str:
        """Runs a prkdb command that must succeed, and returns its output."""
        done = self.attempt(line, stdin)
        if done.returncode:
            raise SystemExit(f"FAILED: prkdb {line}: exit code {done.returncode}\n{done.stderr}")
        return done.stdout

    def bench(self, line: str) -> float:
        """Runs `prkdb bench` as soon as the machine is quiet, and returns its first figure."""
        for _ in range(BUSY_TRIES):
            try:
                return float(json.loads(self.run(f"-q -o json bench {line}"))["figures"][0]["value"])
            except SystemExit as error:
                if "busy" not in str(error):
                    raise
                time.sleep(1)
        raise SystemExit(f"FAILED: bench {line}: the machine stays busy; stop what else runs")
