"""Tests that nodes of 55eaf35 and of the current version apply the same log with the same result, even where
the current version corrects a command.
"""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import eventually_in_thread
from tests.released.shelves import Shelf, states

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("release", ["55eaf35"])
def test_replicas_agree_at_each_upgrade_step(package: Path, tmp_path: Path) -> None:
    """Commands call other commands without `.direct`, and the later program has renamed an attribute."""
    ports = [port for _, port in free_addresses(3).values()]
    with ExitStack() as stack:
        nodes = {id: Shelf(stack, package, id, tmp_path, *ports) for id in (1, 2, 3)}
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
