"""Runs the commands of the guide "Undo a wrong load", with correct writes after the load.

usage: undo_check.py PRKDB-BINARY
"""

import json
import re
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Cluster, expect, wait_until

GUIDE = Path(__file__).resolve().parents[2] / "docs/guide/undo.md"
HISTORY = "consume prices --exit-at-end -o ndjson"
BEFORE = """\
{"key":"changed","value":"1"}
{"key":"untouched","value":"1","headers":[["type","price"]]}
{"key":"persisted","value":"1","headers":[["prkdb.ttl-ms","3600000"]]}
{"key":"expired","value":"1"}
{"key":"deleted","value":"1"}
{"key":"ended","value":"1"}
{"key_b64":"/w==","value":"1"}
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
    cluster.run("batch-put -c prices --format jsonl", WRONG)
    for line in "put corrected 2", "put brief 2 --ttl 1s", "delete deleted", "expire ended", "persist persisted":
        cluster.run(f"{line} -c prices")
    wait_until("two values have expired", lambda: cluster.run(HISTORY).count("prkdb.op") == 2)
    writer = json.loads(cluster.run("revert -c prices --list -o json"))["items"][0]["writer"]

    (steps,) = re.findall(r"```sh\n(.*?)```", GUIDE.read_text(), re.S)
    script = 'prkdb() { "$binary" "$@"; }\n' + re.sub(r"writer=\w+", f"writer={writer}", steps)
    subprocess.run(["bash", "-ec", script], cwd=cluster.home, env=cluster.env | {"binary": cluster.binary}, check=True)

    keys = by_key(cluster.run("scan -c prices -o ndjson"))
    expected = dict.fromkeys(["changed", "untouched", "persisted", "expired", "/w=="], "1") | {"corrected": "2"}
    expect({key: row["value"] for key, row in keys.items()} == expected, keys)
    expect(not any(row["ttl_ms"] for row in keys.values()), keys)
    records = by_key(cluster.run(HISTORY))
    expect("price" in str(records["untouched"]["headers"]), records)


if __name__ == "__main__":
    with Cluster(sys.argv[1], 1) as started:
        check(started)
