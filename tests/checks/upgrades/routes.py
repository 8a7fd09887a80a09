"""Takes a cluster through a sequence of versions, and runs situations at each stage.

A situation is a generator that yields to wait for the next stage, so that many situations share the same restarts. A situation
that never yields is an ordinary function.
"""

import traceback
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from combinations.groups import GROUPS_AT_ONCE
from lib.nodes import expect

from .fleet import Binaries, Case, Fleet

type Steps = Iterator[None]
type Situation = Callable[[Case], Steps | None]


def stay(_: Fleet) -> Steps:
    """Has only one stage."""
    yield


def steps_of(situation: Situation, case: Case) -> Steps:
    """Runs a situation of either kind."""
    yield from situation(case) or ()


@dataclass
class Route:
    """Situations that share a cluster. `stages` changes its nodes, and yields at each stage."""

    group: str
    stages: Callable[[Fleet], Steps] = stay
    nodes: int = 1
    options: str = ""
    has_key: bool = False
    starts_new: bool = False
    situations: list[Situation] = field(default_factory=list)

    def __call__(self, situation: Situation) -> Situation:
        """Adds a situation."""
        self.situations.append(situation)
        return situation

    def run(self, binaries: Binaries, names: Sequence[str]) -> list[str]:
        """Runs the named situations, and returns those that have failed."""
        chosen = [it for it in self.situations if not names or self.group in names or it.__name__ in names]
        if not chosen:
            return []
        first, failed = binaries.new if self.starts_new else binaries.old, []
        fleet = Fleet(binaries, first, self.nodes, self.options, self.has_key)
        running = {it.__name__: steps_of(it, Case(fleet, it.__name__)) for it in chosen}
        try:
            with fleet:
                for stage, _ in enumerate(self.stages(fleet)):
                    for name, steps in list(running.items()):
                        fleet.binary = binaries.new
                        try:
                            next(steps)
                        except StopIteration:
                            print(f"ok: {name}\n", end="", flush=True)
                            del running[name]
                        except (SystemExit, Exception) as error:
                            report(f"{name}, stage {stage}", error)
                            failed.append(name)
                            del running[name]
                    fleet.binary = binaries.new
                    if not running:
                        break
                expect(not running, "there is no further stage")
        except (SystemExit, Exception) as error:
            report(f"{self.group}, between two stages", error)
        return failed + list(running)


def report(place: str, error: BaseException) -> None:
    """Prints a failure, with the lines that have led to it."""
    frames = [it for it in traceback.extract_tb(error.__traceback__) if "/upgrades/" in it.filename]
    lines = " ".join(f"{it.filename.rpartition('/')[2]}:{it.lineno}" for it in frames if it.filename != __file__)
    print(f"{place} ({lines}): {error if isinstance(error, SystemExit) else repr(error)}\n", end="", flush=True)


def run(routes: Sequence[Route], binaries: Binaries, names: Sequence[str]) -> None:
    """Runs the named groups and situations, or all of them."""
    known = {route.group for route in routes} | {it.__name__ for route in routes for it in route.situations}
    expect(known.issuperset(names), f"unknown names: {sorted(set(names) - known)}")
    with ThreadPoolExecutor(GROUPS_AT_ONCE) as pool:
        failed = [name for found in pool.map(lambda route: route.run(binaries, names), routes) for name in found]
    expect(not failed, ", ".join(failed))
