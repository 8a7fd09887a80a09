"""An unmodified application of Kafka Streams."""

import json
import subprocess
import threading
from pathlib import Path

from nodes import PATIENCE, until


def count(node, state, words, expected):
    """Writes (word, minute) pairs, and runs the application until it has printed the expected counts."""
    assert not node.produce("words", [{"value": word, "timestamp": minute * 60_000} for word, minute in words])
    counts = {}
    command = ["java", Path(__file__).parent / "clients/Windows.java", node.bootstrap, state]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as application:
        lines = (line.split()[1:] for line in application.stdout if line.startswith("count "))
        threading.Thread(target=counts.update, args=[lines], daemon=True).start()
        try:
            until(f"the counts {expected}", lambda: counts == expected)
            application.stdin.close()
            assert application.wait(PATIENCE) == 0
        finally:
            application.kill()


def test_windows_are_counted_and_restored_from_their_changelog(node, tmp_path):
    node.create("words", 2)
    count(node, tmp_path / "first", [("a", 1), ("a", 1), ("", 1), ("a", 2)], {"a@1": "2", "@1": "1", "a@2": "1"})
    count(node, tmp_path / "second", [("a", 1), ("", 1)], {"a@1": "3", "@1": "2"})
    (changelog,) = (row["name"] for row in node.rows("collection list") if row["name"].endswith("-changelog"))
    settings = json.loads(node.prkdb(f"collection describe {changelog} -o json"))
    assert (settings["cleanup"], settings["retention_ms"] > 0) == ("compact", True)
