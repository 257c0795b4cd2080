"""A node that stops normally records up to where its log is committed, for tools that read the stopped node's directory."""

import random
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import run
from totora import Node
from totora.offline.frozen import frozen
from totora.raft.system.disk import RealDisk

pytestmark = pytest.mark.slow


def test_last_commit_is_recorded(tmp_path: Path) -> None:
    async def scenario() -> int:
        async with Node(1, free_addresses(1), entry_type=str, data_dir=tmp_path / "1") as node:
            await node.propose("a")
            return (await node.propose("b")).index

    last_index = run(scenario())
    with frozen(RealDisk(str(tmp_path / "1")), random.Random(1)) as found:
        assert found.recovered.last_index == last_index
        assert found.recovered.commit_index == last_index
