"""Runs a command for `totora lock`, `elect`, `once` or `run`, and stops all its processes when totora asks for it or dies.

python supervisor.py CONTROL GRACE keep|stop hup|nohup COMMAND...

CONTROL is the number of an open socket, on which lines arrive:

    signal NUMBER    the first process of the command gets this signal
    stop SECONDS     all its processes get SIGTERM, and after that time SIGKILL

If the socket is closed, totora has died, which counts as `stop GRACE`. Otherwise this process ends with the
command, and with its exit code. The third argument says what happens to the processes that remain then.
With `nohup`, the command starts with SIGHUP ignored.

This file is run as a script and must not import totora, so that it starts quickly.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
import threading
import time
from contextlib import suppress

POLL_INTERVAL_S = 0.02
PR_SET_CHILD_SUBREAPER = 36

FORWARDED = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)

IGNORED_BY_PYTHON = (signal.SIGPIPE, signal.SIGXFSZ)
"""The command gets the default action for these signals, as in a shell."""


def adopt_orphans() -> bool:
    """Become the parent of all descendants whose own parent ends. Returns False if the system does not support this."""
    if sys.platform != "linux":
        return False
    import ctypes

    return bool(ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0)


def descendants() -> list[int]:
    """Return all running processes that this process has started directly or indirectly."""
    children: dict[int, list[int]] = {}
    for name in os.listdir("/proc"):
        if name.isdigit():
            try:
                with open(f"/proc/{name}/stat", "rb") as file:
                    state, parent = file.read().rpartition(b")")[2].split()[:2]
            except OSError:
                continue  # The process has ended in the meantime.
            if state != b"Z":
                children.setdefault(int(parent), []).append(int(name))
    found = children.get(os.getpid(), [])
    for pid in found:
        found.extend(children.get(pid, ()))
    return found


def stop_all(adopts: bool, first: int, grace_s: float) -> None:
    """End all processes of the command: first with SIGTERM, and after `grace_s` with SIGKILL.

    adopts: whether `descendants` finds all of them. If not, the process group of the first process is ended. At a terminal,
    only the first process is ended: it has no group of its own, because it could not read from the terminal then.
    """
    deadline = time.monotonic() + grace_s
    signalled: set[int] = set()
    while True:
        left = descendants() if adopts else [first if os.isatty(0) else -first]
        if not left:
            return
        is_late = time.monotonic() >= deadline
        for pid in left:
            # Signal 0 only checks whether the process, or its group, still exists.
            number = signal.SIGKILL if is_late else 0 if pid in signalled else signal.SIGTERM
            signalled.add(pid)
            try:
                os.kill(pid, number)
            except ProcessLookupError:
                if not adopts:
                    return
        time.sleep(POLL_INTERVAL_S)


def forward_signals(control: socket.socket, first: int, received: set[int]) -> str | None:
    """Forward signals until the command must stop. Returns the seconds for that; None: totora has died.

    received: the signals that this process got. They went to the whole process group, as Ctrl-C does, and
        are not repeated, because many servers end at once after a second one.
    """
    for line in control.makefile():
        request, value = line.split()
        if request == "stop":
            return value
        with suppress(ProcessLookupError):
            if int(value) not in received or os.getpgid(first) != os.getpgrp():
                os.kill(first, int(value))
        received.discard(int(value))
    return None


def main() -> None:
    control = socket.socket(fileno=int(sys.argv[1]))
    control.set_inheritable(False)
    grace, orphans, hangup, *command = sys.argv[2:]
    received: set[int] = set()
    for each in FORWARDED:
        signal.signal(each, lambda number, _: received.add(number))
    adopts = adopt_orphans()
    on_hangup = signal.getsignal(signal.SIGHUP)
    if hangup == "nohup":
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
    received.clear()  # The command has not got these.
    try:
        if adopts or os.isatty(0):
            first = os.posix_spawnp(command[0], command, os.environ, setsigdef=IGNORED_BY_PYTHON)
        else:
            first = os.posix_spawnp(command[0], command, os.environ, setsigdef=IGNORED_BY_PYTHON, setpgroup=0)
    except OSError as error:
        control.sendall(str(error.strerror).encode())
        sys.exit(126)
    signal.signal(signal.SIGHUP, on_hangup)

    def wait() -> None:
        """Wait for all children, including adopted ones, until the command itself has ended."""
        while True:
            try:
                pid, status = os.wait()
            except ChildProcessError:
                return  # `stop_all` has ended the last process. The main thread exits next.
            if pid == first and not stopping.is_set():
                if orphans == "stop":
                    stop_all(adopts, first, float(grace))
                code = os.waitstatus_to_exitcode(status)
                os._exit(code if code >= 0 else 128 - code)

    stopping = threading.Event()
    threading.Thread(target=wait, daemon=True).start()
    requested = forward_signals(control, first, received)
    stopping.set()
    stop_all(adopts, first, float(requested or grace))
    os._exit(128 + signal.SIGTERM)


if __name__ == "__main__":
    main()
