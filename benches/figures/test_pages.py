"""Tests how compare.py turns results into the docs. They start no server."""

import dataclasses
import shutil
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock
from xml.etree import ElementTree

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from comparison import chart, goals, layout, pages, rounds, servers, tables
from comparison.catalogue import COMPARISONS, Comparison
from comparison.loads import Load, Setup
from comparison.programs import PROJECT, Failure
from comparison.results import OTHER, Figures, Results


def results_of(sides: dict[str, list[float | None]]) -> Results:
    """Returns a run of the comparison `get` with these rates. None is a round that failed."""
    get = {side: [{} if rate is None else {"rate": rate} for rate in rates] for side, rates in sides.items()}
    return Results("2026-01-02", "a machine", "a build", "abc", {"Valkey": "9.1.0"}, 1, {"get": get})


def whole_run() -> Results:
    """Returns a complete run in which every published figure is 1."""
    cells = [cell for table in layout.TABLES.values() for row in table.rows for cell in row[1:] if cell]
    figures = {figure: 1.0 for cell in cells for _, _, figure in tables.terms(cell)}
    comparisons = {name: {side: [figures] * 3 for side in each.sides} for name, each in COMPARISONS.items()}
    return dataclasses.replace(results_of({}), comparisons=comparisons)


class Cells(unittest.TestCase):
    """The figures in tables and in the chart."""

    def test_numbers_are_rounded(self) -> None:
        """No number has an exponent, or a point at its end."""
        shown = [tables.number(value) for value in (0, 0.0412, 0.996, 1.5, 99.96, 123.4, 31538, 1234567)]
        self.assertEqual(shown, ["0", "0.041", "1.00", "1.50", "100", "123", "31,500", "1,230,000"])

    def test_a_ratio_pairs_the_rounds(self) -> None:
        """A round that failed on one side does not shift the later ones."""
        results = results_of({"prkdb": [100, None, 900, 800], "valkey": [200, 50, 300, 100]})
        table = tables.Table(["", "a", "b", "c", "d"], [layout.row("x", "get", "prkdb prkdb/valkey - etcd", "rate")])
        row = tables.render(table, results).splitlines()[-1]
        self.assertEqual(row, "| x | 800 (100-900) | 3.00 (0.50-8.00) | | not measured |")

    def test_every_cell_names_sides_that_run(self) -> None:
        """A misspelt name would be published as not measured."""
        cells = [cell for table in layout.TABLES.values() for row in table.rows for cell in row[1:] if cell]
        cells += [bar.cell for panel in layout.CHART for bar in panel.bars]
        for cell in cells + [ratio.cell for goal in goals.GOALS.values() for ratio in goal.ratios]:
            for comparison, side, _ in tables.terms(cell):
                self.assertIn(side, COMPARISONS[comparison].sides, cell)
        for name, table in layout.TABLES.items():
            self.assertEqual({len(row) for row in table.rows}, {len(table.header)}, name)

    def test_bars_are_as_long_as_their_medians(self) -> None:
        """The scale begins at 0, and a title stays text."""
        panel = chart.Panel("a < b", layout.key_bars("get"))
        picture = ElementTree.fromstring(chart.render([panel], results_of({"prkdb": [1, 50, 60], "valkey": [100]})))
        widths = [int(bar.attrib["width"]) for bar in picture.findall(".//{*}rect")]
        self.assertEqual(widths, [chart.BAR_WIDTH // 2, chart.BAR_WIDTH, 0])
        self.assertIn("a < b", picture.itertext())


class Goals(unittest.TestCase):
    """The table of the goals, and the loads that they choose."""

    def verdict(self, goal: str, sides: dict[str, Figures]) -> str:
        """Returns the verdict on one round of the comparison with the goal's name."""
        results = dataclasses.replace(results_of({}), comparisons={goal: {side: [each] for side, each in sides.items()}})
        return goals.verdict(goals.GOALS[goal], results)

    def test_both_builds_share_a_peer(self) -> None:
        """The verdict is on the first build's median."""
        results = results_of({"prkdb": [80, 95, 200], "prkdb" + OTHER: [40, 50, 60], "pipeline": [100, 100, 100]})
        results.comparisons = {"get-64": results.comparisons["get"]}
        cells = goals.table(results).splitlines()[-1].split(" | ")[2:]
        self.assertEqual(cells, ["95.0 / 100", "0.95 (0.80-2.00)", "50.0 / 100", "0.50 (0.40-0.60)", "at least 0.55", "met |"])

    def test_each_build_has_its_own_base(self) -> None:
        """The second build's fifth minute is not divided by the first build's first seconds."""
        rates = results_of({"late": [10], "early": [20], "late" + OTHER: [30], "early" + OTHER: [40]})
        results = dataclasses.replace(rates, comparisons={"sustained": rates.comparisons["get"]})
        self.assertIn("| 10.0 / 20.0 | 0.50 | 30.0 / 40.0 | 0.75 | at least 0.8 | **missed** |", goals.table(results))

    def test_a_goal_without_a_peer_compares_the_two_builds(self) -> None:
        """It has no verdict without a second build."""
        new = {"three": {"cpu_us": 100.0}}
        self.assertEqual(self.verdict("get-three", new | {"three" + OTHER: {"cpu_us": 200}}), "met")
        self.assertEqual(self.verdict("get-three", new | {"three" + OTHER: {"cpu_us": 150}}), "**missed**")
        self.assertEqual(self.verdict("get-three", new), "not measured")

    def test_a_goal_with_two_ratios(self) -> None:
        """Sustained puts need both, and a late consumer needs one. A failed load meets no goal."""
        early = {"early": {"rate": 100.0, "p99_ms": 1.0}}
        self.assertEqual(self.verdict("sustained", early | {"late": {"rate": 80, "p99_ms": 2}}), "met")
        self.assertEqual(self.verdict("sustained", early | {"late": {"rate": 80, "p99_ms": 3}}), "**missed**")
        self.assertEqual(self.verdict("sustained", early | {"late": {}}), "not measured")
        both = {"cold": {"read_mb_s": 50.0, "read_disk_mb_s": 55.0}, "cached": {"read_mb_s": 100.0}}
        self.assertEqual(self.verdict("backlog", both | {"loop": {"read_disk_mb_s": 60}}), "met")
        self.assertEqual(self.verdict("backlog", both | {"loop": {"read_disk_mb_s": 100}}), "**missed**")
        self.assertEqual(self.verdict("backlog", both | {"loop": {}}), "not measured")

    def test_only_the_sides_of_the_goals_run(self) -> None:
        """Two goals of one comparison share its run."""
        needed = goals.needed_sides(["put-64", "connections", "get-three"])
        plan = rounds.Plan(list(needed), [], 1, Setup(Path(), 1), None, Path(), needed)
        self.assertEqual(plan.comparisons(), {"put-64": ["valkey", "prkdb", "connections", "pipeline"], "get-three": ["three"]})
        self.assertFalse(plan.needs("etcd") or plan.needs("kafka"))


class DirectWrites(unittest.TestCase):
    """The sides whose nodes have `--direct-writes`."""

    def test_only_these_sides_of_the_first_build_get_the_option(self) -> None:
        """The second build may not know the option, and the README shows the defaults."""
        started = []

        def attempt(label: str, load: Load, setup: Setup) -> Figures:
            side = label.split(", ")[-1]
            if side.startswith(("prkdb", "three")):
                with mock.patch.object(servers, "Cluster", side_effect=Failure) as cluster, self.assertRaises(Failure):
                    load(setup)
                binary, _, *options = cluster.call_args.args
                started.append((side, binary.name, "--direct-writes" in options))
            return {}

        first, second = [("prkdb", "new", False), ("prkdb-direct", "new", True)], [("prkdb" + OTHER, "old", False)]
        three = [("three", "new", False), ("three-direct", "new", True), ("three" + OTHER, "old", False)]
        for name, more in ("produce", three), ("consume", []), ("batches", []):
            started.clear()
            plan = rounds.Plan([name], [], 1, Setup(Path("new"), 1), Path("old"), Path())
            with mock.patch.multiple(rounds, attempt=attempt, say=mock.DEFAULT):
                rounds.compare(name, plan, plan.setup, mock.MagicMock())
            self.assertCountEqual(started, first + second + more, name)
        self.assertNotIn("direct", f"{layout.HEADLINES} {layout.CHART}")


class Pages(unittest.TestCase):
    """Publishing into a copy of the real pages."""

    def setUp(self) -> None:
        """Copies the pages."""
        self.project = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for page in pages.PAGES:
            (self.project / page).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(PROJECT / page, self.project / page)

    def files(self) -> dict[Path, str]:
        """Returns the text of every file."""
        return {path: path.read_text() for path in self.project.rglob("*") if path.is_file()}

    def test_only_the_tables_change(self) -> None:
        """The second build is printed but not published, and the saved results give the same pages again."""
        results, before = whole_run(), self.files()
        results.comparisons["get"] |= {"prkdb": [{"rate": 12345}] * 3, "prkdb" + OTHER: [{"rate": 7654321}] * 3}
        pages.publish(results, self.project)
        after = self.files()
        self.assertIn("| one client, gets/s | 12,300 (", after[self.project / "docs/benchmarks/keys.md"])
        for path, text in before.items():
            self.assertEqual(pages.MARKED.sub("", text), pages.MARKED.sub("", after[path]))
        self.assertIn("7,650,000", pages.report(results))
        self.assertNotRegex("".join(after.values()), "7,650,000|7654321")
        pages.publish(Results.read(self.project / pages.RESULTS_FILE), self.project)
        self.assertEqual(self.files(), after)

    def test_the_pages_are_those_of_the_saved_results(self) -> None:
        """Nobody has edited a generated table, and no new comparison changes one."""
        pages.publish(Results.read(PROJECT / pages.RESULTS_FILE), self.project)
        for page in [*pages.PAGES, pages.CHART_FILE]:
            self.assertEqual((self.project / page).read_text(), (PROJECT / page).read_text(), page)

    def test_the_saved_results_fill_every_table(self) -> None:
        """A new side or comparison is published together with its figures."""
        for name, text in pages.blocks(Results.read(PROJECT / pages.RESULTS_FILE)).items():
            self.assertNotIn(tables.NOT_MEASURED, text, name)

    def test_the_pages_are_within_their_word_limit(self) -> None:
        """Words are counted as by `wc -w`."""
        pages.publish(whole_run(), self.project)
        words = sum(len((self.project / page).read_text().split()) for page in pages.PAGES if page != "README.md")
        self.assertLessEqual(words, 5500)

    def test_the_readme_marks_the_higher_rate_and_the_shorter_time(self) -> None:
        """A stream is compared with a pipeline, not with 64 connections."""
        results = whole_run()
        results.comparisons["put-64"] |= results_of({"prkdb": [742, 410, 750], "pipeline": [1200, 786, 723]}).comparisons["get"]
        results.comparisons["many-keys"]["prkdb"] = [{"scan_s": seconds} for seconds in (2, 4, 5)]
        table = pages.blocks(results)["readme-headline"]
        self.assertIn("| 742 puts/s | synced Valkey: **786 puts/s** |", table)
        self.assertIn("| 4.00 s | SQLite: **1.00 s** |", table)

    def test_a_refusal_changes_nothing(self) -> None:
        """Shortened loads are refused, and so is a table whose end marker is lost."""
        keys = self.project / "docs/benchmarks/keys.md"
        keys.write_text(keys.read_text().replace("<!-- end -->", "", 1))
        results, before = whole_run(), self.files()
        with self.assertRaisesRegex(ValueError, "--scale 0.9"):
            pages.publish(dataclasses.replace(results, scale=0.9), self.project)
        with self.assertRaisesRegex(ValueError, "check puts$"):
            pages.publish(results, self.project)
        self.assertEqual(self.files(), before)

    def test_an_incomplete_run_is_completed_only_under_the_same_conditions(self) -> None:
        """One comparison has failed, one was interrupted, and one has not started."""
        first, later = whole_run(), whole_run()
        first.comparisons["put"]["etcd"][1] = {}
        first.comparisons["get"]["prkdb"].pop()
        del first.comparisons["pipes"]
        with self.assertRaisesRegex(ValueError, "`put get pipes --rounds 3`"):
            pages.publish(first, self.project)
        later.comparisons = {name: later.comparisons[name] for name in ("put", "get", "pipes")}
        self.assertEqual(first.completed_by(later), whole_run())
        for field in "machine", "binary_sha256", "versions", "scale":
            with mock.patch.object(later, field, "other"), self.assertRaisesRegex(ValueError, f"differ in {field}"):
                first.completed_by(later)

    def test_an_update_replaces_whole_rows_and_names_its_commit(self) -> None:
        """An update is refused if a round has failed, or if a row would compare it with a peer of the first run."""
        update = dataclasses.replace(whole_run(), build="the profile `dist` of commit 0abc")
        update.comparisons = {"load-csv": {"prkdb": [{"load_s": 7}] * 3}}
        with self.assertRaisesRegex(ValueError, "would compare two runs"):
            pages.publish(pages.updated(whole_run(), update), self.project)
        update.comparisons["load-csv"]["sqlite"] = [{"load_s": 14}, {}, {"load_s": 14}]
        with self.assertRaisesRegex(ValueError, "incomplete run of load-csv"):
            pages.updated(whole_run(), update)
        update.comparisons["load-csv"]["sqlite"][1] = {"load_s": 14}
        pages.publish(pages.updated(whole_run(), update), self.project)
        table = pages.blocks(Results.read(self.project / pages.RESULTS_FILE))["operations"]
        self.assertIn("| load a CSV file; SQLite | 7.00 (7.00-7.00) | 14.0 (14.0-14.0) | 2.00 (2.00-2.00) |", table)
        self.assertRegex(table, r'A build, .machine 1.*; "load a CSV file; SQLite": commit 0abc, .machine 2')

    def test_a_failed_load_loses_no_other(self) -> None:
        """The sides alternate, and the file has every round that succeeded."""
        order = []

        def load(side: str) -> Figures:
            order.append(side)
            if len(order) == 1:
                raise Failure("no answer")
            return {"rate": len(order)}

        comparison = Comparison("", {"a": lambda _: load("a"), "b": lambda _: load("b")})
        plan = rounds.Plan([], [], 2, Setup(Path(), 1), None, self.project / "run.json")
        with mock.patch.multiple(rounds, COMPARISONS={"get": comparison}, settle=mock.DEFAULT, say=mock.DEFAULT):
            self.assertEqual(rounds.measure(plan, results_of({})), ["get"])
        self.assertEqual(order, ["a", "b", "b", "a"])
        self.assertEqual(Results.read(plan.file), results_of({"a": [None, 4], "b": [2, 3]}))
