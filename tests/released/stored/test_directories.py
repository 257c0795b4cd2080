"""Tests that data directories and a backup of a release open completely, and that nodes continue with them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, run
from tests.cli.shell import totora
from tests.released.release import CONTENT, data
from tests.released.stock import Objects
from totora import Node, Settings

pytestmark = pytest.mark.slow
with_and_without_hold = pytest.mark.parametrize("hold", [False, True], ids=["upgraded", "held"])


@asynccontextmanager
async def members(
    folder: Path, name: str, hold: bool, **options: Sequence[Any]
) -> AsyncGenerator[list[Node[Any]]]:
    """Run three nodes with the directories `name`-1 to `name`-3 at new addresses.

    options: one value for each node.
    """
    addresses = free_addresses(3)
    async with AsyncExitStack() as stack:
        yield [
            await stack.enter_async_context(
                Node(
                    id,
                    addresses,
                    data_dir=folder / f"{name}-{id}",
                    settings=Settings(request_timeout_s=HANG_S, hold=hold),
                    **{option: values[position] for option, values in options.items()},
                )
            )
            for position, id in enumerate(addresses)
        ]


async def read(node: Node[str]) -> list[tuple[int, int, str]]:
    return [(entry.index, entry.term, entry.value) async for entry in node.entries()]


@with_and_without_hold
def test_three_node_log_is_intact(release: str, hold: bool, tmp_path: Path) -> None:
    data(tmp_path, release, "log-1", "log-2", "log-3")
    expected = CONTENT["log"]
    # The leaders of these releases have appended one more entry of their own.
    if release in ("3341ce1", "677a92c", "0e73440", "024f6a9", "c93fa51"):
        expected = expected | {"last": [20_003, 1, "last"]}

    async def scenario() -> None:
        async with members(tmp_path, "log", hold, entry_type=[str] * 3) as nodes:
            appended = await nodes[2].propose("one more")
            entries = await read(nodes[0])
            assert [list(entries[0]), list(entries[-2])] == [expected["first"], expected["last"]]
            assert len(entries) == expected["entries"] + 1
            assert entries[-1] == (appended.index, appended.term, "one more")

    run(scenario())


@with_and_without_hold
def test_replicated_objects_have_their_state(release: str, hold: bool, tmp_path: Path) -> None:
    """One node restores a snapshot, and the others apply the log. A queue and a lock continue to work."""
    data(tmp_path, release, "objects-1", "objects-2", "objects-3")
    expected = CONTENT["objects"]

    async def scenario() -> None:
        groups = [Objects() for _ in range(3)]
        async with members(tmp_path, "objects", hold, objects=[group.all for group in groups]):
            for objects in groups:
                assert msgspec.to_builtins(await objects.stock.all()) == expected["stock"]
                assert {key: value async for key, value in objects.settings.items()} == expected["dict"]
                assert await objects.visits.get() == expected["visits"]
                assert sorted(await objects.seen.all()) == sorted(expected["seen"])
            objects = groups[1]
            assert await objects.stock.add("sku-0", 1) == expected["stock"]["sku-0"]["left"] + 1
            async with objects.locks.lock("report"):
                task = await objects.mails.take()
                assert task.value == "mail 0"
                await task.done()

    run(scenario())


@pytest.mark.parametrize("name", ["killed", "rotated"])
def test_single_node_log_is_intact(name: str, release: str, tmp_path: Path) -> None:
    """The log has several segments. Its node was killed under load."""
    data(tmp_path, release, name)
    expected = CONTENT[name]

    async def scenario() -> None:
        async with Node(1, free_addresses(1), entry_type=str, data_dir=tmp_path / name) as node:
            entries = await read(node)
            assert len(entries) == expected["entries"]
            assert entries[-1][2].startswith(expected["last"])

    run(scenario())


def test_every_directory_is_verified(release: str, tmp_path: Path) -> None:
    data(tmp_path, release, "objects-1", "killed", "rotated")
    for name in ("objects-1", "killed", "rotated"):
        ended = totora("verify", "--data", tmp_path / name)
        assert ended.code == 0, ended


def test_backup_is_restored(release: str, tmp_path: Path) -> None:
    data(tmp_path, release, "backup")
    addresses = free_addresses(1)
    address = ":".join(map(str, addresses[1]))
    words = ("--data", tmp_path / "restored", "--id", "1", "--address", address, "--write")
    assert totora("restore", tmp_path / "backup", *words).code == 0

    async def scenario() -> list[tuple[int, int, str]]:
        async with Node(1, addresses, entry_type=str, data_dir=tmp_path / "restored") as node:
            return await read(node)

    entries = asyncio.run(scenario())
    assert len(entries) == CONTENT["rotated"]["entries"]
    assert entries[-1][2].startswith(CONTENT["rotated"]["last"])
