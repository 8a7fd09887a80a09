#!/usr/bin/env python3
"""Runs Prometheus with the files of docker/ on three secured nodes under load; see monitoring-check.sh."""

import json
import math
import re
import shutil
import subprocess
import sys
import time
import urllib.parse
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import top_check

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster, Node, free_addresses

PROJECT = Path(__file__).resolve().parents[2]
RECORDS_PER_SECOND = 1000
PATIENCE_SECONDS = 90


def wait_until_none(problem: Callable[[], object], seconds: float = PATIENCE_SECONDS) -> float:
    """Waits until a function reports no problem, and returns how long that took."""
    begun = time.monotonic()
    while True:
        try:
            found = problem()
        except OSError as error:
            found = error
        if not found:
            return time.monotonic() - begun
        if time.monotonic() - begun > seconds:
            sys.exit(f"FAILED after {seconds} s: {found}")
        time.sleep(0.5)


class Rig(Cluster):
    """Nodes with a key, so that certificates and the monitor's token are checked too; their load, and Prometheus."""

    def __init__(self, binary: str) -> None:
        super().__init__(binary, 3, has_key=True)
        for node in self.nodes:
            node.options += ["--archive", (self.home / "archive").as_uri()]
        (self.prometheus,) = free_addresses(1)

    def run(self, line: str, stdin: str = "") -> str:
        """Runs a prkdb command, with time for a busy machine."""
        return super().run(f"--timeout=60s {line}", stdin)

    def start(self, program: str, line: str) -> None:
        """Starts a program in the background."""
        self.spawn(program, *line.split(), stdout=subprocess.DEVNULL)

    def start_load(self) -> None:
        """Starts a producer and a consumer group."""
        (self.home / "events.log").write_text("door opened\n" * RECORDS_PER_SECOND * 600)
        self.run("collection create events --no-index")
        self.run("quota set --collections events --space 10GiB")
        self.start(self.binary, f"produce events events.log --rate {RECORDS_PER_SECOND} --batch-size 50 --timeout 10m -q")
        self.start(self.binary, "consume events --group billing -q")

    def create_mirror(self) -> None:
        """Copies a collection of another cluster, so that the metrics of mirrors have a series."""
        with Cluster(self.binary) as source:
            source.run("collection create prices")
            self.run(f"mirror run prices --source-server {source.addresses[0]} --exit-at-end")

    def start_prometheus(self) -> None:
        """Starts Prometheus with the project's configuration, its lines for users enabled and a shorter interval."""
        configuration = (PROJECT / "docker/prometheus.yml").read_text().replace("interval: 5s", "interval: 2s")
        (self.home / "prometheus.yml").write_text(re.sub(r"# (?=\w+: )", "", configuration))
        (self.home / "targets.yml").write_text(json.dumps([{"targets": [node.http for node in self.nodes]}]))
        (self.home / "monitor.token").write_text(self.run("user create prometheus --role monitor"))
        (self.home / "ca.pem").write_text(self.run("auth ca"))
        shutil.copy(PROJECT / "docker/alerts.yml", self.home)
        paths = f"--config.file={self.home}/prometheus.yml --storage.tsdb.path=tsdb"
        self.start("prometheus", f"{paths} --web.listen-address={self.prometheus} --log.level=error")

    def ask(self, path: str, **parameters: str) -> dict[str, Any]:
        """Calls the API of Prometheus."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{self.prometheus}/api/v1/{path}?{urllib.parse.urlencode(parameters)}", timeout=30) as answer:
            return dict(json.load(answer)["data"])

    def has_values(self, expression: str) -> bool:
        """Returns whether an expression has series, all with finite values."""
        series = self.ask("query", query=expression)["result"]
        return bool(series) and all(math.isfinite(float(one["value"][1])) for one in series)


def panel_expressions(title: str = "") -> list[str]:
    """Returns the expressions of one panel or of all panels, with values for Grafana's variables."""
    boards = [json.loads(path.read_text()) for path in (PROJECT / "docker/grafana").glob("*.json")]
    panels = [panel for board in boards for panel in board["panels"] if title in ("", panel["title"])]
    found = [target["expr"].replace("$__range", "30m") for panel in panels for target in panel["targets"]]
    return [it.replace("$job", "prkdb").replace("$instance", ".*").replace("$__rate_interval", "1m") for it in found]


def check_expressions(rig: Rig) -> None:
    """Checks that every panel and rule has values, uses documented metrics, and names a command that exists."""
    wait_until_none(lambda: not rig.has_values("sum(up) == 3") and rig.ask("targets"))
    rules = [rule for group in rig.ask("rules")["groups"] for rule in group["rules"]]
    # With `bool`, the comparison of an alert has a value while all is well. Both sides of an `unless` need one.
    queries = [rule["query"].replace(" unless ", " and ") for rule in rules]
    # Prometheus has only just started, so a rule cannot look minutes back.
    queries = [re.sub(r" offset \d+m", " offset 5s", query) for query in queries]
    # Some panels hide the series that were always 0.
    panels = [it.replace("@ end())) > 0", "@ end())) >= 0") for it in panel_expressions()]
    expressions = panels + [re.sub(r" ([<>]=?|==) ", r" \1 bool ", query) for query in queries]
    reference = (PROJECT / "docs/reference/metrics.md").read_text()
    for name in re.findall(r"\b((?:prkdb|process)_\w+?)(?:_total|_bucket)?\b", " ".join(expressions)):
        assert f"| {name} |" in reference, f"{name} is not in the reference"
    assert all(rule["annotations"]["description"] for rule in rules if rule["type"] == "alerting")
    for runbook in {rule["annotations"]["runbook"] for rule in rules if rule["type"] == "alerting"}:
        rig.run(runbook.removeprefix("prkdb") + " --help")

    def empty() -> list[str]:
        rig.run("put greeting hello")
        rig.run("get greeting")
        # A token has a series only in the last quarter of its lifetime.
        rig.run("token create --user prometheus --expires 30s")
        return [expression for expression in expressions if not rig.has_values(expression)]

    wait_until_none(empty)
    print(f"all {len(expressions)} expressions have values")


def check_kill(rig: Rig, node: Node) -> None:
    """Checks that two alerts are pending soon after a node is killed, and not before."""
    alerts = ['ALERTS{alertname="PrkdbNodeDown"}', 'ALERTS{alertname="PrkdbDegraded",code="node_down"}']
    wait_until_none(lambda: [alert for alert in alerts if rig.has_values(alert)])
    node.kill()
    seconds = wait_until_none(lambda: [f"no {alert}" for alert in alerts if not rig.has_values(alert)])
    shown = {one["metric"]["code"] for one in rig.ask("query", query=panel_expressions("What is wrong")[0])["result"]}
    assert "node_down" in shown and "certificate_refused" not in shown, shown
    print(f"a killed node is seen after {seconds:.1f} s")


def main() -> None:
    """Runs the checks."""
    with Rig(sys.argv[1]) as rig:
        rig.start_load()
        rig.create_mirror()
        rig.run("backup create first.backup")
        rig.start_prometheus()
        check_expressions(rig)
        environment = {**rig.env, "PRKDB_TOKEN_FILE": str(rig.home / "monitor.token")}
        top_check.check_rate(rig.binary, environment, RECORDS_PER_SECOND)
        check_kill(rig, rig.nodes[2])
        top_check.check_down(rig.binary, environment, node=3)
        rig.nodes[1].kill()
        top_check.check_no_majority(rig.binary, environment)
        wait_until_none(lambda: [it for it in panel_expressions("Size") if rig.has_values(it)])


if __name__ == "__main__":
    main()
