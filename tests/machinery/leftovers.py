"""Finds the processes that a run of the tests has left behind, including orphans. It works only on Linux.

The mark of a run is a random limit of the resident memory, which every descendant inherits, and which Linux ignores.
A variable would do too, but finding it means reading the environment of every process, with its secrets.
"""

import contextlib
import os
import secrets
import signal
import sys
import time
from pathlib import Path
from typing import Final

if sys.platform == "linux":
    import resource

NOT_OURS: Final = ("multiprocessing.resource_tracker", "multiprocessing.forkserver")
"""Helper processes of the standard library, which run as long as the process that started them."""


def mark_children() -> int:
    """Give a new mark to the processes that this one starts from now on, and return it."""
    mark = (1 << 60) + secrets.randbits(56)
    if sys.platform == "linux":
        _, hard = resource.getrlimit(resource.RLIMIT_RSS)
        resource.setrlimit(resource.RLIMIT_RSS, (mark, hard))
    return mark


def end_marked(mark: int, grace_s: float) -> list[str]:
    """Kill and describe the processes with this mark that do not end in time, and children that nobody waited for."""
    if sys.platform != "linux":
        return []
    deadline = time.monotonic() + grace_s
    while (found := _marked(mark)) and time.monotonic() < deadline:
        time.sleep(0.05)
    for pid in found:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    return [f"process {pid} ({words})" for pid, words in found.items()]


def _marked(mark: int) -> dict[int, str]:
    found: dict[int, str] = {}
    for proc in Path("/proc").iterdir():
        if not proc.name.isdigit() or int(proc.name) == os.getpid():
            continue
        pid = int(proc.name)
        # The process may have ended in the meantime, or belong to another user.
        with contextlib.suppress(OSError):
            state, parent = (proc / "stat").read_text().rpartition(")")[2].split()[:2]
            if state == "Z":
                if int(parent) == os.getpid():
                    found[pid] = "ended, but nobody waited for it"
            elif resource.prlimit(pid, resource.RLIMIT_RSS)[0] == mark:
                words = (proc / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace").strip()
                if not any(name in words for name in NOT_OURS):
                    found[pid] = words
    return found
