"""Loops of writes, syncs and reads without a database: the limits of the disk."""

import contextlib
import mmap
import os
import tempfile
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .results import Figures

WRITE_BYTES = 8 << 20
# As large as a segment of a node's log.
FILE_BYTES = 256 << 20


def write_synced(descriptor: int, data: bytes | mmap.mmap) -> None:
    """Appends to a file, and syncs it."""
    if os.write(descriptor, data) != len(data):
        raise OSError(f"cannot write {len(data)} bytes to {tempfile.gettempdir()}: is the disk full?")
    os.fdatasync(descriptor)


def evict(path: Path) -> None:
    """Removes a file from the page cache, except for the pages that a process has mapped."""
    with path.open("rb") as file:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def read(path: Path, flags: int = 0) -> None:
    """Reads a whole file: into the page cache, unless the flags have O_DIRECT."""
    with mmap.mmap(-1, WRITE_BYTES) as buffer, open(os.open(path, os.O_RDONLY | flags), "rb", buffering=0) as file:
        while file.readinto(buffer):
            pass


def read_loop(size: int) -> Figures:
    """Reads a file from the disk into one buffer, past the page cache."""
    writes, data = max(1, size // WRITE_BYTES), os.urandom(WRITE_BYTES)
    with tempfile.TemporaryDirectory() as home:
        path = Path(home, "file")
        with path.open("wb") as file:
            file.writelines(data for _ in range(writes))
        evict(path)
        began = time.monotonic()
        read(path, os.O_DIRECT)
        return {"read_disk_mb_s": writes * WRITE_BYTES / 1e6 / (time.monotonic() - began)}


def fast_loop(seconds: float, flags: int) -> Figures:
    """Writes a new file for this time, as fast as the disk syncs it."""
    writes = 0
    # O_DIRECT needs aligned memory.
    with tempfile.TemporaryDirectory() as home, mmap.mmap(-1, WRITE_BYTES) as data:
        data.write(os.urandom(WRITE_BYTES))
        descriptor = os.open(Path(home, "file"), os.O_WRONLY | os.O_CREAT | flags)
        try:
            began, used = time.monotonic(), time.process_time()
            while not writes or time.monotonic() - began < seconds:
                write_synced(descriptor, data)
                writes += 1
            seconds, used = time.monotonic() - began, time.process_time() - used
        finally:
            os.close(descriptor)
    gigabytes = writes * WRITE_BYTES / 1e9
    return {"disk_mb_s": gigabytes * 1e3 / seconds, "cpu_s_gb": used / gigabytes}


def paced_loop(write_bytes: int, writes_per_second: int, seconds: float, kept_bytes: int) -> Figures:
    """Writes at fixed times, and measures from when a write was due until it is synced. Keeps only the newest files."""
    data, delays = os.urandom(write_bytes), []
    with tempfile.TemporaryDirectory() as home, ThreadPoolExecutor(1) as remover, contextlib.ExitStack() as open_file:
        files: deque[Path] = deque()
        began = time.monotonic()
        for number in range(max(1, int(seconds * writes_per_second))):
            due = began + number / writes_per_second
            time.sleep(max(0, due - time.monotonic()))
            if number % (FILE_BYTES // write_bytes) == 0:
                open_file.close()
                files.append(Path(home, str(number)))
                descriptor = open_file.enter_context(files[-1].open("wb")).fileno()
                if (len(files) - 1) * FILE_BYTES > kept_bytes:
                    # Removing takes long, and no write has to wait for it.
                    remover.submit(files.popleft().unlink)
            write_synced(descriptor, data)
            delays.append((time.monotonic() - due) * 1e3)
    delays.sort()
    return {"p50_ms": delays[len(delays) // 2], "p99_ms": delays[len(delays) * 99 // 100], "max_ms": delays[-1]}
