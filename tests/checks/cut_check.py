#!/usr/bin/env python3
"""Checks the power cut of `lib/power.py` without a node: a program that writes, syncs and acknowledges must lose nothing.

usage: cut_check.py [CUTS]

Needs root, for ext4 on a loop device. The program writes into reserved blocks, as a node does after a crash and under load.
"""

import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import expect, first_line, kill
from lib.power import LOG_FLUSH, NO_LOG_FLUSH, cut_power

CUTS = 100
RECORD_BYTES = 45_000
WRITER = f"""
import os, sys
file = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)
os.posix_fallocate(file, 0, 32 << 20)
os.fsync(file)
while os.write(file, b"x" * {RECORD_BYTES}) == {RECORD_BYTES}:
    os.fdatasync(file)
    os.write(1, b"\\n")
"""


def write_until_cut(file: Path, rng: random.Random) -> int:
    """Cuts the power under the writer, and returns how many bytes it has acknowledged."""
    command = [sys.executable, "-S", "-c", WRITER, str(file)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as writer:
        try:
            expect(first_line(writer), "the writer acknowledges nothing")
            time.sleep(rng.uniform(0, 0.005))
            cut_power(writer, file.parent, rng.choice([LOG_FLUSH, NO_LOG_FLUSH]), survives=rng.random() < 0.5)
            assert writer.stdout is not None
            return (1 + len(writer.stdout.read())) * RECORD_BYTES
        finally:
            kill(writer)


def main(cuts: int) -> None:
    """Makes a file system, and cuts its power again and again."""
    rng, torn = random.Random(1), 0
    with tempfile.TemporaryDirectory() as work:
        image, disk = Path(work, "image"), Path(work, "disk")
        disk.mkdir()
        mount, unmount = ["mount", "-o", "loop", str(image), str(disk)], ["umount", str(disk)]
        subprocess.run(["mkfs.ext4", "-q", "-b", "4096", image, "512M"], check=True, stdout=subprocess.DEVNULL)
        subprocess.run(mount, check=True)
        try:
            for _ in range(cuts):
                file = disk / "file"
                acknowledged = write_until_cut(file, rng)
                subprocess.run(unmount, check=True)
                subprocess.run(mount, check=True)
                with file.open("rb") as kept:
                    expect(kept.read(acknowledged) == b"x" * acknowledged, "the cut has taken an acknowledged write")
                    torn += 0 < kept.read(RECORD_BYTES).count(b"x") < RECORD_BYTES
                file.unlink()
        finally:
            subprocess.run(unmount)
    print(f"{cuts} power cuts under a plain writer: no acknowledged write is lost, and {torn} writes are torn")


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else CUTS)
