"""An application that keeps its own record of the writes that the cluster has acknowledged."""

import copy
from dataclasses import dataclass, field

from lib.nodes import expect

from .hosts import Host

AS_SHOP = "unset PRKDB_CLUSTER_KEY; [ ! -e /share/shop.token ] || export PRKDB_TOKEN_FILE=/share/shop.token\n"


@dataclass
class State:
    """The keys, the events, and the events that a group has processed."""

    keys: dict[str, str] = field(default_factory=dict)
    events: set[str] = field(default_factory=set)
    processed: set[str] = field(default_factory=set)


class Ledger:
    """Writes with the token of an ordinary user, and compares a cluster with what was acknowledged."""

    def __init__(self, host: Host) -> None:
        self.host, self.state, self.round = host, State(), 0
        # Every position that a reader has seen, including those of events that were lost afterwards.
        self.positions: dict[str, str] = {}

    def create(self, has_user: bool = True) -> None:
        """Creates the collections and the user, and writes the first records."""
        self.host.run("prkdb collection create shop.orders; prkdb collection create shop.events --no-index --partitions 2")
        if has_user:
            self.create_user()
        self.write()
        self.process()
        self.write()

    def create_user(self) -> None:
        """Creates the application's user, and stores its token."""
        self.host.run("prkdb user create shop --role 'writer:shop.*' | install -m 600 /dev/stdin /share/shop.token")

    def write(self) -> None:
        """Adds keys and events, overwrites a key, and deletes a key of the round before."""
        self.round += 1
        keys = {f"order-{self.round}-{n}": f"paid-{n}" for n in range(6)} | {"total": f"round-{self.round}"}
        events, gone = {f"event-{self.round}-{n}" for n in range(4)}, f"order-{self.round - 1}-0"
        lines = " ".join(f"{key},{value}" for key, value in keys.items())
        script = f"printf '%s\\n' {lines} | prkdb batch-put -q -c shop.orders --format delimited --no-header-row\n"
        script += f"printf '%s\\n' {' '.join(events)} | prkdb produce -q shop.events --format lines\n"
        script += f"prkdb delete -q -c shop.orders {gone}\n" if self.state.keys.pop(gone, None) else ""
        self.host.run(AS_SHOP + script)
        self.state.keys |= keys
        self.state.events |= events
        self.read_events()

    def read_events(self) -> list[str]:
        """Returns all events, and fails if a position has had another event before."""
        rows = self.host.run(AS_SHOP + r"prkdb consume shop.events --exit-at-end -f '%p:%o,%v\n'").split()
        for position, event in (row.split(",") for row in rows):
            expect(self.positions.setdefault(position, event) == event, f"{event} reuses the offset {position}")
        return [row.split(",")[1] for row in rows]

    def process(self) -> None:
        """Fails unless the group gets exactly the events that it has not processed."""
        got = self.host.run(AS_SHOP + r"prkdb consume shop.events -g shop.billing --commit-on-write --exit-at-end -f '%v\n'")
        wanted = sorted(self.state.events - self.state.processed)
        expect(sorted(got.split()) == wanted, f"the group got {got.split()} instead of {wanted}")
        self.state.processed |= self.state.events

    def compare(self, options: str = "") -> None:
        """Fails unless a scan with these options returns exactly the acknowledged keys."""
        rows = self.host.run(f"{AS_SHOP}prkdb scan -c shop.orders -o csv --no-headers --columns key,value {options}").split()
        wanted = sorted(f"{key},{value}" for key, value in self.state.keys.items())
        expect(sorted(rows) == wanted, f"the keys differ: {set(rows) ^ set(wanted)}")

    def check(self) -> None:
        """Compares the keys, the events and the group's offsets, and then checks that the cluster accepts new writes."""
        self.compare()
        events = self.read_events()
        expect(sorted(events) == sorted(self.state.events), f"the events differ: {events} and {self.state.events}")
        self.write()
        self.process()

    def refused(self) -> None:
        """Fails if the cluster acknowledges a write, or serves a linearizable read."""
        self.host.fails(AS_SHOP + "prkdb get -c shop.orders total --timeout 2s")
        self.host.fails(AS_SHOP + "prkdb put -c shop.orders total " + self.state.keys["total"] + " --timeout 2s")

    def mark(self) -> State:
        """Returns the current state. Assign it to `state` when the later writes are expected to be lost."""
        return copy.deepcopy(self.state)
