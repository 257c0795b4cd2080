"""Tests snapshots on request, through a node and through a client, and their error messages."""

import asyncio
from collections.abc import Iterator
from itertools import repeat
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.machinery.nodes import QUICK
from totora import (
    Client,
    Compacted,
    ConfigurationError,
    Node,
    NodeStopped,
    SnapshotFailed,
    SnapshotStatus,
    Unavailable,
)
from totora.raft.storage.snapshots import snapshot_name
from totora.sim.workloads.key_value import Command, Get, KeyValue, Put

pytestmark = pytest.mark.slow


class Plain:
    """A state machine without `snapshot`."""

    def apply(self, command: str) -> int:
        return len(command)

    def query(self, query: str) -> str:
        return query


class Endless(Plain):
    """A state machine whose snapshot never ends."""

    snapshot_is_copy = True

    def snapshot(self) -> Iterator[bytes]:
        return repeat(b"x")

    def restore(self, parts: Iterator[bytes]) -> None:
        """This is not called, because no snapshot is ever complete."""


@pytest.mark.usefixtures("no_periodic_notes")
def test_snapshot_on_request(tmp_path: Path) -> None:
    """A snapshot contains all committed entries. The second one removes the entries that the first one contains.

    A restart uses the snapshot.
    """
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with Node(1, nodes, entry_type=Command, machine=KeyValue(), data_dir=tmp_path) as node:
            for n in range(20):
                await node.apply(Put(f"key {n}", n))
            first = await node.snapshot()
            last = node.status().commit_index
            assert first == SnapshotStatus(
                index=last,
                term=node.status().term,
                size_bytes=(tmp_path / snapshot_name(last)).stat().st_size,
                first_index=1,
            )
            assert await node.snapshot() == first, "nothing new came since"
            await node.apply(Put("one more", 1))
            both = await asyncio.gather(node.snapshot(), node.snapshot())
            assert both[0] == both[1]
            assert (both[0].index, both[0].first_index) == (last + 1, last + 1)
            status = node.status()
            assert (status.first_index, status.snapshot_index) == (last + 1, last + 1)
            with pytest.raises(Compacted):
                await node.index_range(1, 2)
        async with Node(1, nodes, entry_type=Command, machine=KeyValue(), data_dir=tmp_path) as node:
            assert await node.query(Get("key 7")) == 7
            assert await node.query(Get("one more")) == 1

    run(scenario())


def test_client_requests_snapshot_at_any_node(tmp_path: Path) -> None:
    """Each node takes its own snapshot. The entry type of the client does not matter."""
    nodes = free_addresses(3)

    async def scenario() -> None:
        members = [
            Node(
                id, nodes, entry_type=Command, machine=KeyValue(), data_dir=tmp_path / str(id), settings=QUICK
            )
            for id in nodes
        ]
        for member in members:
            await member.start()
        try:
            last = (await members[0].propose(Put("a", 1))).index
            for member in members:
                await member.read_index()
            async with Client(nodes, entry_type=str) as client:
                for id in nodes:
                    assert (await client.snapshot(id)).index >= last
                with pytest.raises(ConfigurationError, match="node 9 is not in nodes"):
                    await client.snapshot(9)
                await members[2].stop()
                with pytest.raises(Unavailable):
                    await client.snapshot(3, timeout_s=1.0)
        finally:
            for member in members:
                await member.stop()

    run(scenario())


def test_snapshot_failure_is_reported() -> None:
    """This covers a node without a state machine, and a state machine without `snapshot`."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with Node(1, nodes, entry_type=str, data_dir=":memory:") as node:
            with pytest.raises(SnapshotFailed, match=r"no state machine.*snapshot_bytes"):
                await node.snapshot()
        async with (
            Node(1, nodes, entry_type=str, machine=Plain(), data_dir=":memory:") as node,
            Client(nodes, entry_type=str) as client,
        ):
            with pytest.raises(SnapshotFailed, match=r"has no snapshot\(\) and restore\(\)"):
                await client.snapshot(1)

    run(scenario())


def test_directory_is_released_despite_cleanup_failure(tmp_path, monkeypatch):
    monkeypatch.setattr(
        "totora.state.replica.saving.checkpoints.STOP_NS", 50_000_000
    )  # Its checkpoints never end.
    nodes = free_addresses(1)
    unfinished = tmp_path / "snapshot.tmp"

    async def scenario() -> None:
        async with Node(1, nodes, entry_type=str, machine=Endless(), data_dir=tmp_path) as node:
            await node.apply("x")
            taken = node.snapshot()
            await eventually("the snapshot was begun", unfinished.exists)
            unfinished.unlink()
        with pytest.raises(NodeStopped):
            await taken
        async with Node(1, nodes, entry_type=str, machine=Endless(), data_dir=tmp_path) as again:
            assert await again.apply("xy") == 2

    run(scenario())
