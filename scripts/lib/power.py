"""Cuts the power under a process whose files are on ext4. Needs root.

ext4's own ioctl (EXT4_IOC_SHUTDOWN) stops the file system, but not the process. An `fdatasync` that is under way can then
return success for blocks that were only reserved, although ext4 no longer records that they are written. After a real power
cut, no process is left to acknowledge such a write. So no system call of the process may return across the shutdown.
"""

import fcntl
import os
import signal
import struct
import subprocess
from pathlib import Path

SHUTDOWN = 0x8004587D  # _IOR('X', 125, __u32)
LOG_FLUSH, NO_LOG_FLUSH = 1, 2


def cut_power(process: subprocess.Popen[str], directory: str | Path, how: int, survives: bool = False) -> None:
    """Shuts down the file system of a directory, after a flush of its journal or without one.

    The process is killed first, possibly inside a write or sync. If it `survives`, it is paused between two system calls
    instead, and continues on a file system that fails every write. All that it ever acknowledges must be on the disk.
    """
    handle, argument = os.open(directory, os.O_RDONLY), struct.pack("I", how)
    try:
        if survives:
            os.kill(process.pid, signal.SIGSTOP)
            # Returns when every thread has stopped.
            os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        else:
            # The kernel marks every thread before this call returns. Waiting for the exit would let a sync finish.
            os.kill(process.pid, signal.SIGKILL)
        fcntl.ioctl(handle, SHUTDOWN, argument)
        if survives:
            os.kill(process.pid, signal.SIGCONT)
    finally:
        os.close(handle)
