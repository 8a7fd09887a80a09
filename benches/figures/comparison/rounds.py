"""Runs comparisons in alternating rounds."""

import contextlib
import dataclasses
import datetime
import functools
import hashlib
import itertools
import os
import re
import tempfile
import time
from pathlib import Path

from . import programs, servers
from .catalogue import COMPARISONS, OWN_SIDES, OWN_STORES, UNPUBLISHED, warm_up_jvm
from .loads import Load, Setup
from .programs import PROJECT, Failure, run, say
from .results import OTHER, Figures, Results

QUIET_SAMPLE_SECONDS, QUIET_SECONDS_MAX, QUIET_IDLE_SHARE = 0.1, 1, 0.8
# lib.nodes reports a node's failure by SystemExit.
FAILURES = (Exception, SystemExit)


@dataclasses.dataclass(frozen=True)
class Plan:
    """What to measure."""

    # Comparisons; none means all that are published.
    names: list[str]
    # Sides; none means all.
    sides: list[str]
    rounds: int
    setup: Setup
    other: Path | None
    file: Path
    # Sides of single comparisons, in place of `sides`.
    sides_of: dict[str, set[str]] = dataclasses.field(default_factory=dict)
    other_stores: Path | None = None

    def comparisons(self) -> dict[str, list[str]]:
        """Returns the comparisons to run, with their sides."""
        names = self.names or COMPARISONS.keys() - UNPUBLISHED
        wanted = {name: self.sides_of.get(name, self.sides) for name in COMPARISONS if name in names}
        return {name: [side for side in COMPARISONS[name].sides if side in sides or not sides] for name, sides in wanted.items()}

    def needs(self, system: str) -> bool:
        """Returns whether any side runs this peer."""
        return any(side.startswith(system) for sides in self.comparisons().values() for side in sides)


def new_results(setup: Setup, is_built: bool) -> Results:
    """Describes the machine and the programs."""
    model = re.findall(r"model name\s*: (.*)", processors := Path("/proc/cpuinfo").read_text()) or [os.uname().machine]
    cores = f"{len(os.sched_getaffinity(0))} {'virtual ' if 'hypervisor' in processors else ''}cores"
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    filesystem = run("df", "--output=fstype", tempfile.gettempdir()).split()[-1]
    if filesystem in ("tmpfs", "ramfs"):
        raise Failure(f"{tempfile.gettempdir()} is in memory, where a sync does nothing: name a folder on a disk with --dir")
    kernel = ".".join(os.uname().release.split(".")[:2])
    folder = setup.binary.parent.name
    build = f"the profile `{folder}`" if folder in ("dist", "release") else "a given binary"
    if is_built:
        with contextlib.suppress(Failure):
            build += " of commit " + run("git", "-C", PROJECT, "describe", "--always", "--dirty", "--abbrev=8").strip()
    return Results(
        date=datetime.date.today().isoformat(),
        machine=f"{cores} ({model[0].strip()}), {memory:.0f} GiB of memory, {filesystem}, Linux {kernel}",
        build=build,
        binary_sha256=hashlib.sha256(setup.binary.read_bytes()).hexdigest(),
        versions=programs.versions(),
        scale=setup.scale,
    )


def settle(seconds: float) -> bool:
    """Waits for the disk and the processors to finish the load before. Returns whether they did in time."""

    def ticks() -> list[int]:
        return [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]

    os.sync()
    end = time.monotonic() + seconds
    while True:
        before = ticks()
        time.sleep(QUIET_SAMPLE_SECONDS)
        spent = [after - then for after, then in zip(ticks(), before, strict=True)]
        is_quiet = spent[3] >= QUIET_IDLE_SHARE * sum(spent)
        if is_quiet or time.monotonic() > end:
            return is_quiet


def attempt(label: str, load: Load, setup: Setup) -> Figures:
    """Runs a load once. A load that fails has no figures."""
    began = time.monotonic()
    busy = "" if settle(QUIET_SECONDS_MAX * setup.scale) else ", on a busy machine"
    try:
        figures = {name: round(value, 4) for name, value in load(setup).items()}
    except FAILURES as error:
        say(f"{label}: FAILED: {error}")
        return {}
    shown = " ".join(f"{name}={value:.6g}" for name, value in figures.items())
    say(f"{label}: {shown} ({time.monotonic() - began:.1f} s{busy})")
    return figures


def compare(name: str, plan: Plan, setup: Setup, results: Results) -> None:
    """Runs all rounds of one comparison, every second one in reverse order, and saves the results after each load."""
    comparison, began = COMPARISONS[name], time.monotonic()
    turns = []
    for side in plan.comparisons()[name]:
        turns.append((side, comparison.sides[side], setup))
        if plan.other and side in OWN_SIDES:
            turns.append((side + OTHER, comparison.sides[side], dataclasses.replace(setup, binary=plan.other)))
        if plan.other_stores and side in OWN_STORES:
            turns.append((side + OTHER, comparison.sides[side], dataclasses.replace(setup, stores=plan.other_stores)))
    if setup.brokers:
        # The side without syncs runs no other code of the broker.
        attempt(f"{name}, warm-up, kafka", comparison.warm_up or comparison.sides["kafka"], setup)
    sides = results.comparisons[name] = {side: [] for side, _, _ in turns}
    for number in range(1 if comparison.has_one_round else plan.rounds):
        for side, load, own_setup in turns[:: (-1) ** number]:
            sides[side].append(attempt(f"{name}, round {number + 1}, {side}", load, own_setup))
            results.write(plan.file)
    say(f"== {name}: {time.monotonic() - began:.0f} s")


def measure(plan: Plan, results: Results) -> list[str]:
    """Runs the plan, and returns the comparisons in which a load failed."""
    for count, neighbours in itertools.groupby(plan.comparisons(), lambda name: COMPARISONS[name].brokers):
        with contextlib.ExitStack() as stack:
            setup = plan.setup
            if count and plan.needs("kafka"):
                try:
                    setup = dataclasses.replace(setup, brokers=stack.enter_context(servers.kafka(count)))
                    attempt("Kafka, warm-up", functools.partial(warm_up_jvm, count), setup)
                except FAILURES as error:
                    say(f"Kafka: FAILED: {error}")
            for name in neighbours:
                compare(name, plan, setup, results)
    return [name for name, sides in results.comparisons.items() if not all(map(all, sides.values()))]
