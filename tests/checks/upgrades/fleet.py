"""A cluster whose nodes and clients can each run either release, and a collection in it."""

import contextlib
import json
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple, Self

from combinations.groups import SMALL
from combinations.table import Row, Table, rows, same
from lib.nodes import TIME_LIMIT_SECONDS, Cluster, Node, expect, free_addresses, wait_until

OLD_LEVEL = 10
NEW_LEVEL = 11
REFUSED = 7
UNSUPPORTED = 14


class Binaries(NamedTuple):
    """The previous release and this one."""

    old: str
    new: str


class Fleet(Cluster):
    """Nodes that start with one binary. Commands use the new binary, except inside of `client`."""

    def __init__(self, binaries: Binaries, first: str, count: int = 1, options: str = "", has_key: bool = False) -> None:
        super().__init__(first, count, *SMALL, has_key=has_key)
        self.binaries, self.binary = binaries, binaries.new
        self.old, self.new = binaries
        self.archive = f"file://{self.home}/vault"
        (self.home / "vault").mkdir()
        self.shared = options.format(archive=self.archive).split()
        self.brokers = free_addresses(count)
        for node, broker in zip(self.nodes, self.brokers, strict=True):
            node.options += [*self.shared, "--kafka", broker]

    def __enter__(self) -> Self:
        """Starts the nodes. An old cluster stores its feature level shortly after its first start, and the upgrade needs it."""
        super().__enter__()
        if len(self.nodes) > 1:
            self.await_level(OLD_LEVEL)
        return self

    @contextlib.contextmanager
    def client(self, binary: str) -> Iterator[None]:
        """Runs the commands of a block with a binary."""
        before, self.binary = self.binary, binary
        try:
            yield
        finally:
            self.binary = before

    def rows(self, line: str) -> list[Row]:
        """Returns the rows that a command lists."""
        return rows(self.run(f"{line} -o ndjson"))

    def extra(self, binary: str, number: int, *options: str) -> Node:
        """Starts a further node with an empty directory, and does not wait for it."""
        own = "--node-id", str(number), *SMALL, *self.shared, "--kafka", free_addresses(1)[0], *options
        node = Node(binary, self.home, *own, name=f"node{number}", listen=free_addresses(1)[0], env=self.env)
        self.callback(node.kill)
        self.nodes.append(node)
        return node.start()

    def add_standby(self, binary: str, number: int = 101) -> Node:
        """Adds a standby, and waits until it has caught up."""
        node = self.extra(binary, number, "--standby").ready()
        self.insist(f"replication add {node.server} --wait")
        self.await_level(OLD_LEVEL)
        return node

    def lose(self, *nodes: Node) -> None:
        """Kills nodes that do not return."""
        for node in nodes:
            node.kill()
            self.nodes.remove(node)
        self.env["PRKDB_SERVER"] = ",".join(node.server for node in self.nodes)

    def insist(self, line: str) -> None:
        """Repeats a command while it is refused, which an election or a late report can cause."""

        def is_accepted() -> bool:
            done = self.attempt(line)
            expect(done.returncode in (0, REFUSED), f"prkdb {line}: exit code {done.returncode}\n{done.stderr}")
            return done.returncode == 0

        wait_until(f"prkdb {line} succeeds", is_accepted)

    def switch(self, binary: str, *nodes: Node, kills: bool = False) -> None:
        """Restarts one node after the other with a binary, as the guide says. Without nodes, it restarts all."""
        for node in nodes or self.nodes:
            node.kill() if kills else node.stop()
            node.binary = binary
            node.start().ready()
            self.run(f"health --ready --node {node.server} --wait 2m")

    def lead(self, number: int) -> None:
        """Makes a node the leader of all shards."""
        self.insist(f"leader transfer --to {number}")

    def is_raised(self, level: int = NEW_LEVEL) -> bool:
        """Returns whether a leader has logged a feature level, which no command shows."""
        lines = (line for log in self.home.glob("*.log") for line in log.read_text(errors="replace").splitlines())
        return any("the level of the cluster is raised" in it and f'"level":{level}' in it for it in lines)

    def await_level(self, level: int = NEW_LEVEL) -> None:
        """Waits for a feature level, by default for the end of the upgrade."""
        wait_until(f"the cluster has feature level {level}", lambda: self.is_raised(level))

    def await_health(self) -> None:
        """Waits until `status` of both releases exits with code 0."""
        for binary in self.binaries:
            with self.client(binary):
                wait_until("the cluster is healthy", lambda: self.attempt("status").returncode == 0)


def http(node: Node, path: str, body: object = None, method: str | None = None) -> tuple[int, Any]:
    """Sends a request to a node, and returns the status and the JSON document of the response."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://{node.http}/v1/{path}", data, method=method)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(request, timeout=TIME_LIMIT_SECONDS) as response:
            return response.status, json.load(response)
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.load(error)


def document(node: Node, path: str, body: object = None, method: str | None = None) -> Any:  # noqa: ANN401
    """Sends a request that must succeed, and returns the response."""
    status, found = http(node, path, body, method)
    expect(status in (200, 201), f"{path}: status {status}: {found}")
    return found


class Case(Table):
    """The collection of one situation."""

    def __init__(self, fleet: Fleet, name: str) -> None:
        super().__init__(fleet, name, fleet)
        self.fleet = fleet
        self.events: list[str] = []

    def old(self, line: str, code: int = 0) -> str:
        """Runs a command of the previous release."""
        with self.fleet.client(self.fleet.old):
            return self.run(line, code)

    def try_old(self, line: str) -> subprocess.CompletedProcess[str]:
        """Runs a command of the previous release that may fail."""
        with self.fleet.client(self.fleet.old):
            return self.attempt(line)

    def each_client(self) -> Iterator[str]:
        """Runs the body of a loop with the old client, and then with the new client."""
        for binary in self.fleet.binaries:
            self.fleet.binary = binary
            yield binary

    def load(self, keys: Iterable[str], options: str = "") -> str:
        """Writes new values with one `batch-put`, which both releases have. Returns its writer."""
        added = {key: self.new_value() for key in keys}
        lines = "".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in added.items())
        result = self.cluster.run(f"batch-put -c {self.name} --format jsonl -o json {options}", lines)
        self.keys = self.keys | added
        return str(json.loads(result).get("writer"))

    def produce(self, count: int, options: str = "") -> list[str]:
        """Appends events, and returns them."""
        added = [self.new_value() for _ in range(count)]
        self.cluster.run(f"produce {self.name} --format lines {options}", "\n".join(added) + "\n")
        self.events = self.events + added
        return added

    def check_events(self) -> None:
        """Checks that the log has each acknowledged event once."""
        same(sorted(record["value"] for record in self.log()), sorted(self.events))

    def consume(self) -> list[str]:
        """Reads and commits as the only member of a group. The output is a file, which both releases accept."""
        path = self.cluster.home / f"{self.name}.out"
        with path.open("w") as output:
            process = self.spawn("consume {} --group {} --exit-at-end -o ndjson", output.fileno())
        same(process.wait(TIME_LIMIT_SECONDS), 0)
        return sorted(record["value"] for record in rows(path.read_text()))

    def check_everywhere(self) -> None:
        """Checks the keys with both clients, and in the replica of each node."""
        for _ in self.each_client():
            self.check()
        for node in self.fleet.nodes:
            same(self.scan(f"-s {node.server} --consistency follower"), self.keys)
