"""Runs Python programs in separate processes. They start within milliseconds, because a fork server has imported totora."""

import json
import os
import re
import select
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Any, Final, Protocol

from tests.machinery.sizes import is_large

__all__ = ["NEW_INTERPRETERS", "Program", "stop_fork_server"]

ROOT: Final = Path(__file__).parents[2]

READ_AT_START: Final = ("PYTHON", "LANG", "LC_")
"""Prefixes of the variables that the interpreter reads only when it starts.

A program with another value of such a variable gets a new interpreter. The only exception is PYTHONWARNINGS=error.
"""

_FIRST_ENVIRONMENT: Final = dict(os.environ)
"""The variables before a test has changed them. The fork server outlives such a change."""

START_MATTERS: Final = frozenset(("etcd", "node", "run", "serve", "--objects", "--"))
"""The words of a command that runs a node, a user's module or another program.

Forks share their hash seed, which would hide a difference between replicas. They have also imported all of totora
before a user's module can patch anything, and they pass on the limits and signal settings of the fork server.
"""


class NewInterpreters:
    """Decides which programs get a new interpreter. It shows missing imports, and how a process ends.

    The tests of `make test` fork everything. Those marked `slow` or `release`, and all with `LARGE=1`, fork only
    a command of totora that an earlier test of this process has run with the same options. A repetition within one
    test does not count, because the fork could overtake the first start. Marked tests never fork a command
    with a word of `START_MATTERS`.
    """

    def __init__(self) -> None:
        self._earlier: set[tuple[str, ...]] = set()
        self._current: set[tuple[str, ...]] = set()
        self._is_marked = False

    def begin_test(self, *, is_marked: bool) -> None:
        self._earlier |= self._current
        self._is_marked = is_marked

    def is_needed(self, words: Sequence[str]) -> bool:
        if not is_large() and not self._is_marked:
            return False
        without_values = (word.partition("=")[0] for word in words)
        names = tuple(word for word in without_values if re.fullmatch(r"[a-z._-]+", word))
        is_command = names[:3] == ("-m", "support.long_timeouts", "totora")
        is_command &= {"demo", "simulate"}.isdisjoint(names)  # They start processes of their own.
        may_fork = not self._is_marked or START_MATTERS.isdisjoint(names)
        self._current.add(names)
        return not (may_fork and is_command and names in self._earlier)


NEW_INTERPRETERS: Final = NewInterpreters()


class Program:
    """A running Python program, with the interface of `subprocess.Popen`.

    words: the arguments of `python`: `-m module`, `-c code` or a file, and then the arguments of the program.
    stdin, stdout, stderr: open files or descriptors. Default: pipes.
    is_new: whether always to use a new interpreter.
    """

    def __init__(
        self,
        words: Sequence[str],
        env: Mapping[str, str],
        *,
        stdin: int | IO[Any] | None = None,
        stdout: int | IO[Any] | None = None,
        stderr: int | IO[Any] | None = None,
        cwd: Path = ROOT,
        is_new: bool = False,
    ) -> None:
        self.returncode: int | None = None
        self._readers: list[_Reader] = []
        theirs: list[int] = []
        try:
            self.stdin = _our_end(stdin, "wb", theirs)
            self.stdout = _our_end(stdout, "rb", theirs)
            self.stderr = _our_end(stderr, "rb", theirs)
            self._process = _start(words, env, theirs, cwd, is_new)
        finally:
            for descriptor in theirs:
                os.close(descriptor)
        self.pid = self._process.pid

    def __enter__(self) -> Program:
        return self

    def __exit__(self, *_: object) -> None:
        """Close the pipes, and wait until the program has ended."""
        for reader in self._readers:
            reader.join()
        for file in (self.stdout, self.stderr, self.stdin):
            if file is not None:
                file.close()
        self.wait()

    def poll(self) -> int | None:
        """Return the exit code. None: the program is still running."""
        try:
            return self.wait(0)
        except subprocess.TimeoutExpired:
            return None

    def wait(self, timeout: float | None = None) -> int:
        """Wait until the program has ended, and return its exit code, which is negative for a signal.

        Raises subprocess.TimeoutExpired.
        """
        if self.returncode is None:
            self.returncode = self._process.wait(timeout)
        return self.returncode

    def communicate(self, data: bytes = b"", timeout: float | None = None) -> tuple[bytes, bytes]:
        """Write `data` to stdin and close it, read stdout and stderr completely, and wait until the program has ended.

        Raises subprocess.TimeoutExpired. Another call then continues to read.
        """
        deadline_s = None if timeout is None else time.monotonic() + timeout
        if not self._readers:
            self._readers = [_Reader(self.stdout), _Reader(self.stderr)]
            if self.stdin is not None and not self.stdin.closed:
                try:
                    self.stdin.write(data)
                    self.stdin.close()
                except BrokenPipeError:
                    pass  # The program does not have to read all of its input.
        for reader in self._readers:
            reader.join(_left_s(deadline_s))
            if reader.is_alive():
                raise subprocess.TimeoutExpired(str(self.pid), timeout or 0)
        self.wait(_left_s(deadline_s))
        return self._readers[0].data, self._readers[1].data

    def send_signal(self, number: int) -> None:
        """Send a signal. This does nothing if the program has ended."""
        if self.poll() is None:
            # The fork server may have seen its end before this process hears of it.
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _left_s(deadline_s: float | None) -> float | None:
    return None if deadline_s is None else max(0.0, deadline_s - time.monotonic())


