"""Tests discovery over real sockets: with TLS, with other connections, and with invalid settings."""

import asyncio
import contextlib
import random
import socket
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.machinery.certificates import Authority
from tests.machinery.nodes import QUICK
from tests.machinery.strangers import Stranger, hello, ignore_existing_streams, streams_in_memory
from totora import ConfigurationError, Discovery, Node, NodeStopped, Settings, id_of_host
from totora.raft.core.configuration import Member
from totora.raft.node.discovery import UNIDENTIFIED_MAX, BootstrapRunner
from totora.raft.wire.frames import HANDSHAKE_BYTES_MAX
from totora.raft.wire.handshake import Refusal
from totora.raft.wire.presence import discovery_hello
from totora.schema.entry_types import NodeTypes
from totora.types import Address, NodeId

SHORT = replace(QUICK, handshake_timeout_s=2.5)


def setup_module():
    ignore_existing_streams()


def discovering_node(
    id: NodeId,
    nodes: dict[NodeId, Address],
    folder: Path,
    *,
    expect: int = 0,
    settings: Settings = QUICK,
    **more: Any,
) -> Node[str]:
    discovery = Discovery(list(nodes.values()), expect or len(nodes), nodes[id])
    return Node(id, discovery, entry_type=str, data_dir=folder / f"node-{id}", settings=settings, **more)


async def all_start(nodes: Sequence[Node[str]]) -> None:
    await asyncio.gather(*(node.start() for node in nodes))
    await nodes[0].propose("begun")
    await asyncio.gather(*(node.stop() for node in nodes))


@pytest.mark.slow
def test_bootstrap_over_tls(tmp_path: Path) -> None:
    authority, nodes = Authority(tmp_path / "authority"), free_addresses(3)
    run(all_start([discovering_node(id, nodes, tmp_path, tls=authority.of_node(id)) for id in nodes]))


