"""Runs the program `shelf` with any release, and asks it for its state."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Generator, Iterable
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, Self

from support.ports import free_addresses

ROOT: Final = Path(__file__).parents[2]


class Shelf:
    """A running `tests.released.shelf`.

    source: the package of the release. None: the current package.
    """

    module = "tests.released.shelf"

    def __init__(self, stack: ExitStack, source: Path | None, *words: object) -> None:
        environment = dict(os.environ) | ({} if source is None else {"PYTHONPATH": str(source)})
        self._process = subprocess.Popen(
            [sys.executable, "-m", self.module, *map(str, words)],
            cwd=ROOT,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        stack.callback(self.kill)
        assert self._read() == "runs"

    @classmethod
    @contextmanager
    def alone(cls, source: Path | None, folder: Path) -> Generator[Self]:
        """Run the only node of a cluster, and stop it cleanly."""
        with ExitStack() as stack:
            yield (node := cls(stack, source, 1, folder, free_addresses(1)[1][1]))
            node.end()

    def _read(self) -> str:
        assert self._process.stdout is not None
        return self._process.stdout.readline().strip()

    def ask(self, line: str) -> str:
        assert self._process.stdin is not None
        self._process.stdin.write(f"{line}\n")
        self._process.stdin.flush()
        return self._read()

    def end(self) -> None:
        self._process.communicate("")
        assert self._process.returncode == 0

    def kill(self) -> None:
        self._process.kill()
        self._process.communicate()


def states(nodes: Iterable[Shelf]) -> set[str]:
    """Return the states of the nodes."""
    return {node.ask("state") for node in nodes}
