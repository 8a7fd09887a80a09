"""The files that only the new release writes beside a checkpoint do no harm on the way back, or after the next upgrade."""

from combinations.damage import load
from combinations.deletions import Stale
from combinations.sums import LARGE, check_reads, checkpoint, remove, sums_files
from combinations.table import COMPACT
from lib.nodes import expect

from .fleet import Case
from .routes import Route, Steps
from .single import stages

situation = Route("indexes", stages)
removals = Route("indexes", stages)
ROUTES = [situation, removals]


@situation
def large_index_keeps_its_keys_when_the_old_release_writes_a_checkpoint(case: Case) -> Steps:
    """The old release does not remove the file of checksums, so the new release finds an outdated file."""
    case.old(f"collection create {case.name} --partitions 1 {COMPACT}")
    load(case, LARGE)
    case.old("snapshot create")
    yield
    load(case, LARGE[:100])
    earlier = checkpoint(case)
    yield
    remove(case, LARGE[:10])
    load(case, [*LARGE[20:120], *(f"new-{number}" for number in range(10))])
    case.old("snapshot create")
    expect(case.scan() == case.keys, "the scan differs from the written keys")
    yield
    load(case, LARGE[200:300])
    checkpoint(case)
    expect(earlier not in sums_files(case), "the outdated file remains")
    check_reads(case)


@removals
def readers_are_told_after_the_old_release_has_raised_the_tombstone_retention(case: Case) -> Steps:
    """The new release removed the tombstone before the way back."""
    yield
    stale = Stale(case)
    yield
    case.old("collection alter {} --tombstone-retention 30d --yes")
    yield
    stale.are_told()
