"""Runs a command for `totora lock` or `totora elect`, and stops all its processes when totora asks for it or dies.

python supervisor.py CONTROL GRACE COMMAND...

CONTROL is the number of an open socket. When a number of seconds arrives there, all processes of the command get SIGTERM, and
after that time SIGKILL. When the socket is closed, the same happens with GRACE seconds: totora has died, and another process
gets its lock when the lease has expired. Otherwise this process ends with the command, and with its exit code.

This file is run as a script and must not import totora, so that it starts quickly.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
import threading
import time

POLL_INTERVAL_S = 0.02
PR_SET_CHILD_SUBREAPER = 36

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


def main() -> None:
    control = socket.socket(fileno=int(sys.argv[1]))
    control.set_inheritable(False)
    grace, *command = sys.argv[2:]
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
        # The terminal also sends these signals to the command. A handler is used because the command would inherit ignored
        # signals.
        signal.signal(number, lambda *_: None)
    adopts = adopt_orphans()
    try:
        if adopts or os.isatty(0):
            first = os.posix_spawnp(command[0], command, os.environ, setsigdef=IGNORED_BY_PYTHON)
        else:
            first = os.posix_spawnp(command[0], command, os.environ, setsigdef=IGNORED_BY_PYTHON, setpgroup=0)
    except OSError as error:
        control.sendall(str(error.strerror).encode())
        sys.exit(126)

    def wait() -> None:
        """Wait for all children, including adopted ones, until the command itself has ended."""
        while True:
            try:
                pid, status = os.wait()
            except ChildProcessError:
                return  # `stop_all` has ended the last process. The main thread exits next.
            if pid == first and not stopping.is_set():
                code = os.waitstatus_to_exitcode(status)
                os._exit(code if code >= 0 else 128 - code)

    stopping = threading.Event()
    threading.Thread(target=wait, daemon=True).start()
    requested = control.recv(32)
    stopping.set()
    stop_all(adopts, first, float(requested or grace))
    os._exit(128 + signal.SIGTERM)


if __name__ == "__main__":
    main()
