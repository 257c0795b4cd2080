"""Real nodes and clients over connections of the program, and the arguments that they refuse."""

import asyncio
import logging
import ssl
import time
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial

import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.machinery.nodes import QUICK
from tests.raft.links.own.connections import NAMES, Switch, pipes
from totora import (
    Client,
    ConfigurationError,
    Discovery,
    Node,
    NodeStopped,
    RaftNode,
    Service,
    Settings,
    Unavailable,
)
from totora.raft.system import own_stream

ALONE = {1: NAMES[1]}
LOOPBACK = {1: ("127.0.0.1", 7001)}
OWN = Switch().options
TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


@asynccontextmanager
async def cluster(names=NAMES):
    switch = Switch()
    options = {"entry_type": str, "settings": QUICK, **switch.options}
    async with AsyncExitStack() as stack:
        for id, name in names.items():
            switch.nodes[name] = await stack.enter_async_context(
                Node(id, names, data_dir=":memory:", **options)
            )
        yield switch, await stack.enter_async_context(Client(names, **options))
    await asyncio.gather(*switch.tasks)
    assert {end.closes for end in switch.ends} <= {1}


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["fails", "stalls", "vanishes", "repeats"])
def test_entries_arrive_once_after_all_connections_have_broken(fault, monkeypatch):
    monkeypatch.setattr(own_stream, "TICK_S", 0.2)

    async def scenario():
        async with cluster() as (switch, client):
            await client.propose("before")
            sent = asyncio.gather(*(client.propose(str(n)) for n in range(100)))
            for end in switch.ends:
                end.fault = fault
            await sent
            for api in client, *switch.nodes.values():
                assert [each.value async for each in api.entries()] == ["before", *map(str, range(100))]
            assert [each.id for each in (await switch.nodes[NAMES[1]].statuses()).values()] == [1, 2, 3]

    run(scenario())


def test_stop_closes_every_connection_and_leaves_no_task():
    async def scenario():
        before = asyncio.all_tasks()
        async with cluster(ALONE) as (switch, client):
            assert (await client.propose("a")).value == "a"
            assert (await client.statuses())[1].role == "leader"
            assert switch.nodes[NAMES[1]].address == NAMES[1]
        assert switch.ends
        assert asyncio.all_tasks() == before

    run(scenario())


def test_refusal_of_the_node_reaches_the_client():
    async def scenario():
        async with cluster(ALONE) as (switch, _), Client(ALONE, entry_type=int, **switch.options) as client:
            with pytest.raises(ConfigurationError, match="another entry type"):
                await client.propose(1)

    run(scenario())


async def forbidden(address):
    raise ValueError("HTTP 403")


async def dropped(address):
    own, other = pipes()
    await other.close()
    return own


@pytest.mark.parametrize(
    ("dial", "text"),
    [(forbidden, "cannot be dialled: ValueError: HTTP 403"), (dropped, "pass it to `serve`")],
)
def test_node_and_client_say_why_they_are_not_admitted(dial, text, caplog):
    async def scenario():
        options = {"entry_type": str, "dial": dial, "authenticated": True}
        async with Node(1, NAMES, data_dir=":memory:", **options) as node, Client(NAMES, **options) as client:
            assert text in str((await client.statuses())[2])
            with pytest.raises(Unavailable):
                await client.propose("a", timeout_s=0.05)
            await eventually("it is logged", lambda: text in caplog.text)
            assert any(text in (peer.refused or "") for peer in node.status().peers)

    with caplog.at_level(logging.WARNING, "totora"):
        run(scenario())


def test_other_data_ends_the_connection_and_is_logged(caplog):
    async def scenario():
        async with Node(1, ALONE, entry_type=str, data_dir=":memory:", **OWN) as node:
            own, other = pipes()
            await own.send(b"GET / HTTP/1.1")
            assert "do not come from `dial`" in str(await node.serve(other, "10.0.0.9:5"))
            assert await own.recv() == b""

    run(scenario())
    assert "10.0.0.9:5: these bytes" in caplog.text


def test_bind_opens_a_port_for_tools():
    async def scenario():
        addresses = free_addresses(1)
        async with Node(1, ALONE, entry_type=str, bind=addresses[1], data_dir=":memory:", **OWN) as node:
            async with Client(addresses, entry_type=str) as client:
                assert (await client.propose("a")).value == "a"
            assert node.address == addresses[1]

    run(scenario())


