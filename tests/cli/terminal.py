"""Runs a command in a pseudo-terminal."""

import contextlib
import fcntl
import os
import pty
import re
import select
import struct
import termios
import time
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from pathlib import Path

from support.waiting import HANG_S
from tests.cli.shell import environment
from tests.machinery.programs import Program


class Terminal:
    """A terminal in which a command runs. shown: everything that the command has written. keys: types text."""

    def __init__(self, master: int, process: Program) -> None:
        self.shown = ""
        self.process = process
        self._master = master

    def keys(self, typed: str) -> None:
        os.write(self._master, typed.encode())

    def wait_for(self, pattern: str) -> re.Match[str]:
        deadline_s = time.monotonic() + HANG_S
        while (found := re.search(pattern, self.shown)) is None:
            assert self._read(deadline_s), f"never: {pattern} in {self.shown!r}"
        return found

    def end(self) -> int:
        deadline_s = time.monotonic() + HANG_S
        while self._read(deadline_s):
            pass
        return self.process.wait(HANG_S)

    def _read(self, deadline_s: float) -> bool:
        """Read what the command has written. Returns False if the command has ended."""
        ready, _, _ = select.select([self._master], [], [], max(0.0, deadline_s - time.monotonic()))
        assert ready, f"nothing more is shown: {self.shown!r}"
        with contextlib.suppress(OSError):
            data = os.read(self._master, 1 << 16)
            self.shown += data.decode(errors="replace")
            return bool(data)
        return False


def open_terminal() -> tuple[int, int]:
    """Return the master and the slave of a new terminal that loses no output.

    By default, Ctrl-C, Ctrl-Z and Ctrl-Backslash discard the output that has not reached the master yet.
    """
    master, slave = pty.openpty()
    input_modes, output_modes, control_modes, local_modes, *rest = termios.tcgetattr(slave)
    modes = [input_modes, output_modes, control_modes, local_modes | termios.NOFLSH]
    termios.tcsetattr(slave, termios.TCSANOW, [*modes, *rest])
    return master, slave


@contextmanager
def terminal(*words: str | Path, width: int = 80, variables: Mapping[str, str] = {}) -> Generator[Terminal]:
    """Run a command in a separate session, with a terminal as its standard streams."""
    master, slave = open_terminal()
    try:
        fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", 24, width, 0, 0))
        with Program(
            ["-m", "tests.cli.on_terminal", *map(str, words)],
            environment(**{"TERM": "xterm-256color", **variables}),
            stdin=slave,
            stdout=slave,
            stderr=slave,
        ) as process:
            os.close(slave)
            try:
                yield Terminal(master, process)
            finally:
                process.kill()
    finally:
        os.close(master)
