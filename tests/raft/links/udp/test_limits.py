"""What one datagram cannot carry is refused before it is sent, and a log that holds such a batch is not opened."""

import asyncio
import dataclasses
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.raft.links.udp.cluster import STABLE, UDP, running, stores_known
from totora import Client, ConfigurationError, EntryTooLarge, Node
from totora.config import UDP_BATCH_BYTES_MAX
from totora.raft.core.batch import HEADER_BYTES

pytestmark = pytest.mark.slow

LARGEST = UDP_BATCH_BYTES_MAX - HEADER_BYTES - 4
"""The largest entry: alone in a batch of 44 KiB."""


def test_batch_size_limit_is_exact() -> None:
    """Through the leader and through those that pass it on."""
    nodes = free_addresses(3)

    async def scenario() -> None:
        async with running(nodes, settings=STABLE) as started:
            await eventually("the log names all stores", lambda: all(map(stores_known, started.values())))
            for node in started.values():
                entry = await node.propose("x" * LARGEST)
                for other in started.values():
                    assert await other.index_range(entry.index, entry.index) == [entry]
                last = node.status().last_index
                with pytest.raises(EntryTooLarge, match="45,056") as raised:
                    await node.propose("x" * (LARGEST + 1))
                assert raised.value.limit == UDP_BATCH_BYTES_MAX
                with pytest.raises(EntryTooLarge, match="a request of"):
                    await node.append(["x" * 1_000] * 50)
                assert (await node.propose("a later one")).index == last + 1, "nothing was appended"

    run(scenario())


def test_requests_that_fit_alone_are_not_refused_together() -> None:
    """They are joined only as far as one datagram goes."""
    nodes = free_addresses(3)

    async def scenario() -> None:
        async with running(nodes) as started:
            asked = [started[1 + n % 3].propose(f"{n} " + "x" * (LARGEST // 3)) for n in range(60)]
            entries = await asyncio.gather(*asked)
            assert len({entry.index for entry in entries}) == 60

    run(scenario())


@pytest.mark.parametrize("leading", [True, False])
def test_client_gets_size_limit_error(leading: bool) -> None:
    """It cannot know what the cluster's transport is; whichever node it talks to says so, and it goes on."""
    nodes = free_addresses(3)

    async def scenario() -> None:
        async with running(nodes, settings=STABLE) as started:
            await eventually("the log names all stores", lambda: all(map(stores_known, started.values())))
            await started[1].propose("first")
            leader = started[1].status().leader
            target = next(node for id, node in started.items() if (id == leader) == leading)
            async with Client({1: target.address}, entry_type=str) as client:
                entry = await client.propose("x" * LARGEST)
                with pytest.raises(EntryTooLarge):
                    await client.propose("x" * (LARGEST + 1))
                with pytest.raises(EntryTooLarge):
                    await client.append(["x" * 1_000] * 50)
                assert (await client.propose("a later one")).index == entry.index + 1

    run(scenario())


def test_range_may_be_larger_than_a_datagram() -> None:
    """It is read from the node's own log, and streams carry it to a client."""
    nodes = free_addresses(3)

    async def scenario() -> None:
        async with running(nodes) as started, Client(nodes, entry_type=str) as client:
            entries = [await started[1].propose(f"{n} " + "x" * 40_000) for n in range(20)]
            for api in (*started.values(), client):
                assert await api.index_range(entries[0].index, entries[-1].index) == entries

    run(scenario())


def test_log_with_a_larger_batch_cannot_be_opened(tmp_path: Path) -> None:
    """It could never be sent; over tcp it opens as before."""
    nodes = free_addresses(1)
    tcp = dataclasses.replace(UDP, transport="tcp")

    def node(transport: str) -> Node[str]:
        chosen = UDP if transport == "udp" else tcp
        return Node(1, nodes, entry_type=str, data_dir=tmp_path / "data", settings=chosen)

    async def scenario() -> None:
        async with node("tcp") as first:
            await first.propose("x" * LARGEST)
        async with node("udp") as second:
            assert len([entry async for entry in second.entries()]) == 1, "this one fits"
        async with node("tcp") as third:
            await third.propose("x" * (LARGEST + 1))
        with pytest.raises(ConfigurationError) as raised:
            await node("udp").start()
        assert str(raised.value) == (
            "the log holds a batch of 45,057 bytes, udp carries 45,056: start this node with transport 'tcp', and the others too"
        )
        async with node("tcp") as fourth:
            assert len([entry async for entry in fourth.entries()]) == 2

    run(scenario())
