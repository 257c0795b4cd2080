"""Nodes of one cluster that were given different transports: they do not talk, and both say what to do."""

import dataclasses
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.machinery.certificates import connection_warnings
from tests.machinery.clients import client_of
from tests.raft.links.udp.cluster import UDP, peer
from totora import Node, NodeStatus, OutcomeUnknown, Unavailable

TCP = dataclasses.replace(UDP, transport="tcp")


@pytest.mark.usefixtures("founded_by_a_majority")
def test_transport_mismatch_excludes_only_that_node(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Each side shows the reason; a client reaches all three, for clients come over TCP to either."""
    nodes = free_addresses(3)

    async def scenario() -> None:
        async with (
            Node(1, nodes, entry_type=str, settings=UDP, data_dir=":memory:") as one,
            Node(2, nodes, entry_type=str, settings=UDP, data_dir=":memory:"),
            Node(3, nodes, entry_type=str, settings=TCP, data_dir=":memory:") as other,
            client_of(nodes) as client,
        ):
            await client.propose("one")
            at_the_other = await eventually("it is told", lambda: peer(other, 1).refused)
            assert (
                at_the_other == "uses transport 'tcp', node 1 uses 'udp': give all nodes the same transport"
            )
            here = await eventually("it says so", lambda: peer(one, 3).refused)
            assert "uses transport 'tcp', node 1 uses 'udp': give all nodes the same transport" in here
            assert other.status().last_index == 0
            statuses = await client.statuses(timeout_s=HANG_S)
            assert all(isinstance(status, NodeStatus) for status in statuses.values())

    run(scenario())
    assert any("give all nodes the same transport" in why for _, why in connection_warnings(caplog.records))


def test_mixed_transports_give_no_quorum() -> None:
    """One of each: neither leads."""
    nodes = free_addresses(2)

    async def scenario() -> None:
        async with (
            Node(1, nodes, entry_type=str, settings=UDP, data_dir=":memory:") as one,
            Node(2, nodes, entry_type=str, settings=TCP, data_dir=":memory:") as two,
        ):
            await eventually("both know", lambda: peer(one, 2).refused and peer(two, 1).refused)
            for node in (one, two):
                with pytest.raises((Unavailable, OutcomeUnknown), match="no quorum"):
                    await node.propose("entry", timeout_s=0.1)

    run(scenario())


@pytest.mark.slow
def test_cluster_may_change_its_transport(tmp_path: Path) -> None:
    """All nodes stopped and started again with the other one; what fits into datagrams is kept."""
    nodes = free_addresses(3)

    async def scenario() -> None:
        for number, settings in enumerate((TCP, UDP, TCP), 1):
            started = [
                Node(id, nodes, entry_type=str, data_dir=tmp_path / f"node-{id}", settings=settings)
                for id in nodes
            ]
            for node in started:
                await node.start()
            try:
                await started[number % 3].propose(f"entry {number}")
                for node in started:
                    assert len([entry async for entry in node.entries()]) == number
            finally:
                for node in started:
                    await node.stop()

    run(scenario())
