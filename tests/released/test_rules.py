"""Tests that nodes of 55eaf35 and of the current version apply the same log with the same result, even where
the current version corrects a command.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from support.ports import free_addresses
from support.waiting import eventually_in_thread
from tests.released.release import programs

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
            stderr=subprocess.DEVNULL,
            text=True,
        )
        stack.callback(self.kill)
        assert self._read() == "runs"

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
    """Return the states of the nodes, after the requests that old nodes send by themselves have taken effect."""
    return {node.ask("state") for node in nodes}


@pytest.mark.ci
def test_replicas_agree_at_each_upgrade_step(tmp_path: Path) -> None:
    """Commands call other commands without `.direct`, and the later program has renamed an attribute."""
    released = programs(tmp_path / "released") / "src"
    ports = [port for _, port in free_addresses(3).values()]
    with ExitStack() as stack:
        nodes = {id: Shelf(stack, released, id, tmp_path, *ports) for id in (1, 2, 3)}
        for id in (2, 3, 1):
            for node in nodes.values():
                assert node.ask("add_twice pear") == "done"
                assert int(node.ask("add fig")) > 0
            assert nodes[1].ask("snapshot") == "True"
            nodes[id].end()
            nodes[id] = Shelf(stack, None, id, tmp_path, *ports)
            eventually_in_thread("all are the same", lambda: len(states(nodes.values())) == 1)
        before = nodes[1].ask("state")
        while (reply := nodes[2].ask("add_twice pear")) == "done":
            pass  # the last node has just been upgraded
        assert "call add.direct(...) there" in reply
        (after,) = states(nodes.values())
        assert after.count("end") >= before.count("end") == 9
        for node in nodes.values():
            node.end()
