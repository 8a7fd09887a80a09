"""The programs of the guide run as they stand, but for the address."""

import os
import re
import shutil
from pathlib import Path

import pytest
from nodes import run

HERE = Path(__file__).parent
PROGRAMS = re.findall(r"^### ([^\n]+)\n\n```(\w+)\n(.*?)```", (HERE / "../../docs/guide/kafka.md").read_text(), re.M | re.S)
COMMANDS = {
    "sh": "sh -e hello.sh",
    "java": "java Hello.java",
    "python": "python hello.py",
    "js": "node hello.mjs",
    "go": "go run hello.go",
}
assert len(PROGRAMS) == 8


@pytest.mark.parametrize("program", PROGRAMS, ids=[name for name, *_ in PROGRAMS])
def test_program(node, tmp_path, program):
    _, language, text = program
    command = COMMANDS[language].split()
    (tmp_path / command[-1]).write_text(text.replace("127.0.0.1:9092", node.bootstrap))
    (tmp_path / "node_modules").symlink_to(os.environ["NODE_PATH"])
    for name in ("go.mod", "go.sum"):
        shutil.copy(HERE / "clients" / name, tmp_path)
    assert "hello" in run(*command, cwd=tmp_path).splitlines()
    assert [row["value"] for row in node.rows("consume events --exit-at-end")] == ["hello"]
    assert node.rows("consume events --group demo --commit-on-write --exit-at-end") == [], "the commit is shared"
