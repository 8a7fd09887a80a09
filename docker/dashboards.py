#!/usr/bin/env python3
"""Writes the dashboards in grafana/. With --check it fails if they differ from the tables below."""

import argparse
import json
import re
import sys
from pathlib import Path
from typing import Any, NamedTuple

PUT = 'method=~"Kv/Put|Kv/Exchange.Put"'
GET = 'method=~"Kv/Get|Kv/Exchange.Get"'
WRITE = 'method=~".*(Put|Delete|Expire|Produce|Commit|CommitOffsets)"'
NODE, COLLECTION = "{{instance}}", "{{collection}}"
SOURCE = {"type": "prometheus", "uid": "${datasource}"}


class Panel(NamedTuple):
    """A panel. Its expressions stand by their legends, without the selectors for job and instance."""

    title: str
    unit: str
    help: str
    expressions: dict[str, str]
    kind: str = "timeseries"


def rate(counter: str, by: str = "instance") -> str:
    """Returns the rate of a counter, summed by some labels."""
    return f"sum by ({by}) (rate({counter}[$__rate_interval]))"


def quantiles(buckets: str, by: str = "instance") -> dict[str, str]:
    """Returns median and 99th percentile. The comparison removes the NaN of an idle node."""
    return {f"{{{{{by}}}}} p{p}": f"histogram_quantile({p / 100}, {rate(buckets, by + ', le')}) >= 0" for p in (50, 99)}


def successes(methods: str, by: str = "instance") -> dict[str, str]:
    """Returns the rate of the requests that succeeded."""
    return {f"{{{{{by}}}}}": rate(f'prkdb_rpc_requests_total{{{methods},code="ok"}}', by)}


def latency(methods: str, by: str = "instance") -> dict[str, str]:
    """Returns the quantiles of the time to answer, which counts only successes."""
    return quantiles(f"prkdb_rpc_seconds_bucket{{{methods}}}", by)


def busiest(counter: str) -> dict[str, str]:
    """Returns the rates of the ten busiest collections."""
    return {COLLECTION: f"topk(10, {rate(counter, 'collection')})"}


def if_ever_positive(expression: str, in_range: str) -> str:
    """Keeps the series for which `in_range`, an expression over the whole time range, is above 0."""
    return f"{expression} and ({in_range} > 0)"


# fmt: off
CLUSTER = [
    Panel("Nodes ready", "short", "Nodes that accept reads and writes.", {"": "sum(prkdb_ready)"}, "stat"),
    Panel("Nodes down", "short", "Nodes that Prometheus cannot scrape.", {"": "sum(1 - up)"}, "alarm"),
    Panel("Critical problems", "short", "Some requests fail. Run prkdb status.",
          {"": 'sum(max by (code) (prkdb_problem{severity="critical"}))'}, "alarm"),
    Panel("Other problems", "short", "The cluster is degraded, and serves. Run prkdb status.",
          {"": 'sum(max by (code) (prkdb_problem{severity="degraded"}))'}, "alarm"),
    Panel("What is wrong", "short", "The reasons of prkdb status. Red: a node reports the reason. Empty if there was none.",
          {"{{code}}": if_ever_positive("max by (code) (prkdb_problem)",
                                        "max by (code) (max_over_time(prkdb_problem[$__range] @ end()))")},
          "state-timeline"),
    Panel("Failed requests", "reqps", "Requests that ended with an error, by its code.",
          {"{{code}}": rate('prkdb_rpc_requests_total{code!="ok"}', "code")}),
    Panel("Records written", "wps", "Each record counts once, on the node that led its shard.",
          {NODE: rate("prkdb_collection_records_total")}),
    Panel("Bytes in and out", "binBps", "Batches that were appended, and batches that were sent to consumers.",
          {"in": rate("prkdb_collection_append_bytes_total", "job"), "out": rate("prkdb_fetch_bytes_total", "job")}),
    Panel("Puts", "reqps", "Puts of single keys that succeeded.", successes(PUT)),
    Panel("Gets", "reqps", "Gets of single keys that succeeded.", successes(GET)),
    Panel("Put latency", "s", "Of successes, inside the node.", latency(PUT)),
    Panel("Get latency", "s", "Of successes, inside the node.", latency(GET)),
    Panel("Writes by method", "reqps", "Requests that wrote, by every protocol. A batch is one request.",
          successes(WRITE, "method")),
    Panel("Write latency by method", "s", "Of successes, inside the node.", latency(WRITE, "method")),
    Panel("Shards led", "short", "prkdb rebalance spreads the leaderships.", {NODE: "sum by (instance) (prkdb_leads)"}),
    Panel("Elections", "short", "By how much the term of each shard rose in the last 15 minutes.",
          {"shard {{shard}}": "max by (shard) (prkdb_term - min_over_time(prkdb_term[15m]))"}),
    Panel("Replica lag", "short", "Log entries that a node lacks in its worst shard.",
          {"node {{node}}": "max by (node) (prkdb_replica_lag)"}),
    Panel("Replica silence", "s", "Time since a node last answered a leader.",
          {"node {{node}}": "max by (node) (prkdb_replica_silent_seconds)"}),
    Panel("Versions", "short", "Nodes that run each version.", {"{{version}}": "count by (version) (prkdb_build_info)"}),
    Panel("Certificates", "s", "Time until the first certificate of each kind expires. Empty without a cluster key.",
          {"{{certificate}}": "min by (certificate) (prkdb_certificate_expiry_timestamp_seconds) - time()"}),
    Panel("Last backup", "s", "Age of the newest complete backup. Empty without one.",
          {"age": "time() - (max(prkdb_last_backup_timestamp_seconds) > 0)"}),
    Panel("Archive lag", "s", "Age of the oldest write that a restore may lack. Empty without an archive.",
          {"lag": "max(prkdb_archive_lag_seconds)"}),
    Panel("Archive reach", "s", "How far back a restore reaches. Empty without an archive.",
          {"reach": "time() - max(prkdb_archive_oldest_timestamp_seconds)"}),
]

