"""Runs an example as a process."""

import os
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import environment
from tests.machinery.programs import Program

ROOT = Path(__file__).parents[2]


class Process:
    """One that writes its words into a file."""

    def __init__(self, out: Path, *words: str, cwd: Path = ROOT, **variables: str) -> None:
        self._out = out
        with out.open("wb") as file, open(os.devnull, "rb") as nothing:
            self.program = Program(
                ["-m", *words],
                environment(**variables),
                stdin=nothing,
                stdout=file,
                stderr=file,
                cwd=cwd,
            )

    @property
    def lines(self) -> list[str]:
        """The complete lines so far."""
        return self._out.read_text().split("\n")[:-1]

    def end(self) -> None:
        """kill -9."""
        self.program.kill()
        self.program.wait()

    def fail_large_writes(self) -> None:
        """Writes beyond the first 50 kB of a file fail from now on, which leaves room for its output."""
        resource = pytest.importorskip("resource")
        if not hasattr(resource, "prlimit"):
            pytest.skip("only Linux changes the limits of another process")
        resource.prlimit(self.program.pid, resource.RLIMIT_FSIZE, (50_000, 50_000))

    def says(self, what: str) -> str:
        """Wait for a line with these words."""

        def found() -> str | None:
            assert self.program.poll() is None, self.lines
            return next((line for line in self.lines if what in line), None)

        return eventually_in_thread(f"it says {what!r}", found)


@contextmanager
def running(out: Path, *words: str, **variables: str) -> Generator[Process]:
    process = Process(out, *words, cwd=ROOT, **variables)
    try:
        yield process
    finally:
        process.end()


def printed(*words: str) -> str:
    """What a program prints that ends by itself."""
    with Program(["-m", *words], environment(), cwd=ROOT) as program:
        out, err = program.communicate(timeout=HANG_S)
    assert program.returncode == 0, err.decode()
    return out.decode()
