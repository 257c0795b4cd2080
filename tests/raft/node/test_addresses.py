"""Tests members that get a new address."""

import shutil
import socket
from contextlib import ExitStack
from dataclasses import replace

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.machinery import probe
from tests.machinery.nodes import QUICK, running
from tests.machinery.strangers import Stranger, hello
from totora import InvalidRequest, Node, Wanted
from totora.raft.wire.entries import EntryCodec
from totora.raft.wire.handshake import Welcome, hash_of_list

SETTINGS = replace(QUICK, request_timeout_s=HANG_S)


@pytest.mark.slow
@pytest.mark.parametrize("others", ["continue", "restart"])
def test_node_rejoins_while_its_old_address_is_silent(tmp_path, others):
    settings = replace(SETTINGS, handshake_timeout_s=1)

    async def scenario(stack):
        nodes = free_addresses(2)
        async with running(nodes, tmp_path, settings=settings) as started:
            await started[1].propose("first")
            await started[2].stop()
            stack.enter_context(socket.create_server(nodes[2]))
            if others == "restart":
                await started[1].stop()
                started[1] = Node(1, nodes, entry_type=str, data_dir=tmp_path / "node-1", settings=settings)
                await started[1].start()
            try:
                peer = probe.links(started[1])._peers[2]
                await eventually(
                    "node 1 tries the old address", lambda: peer.control and not peer.control.welcomed
                )
                async with running(nodes | {2: free_addresses(1)[1]}, tmp_path, [2], settings) as moved:
                    assert (await moved[2].propose("second")).index > 2
            finally:
                await started[1].stop()

    with ExitStack() as stack:
        run(scenario(stack))


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_node_joins_a_leader_that_once_had_another_address(tmp_path, transport):
    options = {"entry_type": str, "settings": replace(SETTINGS, transport=transport)}

    async def scenario():
        old, new, second = free_addresses(3).values()
        async with Node(1, {1: old}, data_dir=tmp_path, **options) as node:
            for _ in range(40):
                await node.propose("x" * 40_000)
        async with Node(1, {1: new}, data_dir=tmp_path, **options) as node:
            await node.members.add(1, new)
            async with Node(2, {1: new, 2: second}, join=True, data_dir=":memory:", **options) as joined:
                await node.members.add(2, second, voter=False)
                await eventually("it has joined", lambda: joined.status().cluster_id)
                assert (await joined.propose("last")).index > 40

    run(scenario())


@pytest.mark.slow
def test_copy_at_the_stored_address_cannot_take_over_a_udp_link(tmp_path):
    """Both processes have the same count of starts, so only their addresses tell them apart."""
    settings = replace(SETTINGS, transport="udp")
    patient = replace(settings, election_max_s=HANG_S)

    async def scenario():
        first, old, new = free_addresses(3).values()
        async with running({1: first, 2: old}, tmp_path, settings=settings) as started:
            await started[1].propose("first")
        shutil.copytree(tmp_path / "node-2", tmp_path / "copy/node-2")
        async with running({1: first, 2: new}, tmp_path, settings=patient) as started:
            await eventually("they are connected", lambda: started[1].status().peers[0].linked)
            async with running({1: first, 2: old}, tmp_path / "copy", [2], settings) as copies:
                why = await eventually("the copy is refused", lambda: copies[2].status().peers[0].refused)
                assert f"knows node 2 at {new[0]}:{new[1]}" in why

    run(scenario())


@pytest.mark.slow
def test_node_is_called_back_although_another_directory_answers_at_its_listed_address(tmp_path):
    async def scenario():
        first, old, new, unused = free_addresses(4).values()
        async with running({1: first, 2: old}, tmp_path, settings=SETTINGS) as started:
            await started[1].propose("first")
        async with (
            running({1: unused, 2: old}, tmp_path / "empty", [2], SETTINGS),
            running({1: first, 2: old}, tmp_path, [1], SETTINGS),
            running({1: first, 2: new}, tmp_path, [2], SETTINGS) as moved,
        ):
            await moved[2].propose("second")

    run(scenario())


def test_restart_replaces_streams_that_were_never_closed():
    """After a power failure, the streams of the earlier process are open. Its successor is no clone."""

    async def scenario():
        nodes = free_addresses(2)
        fields = {"role": "control", "node_id": 2, "list_hash": hash_of_list(nodes), "store_id": b"2" * 16}
        fields |= {"fingerprint": EntryCodec(str).fingerprint, "host": nodes[2][0], "port": nodes[2][1]}
        async with Node(1, nodes, entry_type=str, settings=SETTINGS, data_dir=":memory:") as node:
            earlier, later = [await Stranger.connect(node.address) for _ in range(2)]
            assert isinstance(await earlier.greet(hello(**fields, incarnation=1, start_id=7)), Welcome)
            assert isinstance(await later.greet(hello(**fields, incarnation=2, start_id=8)), Welcome)
            assert await earlier.rest() == b""
            earlier.close()
            later.close()

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("id", [1, 2], ids=["voter", "learner"])
@pytest.mark.parametrize("method", ["add", "change"])
def test_new_address_keeps_the_role(id, method):
    async def scenario():
        first, old, new = free_addresses(3).values()
        async with Node(1, {1: first}, entry_type=str, settings=SETTINGS, data_dir=":memory:") as node:
            members = node.members
            await members.add(2, old, voter=False)
            moved = await (members.add(id, new) if method == "add" else members.change([Wanted(id, *new)]))
            assert [member.role for member in moved.members] == ["voter", "learner"]
            assert moved.members[id - 1].port == new[1]

    run(scenario())


def test_host_name_that_would_overfill_a_batch_is_refused():
    async def scenario():
        async with Node(1, free_addresses(1), entry_type=str, settings=SETTINGS, data_dir=":memory:") as node:
            with pytest.raises(InvalidRequest, match="needs a host"):
                await node.members.add(2, ("a." * 30_000 + "invalid", 7000))

    run(scenario())