COLLECTIONS = [
    Panel("Records written", "wps", "The ten collections that get the most records.", busiest("prkdb_collection_records_total")),
    Panel("Bytes written", "binBps", "The ten collections that get the most bytes.",
          busiest("prkdb_collection_append_bytes_total")),
    Panel("Bytes read", "binBps", "The ten collections that consumers read most.", busiest("prkdb_collection_fetch_bytes_total")),
    Panel("Size", "bytes", "The ten largest collections: one replica, before compaction. Empty without a leader.",
          {COLLECTION: "topk(10, sum by (collection) (prkdb_collection_led_bytes) > 0)"}),
    Panel("Lag in records", "short", "Records after the committed offsets. Run prkdb consumer describe GROUP.",
          {"{{group}} in {{collection}}": "topk(10, max by (group, collection) (prkdb_group_collection_lag))"}),
    Panel("Lag in time", "s", "Age of the oldest record that a group has not committed, by its timestamp.",
          {"{{group}}": "topk(10, max by (group) (prkdb_group_lag_seconds))"}),
]

NODES = [
    Panel("Sync latency", "s", "Every write waits for a sync.", quantiles("prkdb_fsync_seconds_bucket")),
    Panel("Log writes", "binBps", "Bytes written to logs, as leader or follower.", {NODE: rate("prkdb_append_bytes_total")}),
    Panel("Waiting writes", "short", "The longest queue of a shard.", {NODE: "max by (instance) (prkdb_waiting_writes)"}),
    Panel("Rejections", "reqps", "Requests over a limit. The reference of metrics has a remedy for each.",
          {"{{limit}}": if_ever_positive(rate("prkdb_limit_rejections_total", "limit"),
                                         "sum by (limit) (increase(prkdb_limit_rejections_total[$__range] @ end()))")}),
    Panel("CPU", "percentunit", "100 % is one core.", {NODE: rate("process_cpu_seconds_total")}),
    Panel("Memory", "bytes", "Resident memory includes mapped segments, which the kernel can reclaim.",
          {NODE + " resident": "process_resident_memory_bytes", NODE + " key index": "sum by (instance) (prkdb_index_bytes)"}),
    Panel("Disk used", "percentunit", "The disk of the data directory.", {NODE: "1 - prkdb_disk_free_bytes / prkdb_disk_bytes"}),
    Panel("Log size", "bytes", "Bytes of all logs of a node.", {NODE: "sum by (instance) (prkdb_log_bytes)"}),
    Panel("File descriptors", "percentunit", "Open descriptors, of the limit.", {NODE: "process_open_fds / process_max_fds"}),
    Panel("Connections", "short", "Open gRPC and Kafka connections together, and those of Kafka clients.",
          {NODE + " all": "prkdb_open_connections", NODE + " Kafka": "prkdb_kafka_connections"}),
    Panel("Checkpoints", "binBps", "Bytes of checkpoints written.", {NODE: rate("prkdb_checkpoint_bytes_total")}),
    Panel("Cleaning", "binBps", "Bytes of segments that were cleaned, and the part that was kept.",
          {NODE + " read": rate("prkdb_cleaned_bytes_total"), NODE + " kept": rate("prkdb_clean_written_bytes_total")}),
    Panel("HTTP requests", "reqps", "By route and status.",
          {"{{route}} {{status}}": rate("prkdb_http_requests_total", "route, status")}),
    Panel("HTTP latency", "s", "Time until the response begins.", quantiles("prkdb_http_seconds_bucket", "route")),
    Panel("Bytes in flight", "bytes", "Requests that are not answered yet.", {NODE: "prkdb_in_flight_bytes"}),
    Panel("Uptime", "s", "It falls to zero at a restart.", {NODE: "time() - process_start_time_seconds"}),
]
# fmt: on