class Busy:
    """It keeps the event loop of its node busy for much longer than a connection may be silent."""

    calls = 0

    def apply(self, command: int) -> int:
        return command

    def query(self, query: None) -> int:
        self.calls += 1
        time.sleep(15 * own_stream.TICK_S)
        return self.calls

    def snapshot(self):
        return iter([bytes(self.query(None))])

    def restore(self, parts):
        list(parts)


@pytest.mark.slow
def test_client_waits_for_a_slow_snapshot(monkeypatch, tmp_path):
    monkeypatch.setattr(own_stream, "TICK_S", 0.1)
    switch, machine = Switch(), Busy()

    async def scenario():
        async with Client(ALONE, machine=Busy, **switch.options) as client:
            await client.apply(1)
            await client.snapshot(1)
            assert machine.calls == 1
        await switch.until_served()

    with Node(1, ALONE, machine=machine, data_dir=tmp_path, **switch.options) as switch.nodes[NAMES[1]]:
        run(scenario())


def node_in_thread():
    return Node(1, ALONE, entry_type=str, data_dir=":memory:", **OWN)


def channels():
    return RaftNode.start(1, ALONE, entry_type=str, data_dir=":memory:", **OWN)[0]


@pytest.mark.parametrize("opened", [node_in_thread, channels])
def test_serve_on_another_event_loop_ends_with_its_caller_and_with_the_node(opened):
    switch = Switch()

    async def scenario(stop):
        async with Client(ALONE, entry_type=str, **switch.options) as client:
            await client.propose("a")
            switch.tasks[0].cancel()
            await client.propose("b")
            assert switch.ends[1].closes == 1
            await asyncio.to_thread(stop)
            await asyncio.gather(*switch.tasks[1:])
        assert isinstance(await switch.nodes[NAMES[1]].serve(late := pipes()[0]), NodeStopped)
        assert late.closes == 1

    node = opened()
    switch.nodes[NAMES[1]] = node.__enter__()
    run(scenario(partial(node.__exit__, None, None, None)))


def test_serve_refuses_a_node_whose_event_loop_does_not_run():
    node = Node(1, ALONE, entry_type=str, data_dir=":memory:", **OWN)
    assert isinstance(run(node.serve(pipes()[0])), NodeStopped)
    with asyncio.Runner() as runner:
        runner.run(node.start())
        with pytest.raises(ConfigurationError, match="event loop, which is not running"):
            run(node.serve(pipes()[0]))
        runner.run(node.stop())


class Blocking:
    def send(self, data):
        pass

    def recv(self):
        return b"x"

    def close(self):
        pass


@pytest.mark.parametrize(
    ("options", "connection", "text"),
    [
        (OWN, object, r"object has no send\(\)"),
        (OWN, Blocking, "`recv` must be asynchronous"),
        ({"bind": ("127.0.0.1", 0)}, lambda: pipes()[0], "give it dial="),
    ],
)
def test_serve_refuses(options, connection, text):
    async def scenario():
        async with Node(1, LOOPBACK, entry_type=str, data_dir=":memory:", **options) as node:
            with pytest.raises(ConfigurationError, match=text):
                await node.serve(connection())

    run(scenario())


@pytest.mark.parametrize("make", [partial(Node, 1), Client, partial(RaftNode.start, 1)])
@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"dial": dropped}, "authenticated=True"),
        ({"dial": dropped, "insecure_plaintext": True}, "authenticated=True"),
        ({"dial": dropped, "authenticated": "no"}, "authenticated=True"),
        ({"authenticated": True}, "only the connections of dial="),
        ({**OWN, "dial": "ws://host"}, "dial is a function"),
        ({**OWN, "tls": (TLS, TLS)}, "tls= does not encrypt"),
        ({**OWN, "settings": replace(Settings(), transport="udp")}, "omit transport='udp'"),
    ],
)
def test_every_constructor_refuses(make, options, text):
    with pytest.raises(ConfigurationError, match=text):
        make(LOOPBACK, entry_type=str, **options)


@pytest.mark.parametrize(
    ("make", "text"),
    [
        (partial(Node, 1, Discovery([("raft", 1)], expect=3)), "discovery does not work"),
        (partial(Node, 1, ALONE, ports=lambda: None), "ports= has a network"),
        (partial(Node, 1, ALONE, data_dir=":memory:", bind="0.0.0.0:7001"), "0.0.0.0:7001 is not loopback"),
        (Service, "`totora run` use only TCP"),
    ],
)
def test_other_networks_are_refused(make, text):
    with pytest.raises(ConfigurationError, match=text):
        make(entry_type=str, **OWN)
