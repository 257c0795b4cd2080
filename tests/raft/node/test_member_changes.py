"""Changes of the members of real nodes: exchanged addresses, and a client in a thread."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from totora import AlreadyInEffect, Client, Node, RaftNode, Settings


@asynccontextmanager
async def running(addresses, folder, transport):
    settings = Settings(**TIMEOUTS, transport=transport)
    async with AsyncExitStack() as stack:
        nodes = [
            Node(id, addresses, entry_type=str, data_dir=folder / str(id), settings=settings)
            for id in addresses
        ]
        for node in nodes:
            await stack.enter_async_context(node)
        await asyncio.gather(*(node.propose("here", timeout_s=HANG_S) for node in nodes))
        yield nodes


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["tcp", "udp"])
@pytest.mark.parametrize("former_owners", [(2, 1, 3), (2, 3, 1)], ids=["pair", "cycle"])
def test_members_store_exchanged_addresses(former_owners, transport, tmp_path):
    async def scenario():
        old = free_addresses(3)
        new = {id: old[owner] for id, owner in enumerate(former_owners, 1)}
        async with running(old, tmp_path, transport) as nodes:
            await eventually("the latest rules", lambda: all(node.rules >= 9 for node in nodes))
            await nodes[1].members.demote(1, timeout_s=HANG_S)
        async with running(new, tmp_path, transport) as nodes:
            after = await nodes[0].members.move(new, timeout_s=HANG_S)
            assert {each.id: (each.host, each.port) for each in after.members} == new
            assert [each.role for each in after.members] == ["learner", "voter", "voter"]
            await asyncio.gather(*(node.propose("moved", timeout_s=HANG_S) for node in nodes))

    run(scenario())


def test_thread_repeats_a_change_at_a_node_with_channels():
    nodes = free_addresses(1)
    requests, responses = RaftNode.start(1, nodes, entry_type=str, data_dir=":memory:")
    with requests, Client(nodes) as client:
        with pytest.raises(AlreadyInEffect, match="node 1 votes already, at this address"):
            client.wait(client.members.add, 1, nodes[1], timeout_s=HANG_S)
        assert client.wait(client.members.add, 1, nodes[1], if_needed=True, timeout_s=HANG_S).version == 0
    assert list(responses) == []