DASHBOARDS = {
    "cluster": ("PrkDB cluster", CLUSTER),
    "collections": ("PrkDB collections and groups", COLLECTIONS),
    "node": ("PrkDB node", NODES),
}


def select(expression: str) -> str:
    """Limits each metric of an expression to the chosen job and instances."""
    metric = r"\b(up|prkdb_\w+|process_\w+)\b(?:\{([^}]*)\})?"
    return re.sub(metric, r'\1{job=~"$job",instance=~"$instance",\2}', expression).replace(",}", "}")


def panel_json(panel: Panel) -> dict[str, Any]:
    """Returns a panel without its position."""
    kind = "stat" if panel.kind == "alarm" else panel.kind
    # Grafana gives missing data the base colour.
    steps: list[dict[str, Any]] = [{"color": "gray", "value": None}, {"color": "green", "value": 0}]
    if panel.kind == "stat":
        steps[1:] = [{"color": "red", "value": 0}, {"color": "green", "value": 1}]
    if panel.kind in ("alarm", "state-timeline"):
        steps.append({"color": "red", "value": 1})
    options = {
        "stat": {"graphMode": "none", "reduceOptions": {"calcs": ["last"]}},
        "state-timeline": {"showValue": "never", "legend": {"showLegend": False}},
        "timeseries": {"tooltip": {"mode": "multi", "sort": "desc"}},
    }
    color = {"mode": "palette-classic" if kind == "timeseries" else "thresholds"}
    defaults = {"unit": panel.unit, "min": 0, "color": color, "thresholds": {"mode": "absolute", "steps": steps}}
    return {
        "type": kind,
        "title": panel.title,
        "description": panel.help,
        "datasource": SOURCE,
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "options": options[kind],
        "targets": [
            {"refId": chr(ord("A") + at), "expr": select(expression), "legendFormat": legend, "instant": kind == "stat"}
            for at, (legend, expression) in enumerate(panel.expressions.items())
        ],
    }


def dashboard_json(name: str, title: str, panels: list[Panel]) -> dict[str, Any]:
    """Returns a dashboard whose panels fill Grafana's 24 columns row by row."""
    placed, x, y = [], 0, 0
    for number, panel in enumerate(map(panel_json, panels), 1):
        width, height = (6, 4) if panel["type"] == "stat" else (12, 8)
        placed.append({"id": number, "gridPos": {"x": x, "y": y, "w": width, "h": height}, **panel})
        x, y = (x + width, y) if x + width < 24 else (0, y + height)
    query = {"type": "query", "datasource": SOURCE, "refresh": 2, "sort": 1}
    several = {"multi": True, "includeAll": True, "allValue": ".*", "current": {"text": "All", "value": "$__all"}}
    variables = [
        {"name": "datasource", "type": "datasource", "query": "prometheus"},
        {"name": "job", "query": "label_values(prkdb_build_info, job)", **query},
        {"name": "instance", "query": 'label_values(up{job=~"$job"}, instance)', **query, **several},
    ]
    return {
        "uid": f"prkdb-{name}",
        "title": title,
        "description": "Written by docker/dashboards.py.",
        "tags": ["prkdb"],
        "schemaVersion": 39,
        "graphTooltip": 1,
        "refresh": "10s",
        "time": {"from": "now-30m", "to": "now"},
        "links": [{"type": "dashboards", "tags": ["prkdb"], "includeVars": True, "keepTime": True}],
        "templating": {"list": variables},
        "panels": placed,
    }


def main() -> None:
    """Writes or compares the files."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="compare the files, and change nothing")
    check = parser.parse_args().check
    for name, (title, panels) in DASHBOARDS.items():
        path = Path(__file__).parent / "grafana" / f"{name}.json"
        text = json.dumps(dashboard_json(name, title, panels), indent=2) + "\n"
        if not check:
            path.write_text(text)
        elif path.read_text() != text:
            sys.exit(f"{path} is out of date: run docker/dashboards.py")


if __name__ == "__main__":
    main()
