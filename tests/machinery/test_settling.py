"""Tests of the conditions that tests and benchmarks wait for after they have started real nodes."""

import asyncio

import pytest
from msgspec.structs import replace

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.settling import agreed_leader, make_leader, settled_leader
from support.waiting import eventually, run
from totora import Node, NodeStatus, PeerStatus, Settings, TransferFailed, Unavailable

IDS = (1, 2, 3)


def status(id, unlinked=None, **changes):
    peers = tuple(PeerStatus(id=peer, address="", linked=peer != unlinked) for peer in IDS if peer != id)
    fields = dict.fromkeys(("last_index", "commit_index", "applied_index", "durable_index"), 7)
    fields |= {"cluster_id": "", "store_id": "", "incarnation": 1, "volatile": False, "peers": peers}
    role = "leader" if id == 1 else "follower"
    return replace(NodeStatus(id=id, role=role, term=2, leader=1, **fields), **changes)


@pytest.mark.parametrize(
    ("id", "found", "is_agreed"),
    [
        (1, status(1, unlinked=3), False),
        (2, status(2, unlinked=3), False),
        (3, status(3, leader=None), False),
        (3, status(3, term=3), False),
        (3, Unavailable("it starts"), False),
        (1, status(1, role="follower"), False),
        (3, status(3, applied_index=6), True),
        (1, status(1, durable_index=6), True),
    ],
)
def test_one_node_that_is_not_ready_keeps_the_cluster_from_being_settled(id, found, is_agreed):
    statuses = {each: status(each) for each in IDS}
    assert settled_leader(statuses, IDS) is statuses[1]
    statuses[id] = found
    assert bool(agreed_leader(statuses, IDS)) == is_agreed
    assert settled_leader(statuses, IDS) is None


def test_node_that_does_not_run_is_ignored():
    assert settled_leader({id: status(id, unlinked=3) for id in (1, 2)}, (1, 2)).id == 1


@pytest.mark.slow
def test_transfer_is_repeated_until_its_target_has_restarted(tmp_path):
    addresses = free_addresses(3)

    def node(id):
        return Node(id, addresses, entry_type=str, data_dir=tmp_path / str(id), settings=Settings(**TIMEOUTS))

    async def scenario():
        async with node(1) as first, node(2) as second:
            async with node(3) as third:
                nodes = {1: first, 2: second, 3: third}
                await eventually("all", lambda: settled_leader({id: nodes[id].status() for id in IDS}, IDS))
                await make_leader(first, 1)
            with pytest.raises(TransferFailed):
                await first.transfer(3)
            transfer = asyncio.ensure_future(make_leader(first, 3))
            async with node(3):
                assert await transfer == 3

    run(scenario())
