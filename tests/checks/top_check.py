"""Runs `prkdb top` in pseudo terminals, for monitoring_check.py."""

import contextlib
import os
import re
import select
import subprocess
import termios
import time
from collections.abc import Callable, Iterator

PATIENCE_SECONDS = 60
FRAME = rb"\x1b\[H(.*?)\x1b\[J"
LEAVE = rb"(\x1b\[\?25h\x1b\[\?1049l)"


class Terminal:
    """The user's side of a pseudo terminal."""

    def __init__(self, descriptor: int, width: int) -> None:
        self.descriptor, self.width = descriptor, width
        self.unread, self.screen = b"", ""
        self.deadline = time.monotonic() + PATIENCE_SECONDS

    def read(self, pattern: bytes) -> bytes:
        """Reads up to the next match, and returns its first group."""
        while not (found := re.search(pattern, self.unread, re.S)):
            assert time.monotonic() < self.deadline, f"top shows\n{self.screen}\nand then {self.unread!r}"
            if select.select([self.descriptor], [], [], 1)[0]:
                self.unread += os.read(self.descriptor, 1 << 16)
        self.unread = self.unread[found.end() :]
        return found[1]

    def expect(self, pattern: str, is_right: Callable[[re.Match[str]], bool] = bool) -> re.Match[str]:
        """Reads screens until one has a match that is right. Each screen must fit."""
        while True:
            self.screen = re.sub(r"\x1b\[\d*[Km]|\r", "", self.read(FRAME).decode())
            assert all(len(line) <= self.width for line in self.screen.splitlines()), self.screen
            if (found := re.search(pattern, self.screen, re.M)) and is_right(found):
                return found


@contextlib.contextmanager
def top(binary: str, environment: dict[str, str], width: int, key: bytes | None) -> Iterator[Terminal]:
    """Runs top, ends it by a key or else by SIGTERM, and checks that the terminal is as before."""
    ours, theirs = os.openpty()
    termios.tcsetwinsize(theirs, (24, width))
    before, terminal = termios.tcgetattr(theirs), Terminal(ours, width)
    process = subprocess.Popen([binary, "top"], env={**environment, "TERM": "xterm"}, stdin=theirs, stdout=theirs)
    try:
        yield terminal
        assert termios.tcgetattr(theirs) != before, "top does not use raw mode"
        if key:
            os.write(ours, key)
        else:
            process.terminate()
        terminal.read(LEAVE)
        assert process.wait(PATIENCE_SECONDS) == (0 if key else 143), process.returncode
        assert termios.tcgetattr(theirs) == before, "top has left the terminal changed"
    finally:
        process.kill()
        process.wait()
        os.close(ours)
        os.close(theirs)


def check_rate(binary: str, environment: dict[str, str], rate: int) -> None:
    """Checks in two widths that top shows the rate of the collection `events` within 10 %, and obeys its keys."""
    for width, key in [(80, None), (160, b"q")]:
        with top(binary, environment, width, key) as terminal:
            shown = terminal.expect(r"^events +([\d,]+)", lambda it: abs(int(it[1].replace(",", "")) - rate) <= rate / 10)
            terminal.expect(r"^billing +\d")
            os.write(terminal.descriptor, b"sp")
            terminal.expect(r"paused[\s\S]*sort: PUTS/S")
        print(f"top in {width} columns shows {shown[1]} of {rate} records a second, and restores the terminal")


def check_down(binary: str, environment: dict[str, str], node: int) -> None:
    """Checks that a dead node keeps its line, with the reason."""
    with top(binary, environment, 80, b"\x03") as terminal:
        terminal.expect(rf"^node_down: node {node}[\s\S]*^{node} +down")


def check_no_majority(binary: str, environment: dict[str, str]) -> None:
    """Checks that a lost majority is the first problem, and that its symptoms are left out."""
    with top(binary, environment, 80, b"q") as terminal:
        terminal.expect(r"^puts .*\nno_quorum: no majority: 1 of 3 nodes answer.*\n\nNODE")