class _Reader(threading.Thread):
    """Reads a pipe until it is closed."""

    def __init__(self, file: IO[bytes] | None) -> None:
        super().__init__(daemon=True)
        self.data = b""
        self._file = file
        self.start()

    def run(self) -> None:
        if self._file is not None and not self._file.closed:
            self.data = self._file.read()


def _our_end(given: int | IO[Any] | None, mode: str, theirs: list[int]) -> IO[bytes] | None:
    """Create a pipe, and return the end for this process. Returns None if `given` is a file or descriptor to use instead.

    The descriptor for the program is added to `theirs`.
    """
    if given is not None:
        theirs.append(os.dup(given if isinstance(given, int) else given.fileno()))
        return None
    reading, writing = os.pipe()
    theirs.append(reading if mode == "wb" else writing)
    return open(writing if mode == "wb" else reading, mode)


class _Process(Protocol):
    pid: int

    def wait(self, timeout: float | None) -> int: ...


def _start(
    words: Sequence[str], env: Mapping[str, str], streams: Sequence[int], cwd: Path, is_new: bool
) -> _Process:
    others = {name for name, value in env.items() if value != _FIRST_ENVIRONMENT.get(name)}
    is_new |= any(name.startswith(READ_AT_START) for name in others - {"PYTHONWARNINGS"})
    if is_new or NEW_INTERPRETERS.is_needed(words):
        stdin, stdout, stderr = streams
        command = [sys.executable, *words]
        return subprocess.Popen(command, stdin=stdin, stdout=stdout, stderr=stderr, env=env, cwd=cwd)
    with _LOCK:
        if not _SERVERS:
            _SERVERS.append(_ForkServer())
        return _SERVERS[0].fork({"words": list(words), "env": dict(env), "cwd": str(cwd)}, streams)


# -- the fork server -------------------------------------------------------------------------------


class _ForkServer:
    """Starts `tests.machinery.fork_server` and sends it requests."""

    def __init__(self) -> None:
        self._control, theirs = socket.socketpair()
        with theirs:
            self._popen = subprocess.Popen(
                [sys.executable, "-m", "tests.machinery.fork_server", str(theirs.fileno())],
                stdin=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
                cwd=ROOT,
            )

    def fork(self, request: dict[str, Any], streams: Sequence[int]) -> _Forked:
        ours, theirs = socket.socketpair()
        with theirs:
            socket.send_fds(self._control, [b"."], [theirs.fileno(), *streams])
        ours.sendall(json.dumps(request).encode() + b"\n")
        return _Forked(ours)

    def stop(self) -> None:
        self._control.close()
        self._popen.wait()


_LOCK: Final = threading.Lock()
_SERVERS: Final[list[_ForkServer]] = []
"""The fork server, which the first program starts. There is at most one."""


def stop_fork_server() -> None:
    """Stop the fork server if there is one."""
    with _LOCK:
        while _SERVERS:
            _SERVERS.pop().stop()


class _Forked:
    """A program that the fork server has started. The process sends its ID, and the server sends its exit code."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._lines = connection.makefile("rb")
        self.pid = self._read_report()

    def _read_report(self) -> int:
        line = self._lines.readline()
        assert line, "the fork server has ended; its stderr says why"
        return int(line)

    def wait(self, timeout: float | None) -> int:
        ready, _, _ = select.select([self._connection], [], [], timeout)
        if not ready:
            raise subprocess.TimeoutExpired(str(self.pid), timeout or 0)
        code = self._read_report()
        self._lines.close()
        self._connection.close()
        return code
