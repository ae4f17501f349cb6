"""Run a program on a test host: `enter_host.py PARENT PID HOST CLOCK PROGRAM ARGS`.

The program exits with the process PARENT. PID holds the network's namespaces. CLOCK is `-`, or a file with
the number of seconds by which the host's clock is ahead.
"""

import ctypes
import mmap
import os
import runpy
import signal
import sys
import time
from pathlib import Path

_PR_SET_PDEATHSIG = 1


def enter_namespaces(pid: str, host: str) -> None:
    """Move this process into a host's namespaces."""
    libc = ctypes.CDLL(None, use_errno=True)
    wanted = (f"/proc/{pid}/ns/user", f"/proc/{pid}/root/run/netns/{host}")
    for namespace in [os.open(path, os.O_RDONLY) for path in wanted]:
        if libc.setns(namespace, 0):
            raise OSError(ctypes.get_errno(), f"can't enter {host}")
        os.close(namespace)


def exit_with_parent(parent_pid: int) -> None:
    """Have the kernel kill this process with its parent. Call it last: changing credentials resets it."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    os.kill(parent_pid, 0)


def skew_clock(clock: str) -> None:
    """Make this process read a wrong time, by an offset that the test can change."""
    with Path(clock).open("rb") as file:
        ahead = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    right = time.time
    time.time = lambda: right() + float(ahead[:])


if __name__ == "__main__":
    _, keeper, pid, host, clock, program, *sys.argv = sys.argv
    enter_namespaces(pid, host)
    exit_with_parent(int(keeper))
    if program != sys.executable:
        os.execvp(program, [program, *sys.argv])
    if clock != "-":
        skew_clock(clock)
    sys.path[0] = str(Path(sys.argv[0]).parent)
    runpy.run_path(sys.argv[0], run_name="__main__")
