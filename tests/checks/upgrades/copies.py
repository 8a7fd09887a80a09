"""Backups, archives and mirrors that one release writes and the other one reads."""

import contextlib
from collections.abc import Iterator

from combinations.table import COMPACT, RANGES, same
from lib.nodes import TIME_LIMIT_SECONDS, expect, wait_until

from .fleet import REFUSED, UNSUPPORTED, Case, Fleet
from .routes import Route, Steps


def stages(fleet: Fleet) -> Steps:
    """Runs the old, the new and the old release."""
    yield
    fleet.switch(fleet.new)
    yield
    fleet.switch(fleet.old)
    yield


situation = Route("copies", stages, options="--archive {archive} --archive-interval 1h")
mirrors = Route("copies", stages)
ROUTES = [situation, mirrors]


@contextlib.contextmanager
def restored(case: Case, binary: str, line: str) -> Iterator[Case]:
    """Restores a directory with a binary, and starts it with that binary. Checks the keys."""
    with contextlib.closing(Fleet(case.fleet.binaries, binary)) as fleet:
        with case.fleet.client(binary):
            case.run(f"{line} --data-dir {fleet.nodes[0].dir}")
        fleet.nodes[0].start().ready()
        copy = at(case, fleet)
        copy.check_everywhere()
        yield copy


def at(case: Case, fleet: Fleet) -> Case:
    """Returns the record of a copy in another cluster."""
    copy = case.at(fleet)
    copy.fleet = fleet
    return copy


@situation
def old_backup_is_restored_by_the_new_release_and_goes_back(case: Case) -> None:
    """The offsets continue after the gap."""
    case.create()
    case.old("backup create old.backup")
    with restored(case, case.fleet.new, "backup restore old.backup") as copy:
        copy.put("a")
        copy.fleet.switch(case.fleet.old)
        copy.load("bcmnoxyz")
        copy.check_everywhere()
        same(sum(it["offset"] > 10**12 for it in copy.log()), 9)


@situation
def backup_of_an_old_node_by_the_new_client_is_restored_by_the_old_release(case: Case) -> None:
    """The package has replaced the command before the backup was taken. The restored node is upgraded again."""
    case.create()
    case.run("backup create new-client.backup --compress zstd")
    with restored(case, case.fleet.old, "backup restore new-client.backup") as copy:
        copy.put("a")
        copy.fleet.switch(case.fleet.new)
        copy.check()


@situation
def backup_of_a_cleaned_node_is_restored_by_the_old_release(case: Case) -> Steps:
    """The old client takes the backup."""
    case.create(f"{RANGES} {COMPACT}")
    case.split(0, "m")
    yield
    case.night()
    case.erase()
    case.old("backup create cleaned.backup")
    case.old("backup verify cleaned.backup")
    with restored(case, case.fleet.old, "backup restore cleaned.backup") as copy:
        copy.night()
        copy.check()


@situation
def old_client_restores_a_collection_to_its_used_name(case: Case) -> Steps:
    """The backup is from before the upgrade."""
    case.create()
    case.old("backup create used.backup")
    yield
    case.old("collection drop {} --confirm {}")
    case.old("backup restore used.backup --collection {}")
    case.check_everywhere()
    yield
    case.night()
    case.check_everywhere()


@situation
def new_client_restores_a_collection_into_an_old_node(case: Case) -> Steps:
    """The backup is from the new release."""
    case.create()
    yield
    case.night()
    case.run("backup create later.backup")
    yield
    case.run("collection drop {} --confirm {}")
    case.run("backup restore later.backup --collection {}")
    case.check_everywhere()


@situation
def rotation_counts_the_backups_of_both_clients(case: Case) -> Steps:
    """Each client removes the backups of the other."""
    for _ in range(2):
        for _ in case.each_client():
            wait_until("the rotation succeeds", lambda: case.attempt("backup rotate rotated --keep 1").returncode == 0)
            same(len(list((case.cluster.home / "rotated").glob("*.backup"))), 1)
        yield


@situation
def archive_continues_through_the_upgrade_and_the_way_back(case: Case) -> Steps:
    """Both releases restore its newest point, which has segments of both."""
    case.create(COMPACT)
    case.run("archive sync")
    yield
    case.night()
    case.erase()
    case.run("archive sync")
    yield
    case.sync("ab", "c")
    case.run("archive sync")
    for binary in case.each_client():
        case.run("archive verify")
        with restored(case, binary, f"archive restore {case.fleet.archive}"):
            pass


