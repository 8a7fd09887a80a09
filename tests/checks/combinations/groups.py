"""Runs groups of situations. Each situation gets the nodes of its group, and a collection of its own."""

import subprocess
import tempfile
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from lib.nodes import Cluster, expect

from .table import Table

SMALL = ("--segment-bytes", "1MiB")
# A group spends most of its time waiting for a disk or a retention.
GROUPS_AT_ONCE = 3

type Situation = Callable[[Table], None]


@dataclass
class Group:
    """Situations that share a cluster. `{vault}` in an option stands for an empty directory."""

    name: str
    options: str = ""
    nodes: int = 1
    has_second_cluster: bool = False
    has_key: bool = False
    situations: list[Situation] = field(default_factory=list)

    def __call__(self, situation: Situation) -> Situation:
        """Adds a situation."""
        self.situations.append(situation)
        return situation

    def run_until_failure(self, binary: str, waiting: list[Situation]) -> str | None:
        """Takes situations from a list, and returns the name of the first that fails. Its nodes may then be in any state."""
        with (
            tempfile.TemporaryDirectory() as vault,
            Cluster(binary, self.nodes, *SMALL, *self.options.format(vault=vault).split(), has_key=self.has_key) as cluster,
        ):
            second = cluster.enter_context(Cluster(binary, 1, *SMALL)) if self.has_second_cluster else cluster
            while waiting:
                situation = waiting.pop(0)
                try:
                    situation(Table(cluster, situation.__name__, second))
                except (SystemExit, subprocess.TimeoutExpired) as error:
                    print(f"{situation.__name__}: {error}\n", end="", flush=True)
                    return situation.__name__
                print(f"ok: {situation.__name__}\n", end="", flush=True)
        return None


def run(groups: Sequence[Group], binary: str, names: Sequence[str]) -> None:
    """Runs the named groups and situations, or all of them."""
    known = {group.name for group in groups} | {it.__name__ for group in groups for it in group.situations}
    expect(known.issuperset(names), f"unknown names: {sorted(set(names) - known)}")
    failed = []

    def run_group(group: Group) -> None:
        waiting = [it for it in group.situations if not names or group.name in names or it.__name__ in names]
        while waiting:
            if name := group.run_until_failure(binary, waiting):
                failed.append(name)

    with ThreadPoolExecutor(GROUPS_AT_ONCE) as pool:
        list(pool.map(run_group, groups))
    expect(not failed, ", ".join(failed))
