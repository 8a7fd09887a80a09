"""Runs the commands of the guide "Undo a wrong load", with correct writes after the load.

usage: undo_check.py PRKDB-BINARY
"""

import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster, expect, wait_until

GUIDE = Path(__file__).resolve().parents[2] / "docs/guide/undo.md"
HISTORY = "consume prices --exit-at-end -o ndjson"
BEFORE = """\
{"key":"changed","value":"1","headers":[["type","price"],["prkdb.ttl-ms","3600000"]]}
{"key":"untouched","value":"1","headers":[["type","price"]]}
{"key":"persisted","value":"1","headers":[["prkdb.ttl-ms","3600000"]]}
{"key":"expired","value":"1"}
{"key":"deleted","value":"1"}
{"key":"ended","value":"1"}
{"key_b64":"/w==","value":"1","headers_b64":[["binary","/w=="]]}
"""
WRONG = """\
{"key":"changed","value":"wrong"}
{"key":"added","value":"wrong"}
{"key":"corrected","value":"wrong"}
{"key":"expired","value":"wrong","ttl_ms":1}
{"key":"deleted","value":"wrong"}
{"key":"ended","value":"wrong"}
{"key_b64":"/w==","value":"wrong"}
"""


def by_key(lines: str) -> dict[str, dict[str, object]]:
    """Returns the last JSON line of each key."""
    return {row.get("key") or row["key_b64"]: row for row in map(json.loads, lines.splitlines())}


def check(cluster: Cluster) -> None:
    """Loads the wrong file, undoes the load, and compares the keys."""
    cluster.run("collection create prices")
    cluster.run("produce prices --format jsonl", BEFORE)
    point = json.loads(cluster.run("archive sync -o json"))["time"]
    cluster.run("batch-put -c prices --format jsonl", WRONG)
    for line in "put corrected 2", "put brief 2 --ttl 1s", "delete deleted", "expire ended", "persist persisted":
        cluster.run(f"{line} -c prices")
    wait_until("two values have expired", lambda: cluster.run(HISTORY).count("prkdb.op") == 2)
    times = [row["timestamp"] for row in map(json.loads, cluster.run(HISTORY).splitlines()) if row["value"] == "wrong"]
    cluster.run(f"archive restore --collection prices --as prices-before --at {point}")

    steps = [block for block in re.findall(r"```sh\n(.*?)```", GUIDE.read_text(), re.S) if "undo.jsonl" in block]
    script = "\n".join(['prkdb() { "$binary" "$@"; }', *steps])
    env = cluster.env | {"binary": cluster.binary, "first": min(times), "last": max(times)}
    subprocess.run(["bash", "-ec", script], cwd=cluster.home, env=env, check=True)

    keys = by_key(cluster.run("scan -c prices -o ndjson"))
    expected = dict.fromkeys(["changed", "untouched", "persisted", "expired", "/w=="], "1") | {"corrected": "2"}
    expect({key: row["value"] for key, row in keys.items()} == expected, keys)
    expect([key for key, row in keys.items() if row["ttl_ms"]] == ["changed"], keys)
    records = by_key(cluster.run(HISTORY))
    expect(all("price" in str(records[key]["headers"]) for key in ("changed", "untouched")), records)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as vault, Cluster(sys.argv[1], 1, "--archive", f"file://{vault}") as started:
        check(started)
