"""Tests two data directories of the same member: while one of them is connected, the other one is refused.

This must work before the log contains the ID of either directory.
"""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.machinery import probe
from tests.machinery.nodes import QUICK
from tests.machinery.strangers import Stranger, hello
from totora import Node
from totora.raft.links.tcp import Links
from totora.raft.wire.entries import EntryCodec
from totora.raft.wire.handshake import Hello, Refusal, StreamRole, Welcome, hash_of_list

ROLES: tuple[StreamRole, ...] = ("control", "bulk")


def member(store_id: bytes, role: StreamRole = "control") -> Hello:
    """Return the Hello of node 2 of two."""
    return hello(
        role=role,
        node_id=2,
        list_hash=hash_of_list([1, 2]),
        store_id=store_id,
        incarnation=1,
        fingerprint=EntryCodec(str).fingerprint,
        to=1,
    )


@asynccontextmanager
async def node_1() -> AsyncGenerator[tuple[Node[str], Links]]:
    """Run node 1 without its only peer, so that nothing is committed."""
    async with Node(1, free_addresses(2), entry_type=str, settings=QUICK, data_dir=":memory:") as node:
        links = probe.links(node)
        assert isinstance(links, Links)
        yield node, links


@pytest.mark.slow
@pytest.mark.parametrize("first", ROLES)
@pytest.mark.parametrize("second", ROLES)
def test_duplicate_member_is_refused_while_first_is_connected(first: StreamRole, second: StreamRole) -> None:
    """The first one is accepted with both kinds of streams. When it has disconnected, the other one is accepted."""

    async def scenario() -> None:
        async with node_1() as (node, links):
            one, other = [await Stranger.connect(node.address) for _ in range(2)]
            assert isinstance(await one.greet(member(b"1" * 16, first)), Welcome)
            refusal = await other.greet(member(b"2" * 16, second))
            assert isinstance(refusal, Refusal)
            assert (refusal.code, refusal.text) == (
                "store",
                "a second node uses the id 2: give every node its own id",
            )
            assert await other.rest() == b""
            other.close()
            again = await Stranger.connect(node.address)
            assert isinstance(await again.greet(member(b"1" * 16, second)), Welcome), (
                "the same one is let in again"
            )
            again.close()
            one.close()
            await eventually("they have gone", lambda: not links._accepted)
            late = await Stranger.connect(node.address)
            assert isinstance(await late.greet(member(b"2" * 16, second)), Welcome)
            late.close()

    run(scenario())


def test_client_is_not_a_duplicate_member() -> None:
    """A client has no ID and no data directory, and there may be many clients."""

    async def scenario() -> None:
        async with node_1() as (node, _):
            strangers = [await Stranger.connect(node.address) for _ in range(3)]
            for number, stranger in enumerate(strangers):
                assert isinstance(await stranger.greet(hello(node_id=2, store_id=bytes([number]))), Welcome)
            peer = await Stranger.connect(node.address)
            assert isinstance(await peer.greet(member(b"2" * 16)), Welcome)
            for stranger in (*strangers, peer):
                stranger.close()

    run(scenario())