@situation
def old_release_is_not_started_by_a_restore_of_the_new_level(case: Case) -> None:
    """The restore or the start fails, and the new release can still restore that backup."""
    with Fleet(case.fleet.binaries, case.fleet.new) as fleet:
        source = at(case, fleet)
        source.create()
        fleet.add_standby(fleet.new)
        fleet.await_level()
        source.old("backup create raised.backup")
        with contextlib.closing(Fleet(fleet.binaries, fleet.old)) as target:
            node = target.nodes[0]
            code = source.try_old(f"backup restore raised.backup --data-dir {node.dir}").returncode
            expect((code or node.start().process.wait(TIME_LIMIT_SECONDS)) in (REFUSED, UNSUPPORTED), "it is not refused")
        with restored(source, fleet.new, "backup restore raised.backup"):
            pass


def copy_mirror(case: Case, fleet: Fleet, binary: str, command: str = "run --exit-at-end") -> Case:
    """Runs a mirror command with a binary, and checks the target."""
    target = at(case, fleet)
    with fleet.client(binary):
        target.run(f"mirror {command} {case.name} --source-server {case.fleet.addresses[0]}")
    target.check()
    return target


def follow(case: Case, first: str) -> Steps:
    """Copies with both clients at each stage of the source, and changes the target's release before the promotion."""
    fleet = case.cluster.enter_context(Fleet(case.fleet.binaries, first))
    case.create(COMPACT)
    for stage in range(2):
        for binary in fleet.binaries:
            case.sync("abx", "cm"[stage])
            copy_mirror(case, fleet, binary)
        yield
    fleet.switch(fleet.new if first == fleet.old else fleet.old)
    case.put("q")
    target = copy_mirror(case, fleet, first, "promote --yes")
    target.night()
    target.check_everywhere()
    fleet.close()


@mirrors
def old_mirror_follows_and_is_promoted_after_its_upgrade(case: Case) -> Steps:
    """The old client promotes it."""
    return follow(case, case.fleet.old)


@mirrors
def new_mirror_follows_and_is_promoted_after_its_way_back(case: Case) -> Steps:
    """The new client promotes it."""
    return follow(case, case.fleet.new)


@mirrors
def old_mirror_copies_a_collection_with_a_used_name(case: Case) -> Steps:
    """The source's offsets begin at a million."""
    case.create()
    yield
    case.run("collection drop {} --confirm {}")
    case.keys = {}
    case.create()
    with Fleet(case.fleet.binaries, case.fleet.old) as fleet:
        for binary in fleet.binaries:
            case.night()
            copy_mirror(case, fleet, binary)
            case.put("bny")


@mirrors
def new_mirror_crosses_the_gap_of_a_restored_old_source(case: Case) -> None:
    """The old source does not report its gaps."""
    case.create()
    case.old("backup create gap.backup")
    with (
        restored(case, case.fleet.old, "backup restore gap.backup --offset-gap") as source,
        Fleet(case.fleet.binaries, case.fleet.new) as fleet,
    ):
        copy_mirror(source, fleet, fleet.new)
        source.night()
        copy_mirror(source, fleet, fleet.new)
        source.run(f"diff {case.name} {case.name} --target-server {fleet.addresses[0]}")


@mirrors
def promotion_with_a_retention_waits_for_the_upgrade_of_the_target(case: Case) -> None:
    """The old target cannot tell which unread records the retention would remove."""
    case.old("collection create {} --no-index --retention 30d")
    case.produce(2)
    case.consume()
    unread = case.produce(2)
    with Fleet(case.fleet.binaries, case.fleet.old) as fleet:
        target, source = at(case, fleet), f"{case.name} --source-server {case.fleet.addresses[0]}"
        target.run(f"mirror run {source} --exit-at-end")
        done = target.attempt(f"mirror promote {source} --yes")
        expect(done.returncode in (REFUSED, UNSUPPORTED), f"exit code {done.returncode}\n{done.stderr}")
        fleet.switch(fleet.new)
        target.run(f"mirror promote {source} --yes")
        same(target.consume(), sorted(unread))