@pytest.mark.slow
def test_wrong_certificate_prevents_bootstrap(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Neither node accepts the other, and both report the reason."""
    authority, nodes = Authority(tmp_path / "authority"), free_addresses(2)

    async def scenario() -> None:
        caplog.set_level("INFO", "totora")
        wrong = discovering_node(1, nodes, tmp_path, tls=authority.of_node(3))
        right = discovering_node(2, nodes, tmp_path, tls=authority.of_node(2))
        starts = [asyncio.ensure_future(node.start()) for node in (wrong, right)]

        def reasons() -> str:
            return "\n".join(record.fields.get("why", "") for record in caplog.records)  # type: ignore[attr-defined]

        await eventually(
            "node 2 says why", lambda: "shows a certificate for node-3, not for node-1" in reasons()
        )
        await eventually(
            "node 1 says why", lambda: "refuses this node: node 1 shows a certificate for" in reasons()
        )
        for node, start in zip((wrong, right), starts, strict=True):
            await node.stop()
            with pytest.raises(NodeStopped):
                await start

    run(scenario())


@pytest.mark.slow
def test_unknown_clients_do_not_disturb_discovery(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This covers silent connections, too many connections, random data, and an address that never answers.

    Then node 2 starts.
    """
    nodes = free_addresses(2)

    searches: list[BootstrapRunner] = []

    class Search(BootstrapRunner):
        async def run(self) -> None:
            searches.append(self)
            await super().run()

    monkeypatch.setattr("totora.facade.node.BootstrapRunner", Search)

    async def scenario() -> None:
        first = discovering_node(1, nodes, tmp_path, settings=SHORT)
        start = asyncio.ensure_future(first.start())
        gathering = await eventually("it looks", lambda: next(iter(searches), None))
        silent = socket.create_server(nodes[2])
        await eventually("it listens", lambda: gathering._listener)
        strangers = [await Stranger.connect(nodes[1]) for _ in range(UNIDENTIFIED_MAX + 20)]
        await eventually("the oldest are dropped", lambda: len(gathering._accepted) <= UNIDENTIFIED_MAX)
        rng = random.Random(1)
        for _ in range(20):
            stranger = await Stranger.connect(nodes[1])
            await stranger.send(rng.randbytes(2 * HANDSHAKE_BYTES_MAX))
            assert await stranger.rest() == b""
            stranger.close()
        await eventually("it has looked", lambda: gathering.why_waiting.startswith("1 of 2"))
        client = await Stranger.connect(nodes[1])
        answer = await client.greet(hello())
        assert isinstance(answer, Refusal)
        assert answer.text.startswith("its cluster has not begun: 1 of 2 nodes are here (1); ")
        client.close()
        other_type = await Stranger.connect(nodes[1])
        refused = await other_type.greet(discovery_hello(Member(2, "a", 1, b"s"), NodeTypes(b"another type")))
        assert isinstance(refused, Refusal)
        assert refused.code == "entry_type"
        other_type.close()
        await eventually("the silent are dropped in time", lambda: not gathering._accepted)
        for stranger in strangers:
            stranger.close()
        silent.close()
        second = discovering_node(2, nodes, tmp_path, settings=SHORT)
        await asyncio.gather(start, second.start())
        await second.propose("begun")
        await first.stop()
        await second.stop()
        await eventually("no stream is kept in memory", lambda: not streams_in_memory())

    run(scenario())


@pytest.mark.slow
def test_stop_during_discovery_releases_resources(tmp_path: Path) -> None:
    nodes = free_addresses(2)

    async def scenario() -> None:
        for _ in range(3):
            node = discovering_node(1, nodes, tmp_path)
            start = asyncio.ensure_future(node.start())
            await asyncio.sleep(0)
            await node.stop()
            with pytest.raises(NodeStopped):
                await start
            await node.stop()
        node = discovering_node(1, nodes, tmp_path)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(0.3):
                await node.start()
        with pytest.raises(ConfigurationError, match="starts once"):
            await node.start()
        sock = socket.create_server(nodes[1])  # This succeeds because the node no longer listens.
        with pytest.raises(ConfigurationError, match="cannot listen on"):
            await discovering_node(1, nodes, tmp_path).start()
        sock.close()
        await all_start([discovering_node(id, nodes, tmp_path) for id in nodes])

    run(scenario())


@pytest.mark.slow
def test_system_resolver_is_used(tmp_path: Path) -> None:
    """`localhost` can have two addresses. One of them belongs to this node, and the other one refuses connections."""
    (address,) = free_addresses(1).values()

    async def scenario() -> None:
        discovery = Discovery([("localhost", address[1])], 1, ("localhost", address[1]))
        async with Node(1, discovery, entry_type=str, data_dir=tmp_path, settings=QUICK) as node:
            await node.propose("begun")

    run(scenario())


def test_invalid_settings_fail_early(tmp_path: Path) -> None:
    names = [("127.0.0.1", 7000)]
    for wrong, expected in (
        (lambda: Discovery([], 1), "names holds 1 to 62"),
        (lambda: Discovery("raft", 1), "names are pairs of a name and a port"),  # type: ignore[arg-type]
        (lambda: Discovery([("raft", 0)], 1), "a host and a port from 1 to 65535"),
        (lambda: Discovery(names, 0), "expect is a whole number from 1 to 31"),
        (lambda: Discovery(names, 3).own_address(), "give the address under which the others reach it"),
    ):
        with pytest.raises(ConfigurationError, match=expected):
            wrong()
    discovery = Discovery(names, 3, names[0])
    for more, expected in (
        ({"data_dir": ":memory:"}, "needs a directory"),
        ({"data_dir": tmp_path, "join": True}, "omit join"),
        ({"data_dir": tmp_path, "settings": Settings(transport="udp")}, "discovery needs tcp"),
    ):
        with pytest.raises(ConfigurationError, match=expected):
            Node(1, discovery, entry_type=str, **more)  # type: ignore[arg-type]
    away = Discovery([("raft.example", 7000)], 3, names[0])
    with pytest.raises(ConfigurationError, match="raft.example:7000 is not loopback".replace(".", "[.]")):
        Node(1, away, entry_type=str, data_dir=tmp_path)


@pytest.mark.parametrize(
    ("names", "host", "address"),
    [
        (["raft"], "web-0", "web-0.raft"),
        (["raft.default.svc.cluster.local."], "web-0", "web-0.raft.default.svc.cluster.local"),
        (["example.org"], "web-0.example.org", "web-0.example.org"),
        (["raft"], "WEB-0.elsewhere", "web-0.raft"),
        (["web-0", "web-1"], "web-1", "web-1"),
        (["web-0.raft", "web-1.raft"], "web-1", "web-1.raft"),
        (["web-0", "web-1"], "web-1.example.org", "web-1"),
    ],
)
def test_address_is_derived_from_host_name(
    names: list[str], host: str, address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: host)
    discovery = Discovery([(name, 7000) for name in names], 3)
    assert discovery.own_address() == (address, 7000)
    everywhere = len(names) == 1
    assert discovery.listens_at() == ("" if everywhere else address, 7000)


def test_id_is_derived_from_host_ordinal(monkeypatch: pytest.MonkeyPatch) -> None:
    assert [id_of_host(name) for name in ("web-0", "web-12.raft.svc", "a-b-3")] == [1, 13, 4]
    monkeypatch.setattr(socket, "gethostname", lambda: "web-7")
    assert id_of_host() == 8
    for wrong in ("web", "web-", "web0", "web-1a", "web-0.5x-", f"web-{'9' * 30}"):
        with pytest.raises(ConfigurationError if wrong != "web-0.5x-" else AssertionError):
            assert id_of_host(wrong) != 1
