#!/usr/bin/env python3
"""Measures PrkDB beside Apache Kafka, Valkey, etcd, SQLite, kcat and the bare disk, on loopback.

It fetches and builds what it needs. A run without names writes the tables and the chart of the README and of
docs/benchmarks; any other run only prints. It needs a quiet machine, 40 GB of disk, a C compiler, Go, a JDK with
Maven, micromamba, curl, kcat, sqlite3 and zstd.

--goals compares the first build's median ratios with their limits; a missed goal does not change the exit code.
The goals get-three and embedded are relative to version 0.1.5: pass its binary as --other,
and a build of benches/peers with its library as --other-stores.

Exit codes: 0 if all went well, 1 if something failed, 2 for wrong options, 130 if interrupted.
"""

import argparse
import datetime
import signal
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from comparison import goals, pages, programs, rounds
from comparison.catalogue import COMPARISONS
from comparison.loads import Setup
from comparison.programs import PROJECT, Failure, say
from comparison.results import Results
from comparison.tables import NOT_MEASURED

SCALE_MIN, SCALE_MAX = 0.01, 1


def arguments() -> argparse.Namespace:
    """Reads and checks the command line."""
    listed = "".join(f"\n  {name:15}{each.about}: {', '.join(each.sides)}" for name, each in COMPARISONS.items())
    aims = "".join(
        f"\n  {name:15}{ratio.label}: at {'most' if ratio.is_upper_limit else 'least'} {ratio.limit:g}"
        for name, goal in goals.GOALS.items()
        for ratio in goal.ratios
    )
    epilog = f"comparisons, and their sides:{listed}\n\ngoals:{aims}"
    parser = argparse.ArgumentParser(description=__doc__, epilog=epilog, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("names", nargs="*", metavar="COMPARISON", help="comparisons to run [default: all that the docs show]")
    add("--goals", nargs="*", metavar="GOAL", help="measure only these goals of speed, and print their table [default: all]")
    add("--binary", type=Path, metavar="FILE", help="build of PrkDB [default: build one]")
    add("--profile", choices=["dist", "release"], default="dist", help="profile to build without --binary [default: dist]")
    add("--other", type=Path, metavar="FILE", help="second build, measured in the same rounds and never published")
    add("--stores", type=Path, metavar="FILE", help="build of benches/peers [default: build one if it is needed]")
    add("--other-stores", type=Path, metavar="FILE", help="build of benches/peers with the second build's library")
    add("--label", metavar="TEXT", help="how the docs describe --binary, such as its profile and commit")
    add("--rounds", type=int, default=3, metavar="N", help="number of rounds; the longest loads have one [default: 3]")
    add("--sides", type=lambda text: text.split(","), default=[], metavar="A,B", help="sides to run [default: all]")
    add("--scale", type=float, default=1, metavar="X", help=f"factor for all times and sizes, from {SCALE_MIN} [default: 1]")
    add("--dir", type=Path, default=PROJECT / "target/figures", help="folder on the disk to measure [default: target/figures]")
    add("--results", type=Path, metavar="FILE", help="file for the raw results [default: DIR/TIME.json]")
    add(
        "--publish",
        type=Path,
        nargs="+",
        metavar="FILE",
        help="write the docs from saved results; later files repeat comparisons with the same binary and machine",
    )
    add("--update", action="store_true", help="with --publish: replace only the sides in these files, and keep all others")
    args = parser.parse_args()
    if args.update and not args.publish:
        parser.error("--update needs --publish, and the saved results of the sides that you have repeated")
    if args.goals is not None:
        if args.names or args.sides or args.publish:
            parser.error("--goals chooses its own comparisons and sides, and publishes nothing")
        if unknown := [name for name in args.goals if name not in goals.GOALS]:
            parser.error(f"there is no goal {unknown[0]}: choose from {', '.join(goals.GOALS)}")
        args.goals = args.goals or list(goals.GOALS)
    if unknown := [name for name in args.names if name not in COMPARISONS]:
        parser.error(f"there is no comparison {unknown[0]}: choose from {', '.join(COMPARISONS)}")
    sides = dict.fromkeys(side for name in args.names or COMPARISONS for side in COMPARISONS[name].sides)
    if unknown := [side for side in args.sides if side not in sides]:
        parser.error(f"these comparisons have no side {unknown[0]}: choose from {', '.join(sides)}")
    if args.rounds < 1 or not SCALE_MIN <= args.scale <= SCALE_MAX:
        parser.error(f"--rounds must be at least 1, and --scale from {SCALE_MIN} to {SCALE_MAX}")
    for binary in args.binary, args.other, args.stores, args.other_stores:
        if binary and not binary.is_file():
            parser.error(f"there is no file {binary}: specify a program that you have built")
    return args


def publish(files: list[Path], is_update: bool = False) -> None:
    """Writes the docs from saved results."""
    results, *later = map(Results.read, files)
    for each in later:
        results = results.completed_by(each)
    print(pages.report(results))
    if is_update:
        results = pages.updated(Results.read(PROJECT / pages.RESULTS_FILE), results)
    pages.publish(results, PROJECT)
    say(f"wrote {', '.join([*pages.PAGES, pages.CHART_FILE, pages.RESULTS_FILE])}")
    if gaps := [name for name, text in pages.blocks(results).items() if NOT_MEASURED in text]:
        say(f"warning: these tables have cells that say '{NOT_MEASURED}': {', '.join(gaps)}")


def measure(args: argparse.Namespace) -> None:
    """Runs comparisons, and publishes a run of all."""
    needed = goals.needed_sides(args.goals or [])
    names = args.names or list(needed)
    needs_stores = any(name.startswith("embedded") for name in names)
    stores = (args.stores or programs.build_stores()).resolve() if needs_stores else None
    setup = Setup((args.binary or programs.build_prkdb(args.profile)).resolve(), args.scale, stores=stores)
    file = args.results or args.dir / f"{datetime.datetime.now():%Y-%m-%d-%H%M%S}.json"
    other = args.other and args.other.resolve()
    other_stores = args.other_stores and args.other_stores.resolve()
    plan = rounds.Plan(names, args.sides, args.rounds, setup, other, file, needed, other_stores)
    programs.prepare(plan.needs("etcd"))
    args.dir.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=args.dir.resolve()) as folder:
        # All servers keep their data there.
        tempfile.tempdir = folder
        results, began = rounds.new_results(setup, is_built=not args.binary), time.monotonic()
        results.build = args.label or results.build
        say(f"the raw results go to {file}")
        failed = rounds.measure(plan, results)
    say(f"== all: {time.monotonic() - began:.0f} s")
    if args.goals:
        print(goals.table(results, args.goals))
    elif args.names or args.sides or args.scale != 1 or pages.incomplete(results) or failed:
        print(pages.report(results))
    else:
        publish([file])
    if failed and args.goals:
        raise Failure(f"{' '.join(failed)} failed, see above")
    if failed:
        raise Failure(f"{' '.join(failed)} failed, see above. Repeat them with the same binary, then `--publish {file} NEW`")


def main() -> int:
    """Returns the exit code."""
    args = arguments()
    for number in signal.SIGTERM, signal.SIGHUP:
        # As after Ctrl-C, the servers are stopped and their data is removed.
        signal.signal(number, signal.default_int_handler)
    try:
        if args.publish:
            publish(args.publish, args.update)
        else:
            measure(args)
    except (Failure, OSError, ValueError) as error:
        say(f"compare.py: {error}")
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
