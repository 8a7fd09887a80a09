"""An idempotent producer and a group in each client and protocol, while leaders are killed. PRKDB_KAFKA_KILLS sets how often.

A worker produces 0, 1, 2, ... until a line arrives on stdin. It prints `acked N`, `failed WHY`, `sent COUNT`,
`read PARTITION OFFSET N`, and `owner MEMBER takes|releases|loses PARTITION`.
"""

import collections
import os
import subprocess
import threading
from pathlib import Path

import pytest
from nodes import until

CLIENTS = Path(__file__).parent / "clients"
WORKERS = {
    "librdkafka": ["python", CLIENTS / "worker.py"],
    "java": ["java", CLIENTS / "Worker.java"],
    "franz-go": ["franz-worker"],
}
KILLS = int(os.environ.get("PRKDB_KAFKA_KILLS", "3"))


def final_owners(lines: list[str], has_expired: bool) -> dict[str, str]:
    """Checks that a partition has one owner at a time. Only an expired member may learn of its loss after a reassignment."""
    owners: dict[str, str] = {}
    displaced: set[tuple[str, str]] = set()
    for member, change, partition in map(str.split, lines):
        if (member, partition) in displaced:
            assert has_expired and change == "loses", f"partition {partition} had two owners: {lines}"
            displaced.remove((member, partition))
        elif change == "takes":
            if owners.get(partition, member) != member:
                displaced.add((owners[partition], partition))
            owners[partition] = member
        elif owners.get(partition) == member:
            del owners[partition]
    assert not displaced, f"partitions have two owners: {lines}"
    return owners


def test_overlap_is_accepted_only_as_the_loss_of_an_expired_member() -> None:
    overlap = ["a takes 0", "b takes 0"]
    assert final_owners([*overlap, "a loses 0"], True) == {"0": "b"}
    for rest, has_expired in [(["a loses 0"], False), (["a releases 0"], True), ([], True)]:
        with pytest.raises(AssertionError, match="two owners"):
            final_owners(overlap + rest, has_expired)


class Worker:
    def __init__(self, cluster, name, protocol, members):
        self.members = members
        self.cluster, self.name, self.lines = cluster, name, collections.defaultdict(list)
        cluster.prkdb(f"collection create {name} --no-index --partitions 3")
        command = [*WORKERS[name], cluster.bootstrap, name, protocol, str(members)]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        threading.Thread(target=self.listen, daemon=True).start()

    def listen(self):
        for line in self.process.stdout:
            kind, _, rest = line.strip().partition(" ")
            self.lines[kind].append(rest)

    def has_settled(self):
        shown = self.cluster.prkdb(f"consumer describe {self.name} --no-headers --columns current", code=None).split()
        has_commits = len(shown) == 3 and all(offset.isdigit() and offset != "0" for offset in shown)
        return has_commits and len(self.cluster.rows(f"consumer members {self.name}")) == self.members

    def read(self):
        return {int(line.split()[2]) for line in self.lines["read"]}

    def wait_for_progress(self):
        goal = set(range(len(self.lines["acked"]) + 30))
        until(f"{self.name} continues", lambda: self.lines["failed"] or self.read() >= goal)
        assert not self.lines["failed"]

    def settled_owner_lines(self):
        """Returns the changes of ownership, or None unless each partition now has exactly one owner."""
        lines = list(self.lines["owner"])
        last = {(member, partition): change for member, change, partition in map(str.split, lines)}
        owned = sorted(partition for (_, partition), change in last.items() if change == "takes")
        return lines if owned == ["0", "1", "2"] else None

    def check(self, settled_at, events=f"{KILLS} kills"):
        print(file=self.process.stdin, flush=True)
        count = int(until(f"{self.name} flushes", lambda: self.lines["sent"])[0])
        until(f"{self.name} reads everything", lambda: self.lines["failed"] or len(self.read()) == count)
        assert (self.lines["failed"], len(self.lines["acked"])) == ([], count)
        stored = self.cluster.rows(f"consume {self.name} --exit-at-end")
        # Record N goes to partition N % 3: a loss, a double or another order would shift the offsets.
        assert sorted((int(row["value"]), row["offset"]) for row in stored) == [(number, number // 3) for number in range(count)]
        later = self.lines["read"][settled_at:]
        assert not [line for line in later if line.split()[1] == "0"], "read from the beginning again"
        # An expired member may still have to report its loss, and its return causes a rebalance.
        changes = [] if self.name == "franz-go" else until(f"{self.name} has one owner per partition", self.settled_owner_lines)
        log = [line for node in self.cluster.nodes.values() for line in node.log.read_text().splitlines()]
        has_expired = any("session has expired" in line and self.name in line for line in log)
        owners = final_owners(changes, has_expired)
        assert len(owners) == 3 or self.name == "franz-go", "only that worker prints no owners"
        print(f"{self.name}: {count} records through {events}, {len(later) - len(set(later))} read twice")


@pytest.mark.parametrize(("protocol", "members", "names"), [("classic", 2, WORKERS), ("consumer", 3, ["librdkafka", "java"])])
def test_nothing_is_lost_doubled_or_read_from_the_beginning(start, request, protocol, members, names):
    cluster = start(3, "--shards=3")
    until("leaders on every node", lambda: cluster.prkdb("rebalance --wait -o json", code=None))
    workers = []
    for name in names:
        workers.append(Worker(cluster, name, protocol, members))
        request.addfinalizer(workers[-1].process.kill)
    for worker in workers:
        until(f"{worker.name} has its members and commits", worker.has_settled)
        worker.wait_for_progress()
    settled_at = [len(worker.lines["read"]) for worker in workers]
    for kill in range(KILLS):
        leader = until("a leader", lambda shard=1 + kill % 3: cluster.rows("shard list")[shard]["leader"])
        cluster.kill(leader)
        for worker in workers:
            worker.wait_for_progress()
        cluster.start(leader)
    for worker, lines in zip(workers, settled_at, strict=True):
        worker.check(lines)
