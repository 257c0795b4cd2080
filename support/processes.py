"""Starts, signals and kills the processes of a cluster."""

import os
import signal
import subprocess
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Final, Protocol, Self

from support.waiting import HANG_S

__all__ = ["Process", "Processes"]


KILL: Final[signal.Signals] = getattr(signal, "SIGKILL", signal.SIGTERM)
"""On Windows, sending SIGTERM ends a process at once."""


class Process(Protocol):
    """The part of `subprocess.Popen` that is needed here."""

    pid: int
    stdin: IO[bytes] | None
    stdout: IO[bytes] | None

    def poll(self) -> int | None: ...

    def wait(self, timeout: float | None = None) -> int: ...

    def send_signal(self, number: int, /) -> None: ...


class Processes:
    """Processes by node ID. Those that still run at the end of a `with` block are killed.

    folder: where their output is stored. None: stdin and stdout are pipes, which the caller closes.
    spawn: starts a process. It is called like `subprocess.Popen`.
    """

    def __init__(self, folder: Path | None, spawn: Callable[..., Process] = subprocess.Popen) -> None:
        self.running: dict[int, Process] = {}
        self._folder = folder
        self._spawn = spawn

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill_all()

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self.running.values()]

    def start(self, id: int, command: Sequence[str]) -> Process:
        if self._folder is None:
            self.running[id] = self._spawn(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            return self.running[id]
        with (
            open(os.devnull, "rb") as nothing,
            self._path(id, "out").open("wb") as out,
            self._path(id, "err").open("wb") as err,
        ):
            self.running[id] = self._spawn(command, stdin=nothing, stdout=out, stderr=err)
        return self.running[id]

    def _path(self, id: int, stream: str) -> Path:
        assert self._folder is not None, "the output is stored"
        return self._folder / f"node-{id}.{stream}"

    def lines(self, id: int) -> list[str]:
        """Return the complete lines that a process has written to stdout since its last start."""
        return self._path(id, "out").read_text().split("\n")[:-1]

    def stderr(self, id: int) -> str:
        """Return what a process has written to stderr since its last start."""
        return self._path(id, "err").read_text()

    def assert_running(self, id: int) -> None:
        assert self.running[id].poll() is None, self.stderr(id)

    def wait(self, id: int) -> int:
        """Wait until a process has ended, and return its exit code."""
        code = self.running[id].wait(HANG_S)
        del self.running[id]
        return code

    def kill(self, id: int, number: signal.Signals = KILL) -> int:
        """End a process with a signal, and return its exit code."""
        self.running[id].send_signal(number)
        return self.wait(id)

    def kill_all(self, number: signal.Signals = KILL) -> dict[int, int]:
        """End all processes at once with a signal, and return their exit codes."""
        for process in self.running.values():
            process.send_signal(number)
        return {id: self.wait(id) for id in list(self.running)}

    @contextmanager
    def pause(self, id: int) -> Generator[None]:
        """Suspend a process during the block."""
        self.running[id].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.running[id].send_signal(signal.SIGCONT)
