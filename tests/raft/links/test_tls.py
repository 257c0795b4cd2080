"""Tests mutual TLS: nodes with a wrong certificate are refused, which is logged once, and the others continue."""

import asyncio
import contextlib
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.machinery import probe
from tests.machinery.certificates import (
    Authority,
    Contexts,
    connection_warnings,
    peer,
    refusal,
    run_on,
    with_tls,
)
from tests.machinery.strangers import Stranger, hello
from tests.machinery.timeouts import times_out
from totora import Client, ConfigurationError, Node, RaftError, RaftNode, Settings, Unavailable
from totora.raft.links.tcp import Links
from totora.raft.system import network
from totora.raft.wire.handshake import encode_handshake
from totora.types import NodeId

pytestmark = pytest.mark.slow

LOOPS: Final = pytest.mark.parametrize("uvloop", [False, True], ids=["asyncio", "uvloop"])


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "authority")


@pytest.fixture
def another(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "another")


def all_three(authority: Authority) -> dict[NodeId, Contexts | None]:
    return {id: authority.of_node(id) for id in (1, 2, 3)}


def links(node: Node[str]) -> Links:
    found = probe.links(node)
    assert isinstance(found, Links)
    return found


# -- valid certificates ----------------------------------------------------------------------------


@LOOPS
def test_cluster_and_its_client_work_under_tls(uvloop: bool, authority: Authority) -> None:
    """The entries are larger than a TLS record. The certificate of a client may have any name."""
    nodes = free_addresses(3)
    large = "x" * (200 << 10)

    async def scenario() -> None:
        async with with_tls(nodes, all_three(authority)) as started:
            entries = [await started[id].propose(f"from {id} {large}") for id in nodes]
            async with Client(nodes, entry_type=str, tls=authority.contexts("a-service")[1]) as client:
                entries.append(await client.propose("from the client"))
                assert await client.index_range(entries[0].index, entries[-1].index) == entries
                statuses = await client.statuses(timeout_s=HANG_S)
                assert all(not isinstance(status, RaftError) for status in statuses.values())
            for node in started.values():
                assert await node.index_range(entries[0].index, entries[-1].index) == entries
            await eventually("all links are up", lambda: all(all_linked(node) for node in started.values()))

    def all_linked(node: Node[str]) -> bool:
        return all(other.linked and other.refused is None for other in node.status().peers)

    run_on(uvloop, scenario())


def test_one_certificate_may_name_several_nodes(authority: Authority) -> None:
    """This is useful if one host runs several nodes, for example in a test."""
    nodes = free_addresses(2)
    both = authority.contexts("node-1", "node-2", "db.example")

    async def scenario() -> None:
        async with with_tls(nodes, {1: both, 2: both}) as started:
            await started[1].propose("entry")

    run(scenario())


# -- invalid certificates --------------------------------------------------------------------------


def wrong(kind: str, authority: Authority, another: Authority) -> Mapping[NodeId, Contexts | None]:
    """Return the contexts of three nodes. Those of node 3 do not fit."""
    shown = all_three(authority)
    match kind:
        case "another authority":
            return shown | {3: another.of_node(3)}
        case "another node's":
            return shown | {3: authority.of_node(2)}
        case "nobody's":
            return shown | {3: authority.contexts("db.example")}
        case "plaintext among tls":
            return shown | {3: None}
        case _:
            return {1: None, 2: None, 3: authority.of_node(3)}


NOT_ACCEPTED: Final = (
    "shows a certificate that is not accepted (self-signed certificate in certificate chain): "
    "sign all certificates by one authority"
)
ENDED: Final = "ended the TLS handshake: it may have stopped, lack tls=, or not accept this certificate"
UNANSWERED: Final = (
    "accepts connections but does not answer: it may be paused, overloaded, another program, or expect TLS"
)


@LOOPS
@pytest.mark.parametrize(
    ("kind", "at_the_others", "at_the_third"),
    [
        ("another authority", NOT_ACCEPTED, NOT_ACCEPTED),
        (
            "another node's",
            "shows a certificate for node-2, not for node-3: give every node its own",
            "shows a certificate for node-2, not for node-3: give every node its own",
        ),
        (
            "nobody's",
            "shows a certificate for db.example, not for node-3: give every node its own",
            "shows a certificate for db.example, not for node-3: give every node its own",
        ),
        ("plaintext among tls", ENDED, UNANSWERED),
        ("tls among plaintext", UNANSWERED, ENDED),
    ],
    ids=lambda value: value if value.startswith(("an", "no", "pl", "tls a")) else "",
)
@pytest.mark.usefixtures("founded_by_a_majority")
def test_wrong_certificate_excludes_only_that_node(
    kind: str,
    at_the_others: str,
    at_the_third: str,
    uvloop: bool,
    authority: Authority,
    another: Authority,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Both sides show the reason in their status, and log it only once, although they try again."""
    monkeypatch.setattr("totora.raft.links.tcp.BACKOFF_MAX_NS", 100_000_000)
    nodes = free_addresses(3)

    async def scenario() -> None:
        async with with_tls(nodes, wrong(kind, authority, another)) as started:
            await started[1].propose("one")
            for id in (1, 2):
                assert (await refusal(started[id], 3)).endswith(f" {at_the_others}")
                assert (await refusal(started[3], id)).endswith(f" {at_the_third}")
            dialled = links(started[3]).counters.dialled
            await eventually("it tries again", lambda: links(started[3]).counters.dialled >= dialled + 4)
            await started[2].propose("two")
            third = started[3].status()
            assert third.last_index == 0, "nothing reached it"
            assert third.leader is None
            assert not any(other.linked for other in third.peers)
            assert not any(peer(started[id], 3).linked for id in (1, 2))

    run_on(uvloop, scenario())
    logged = connection_warnings(caplog.records)
    for id, why in ((1, at_the_third), (2, at_the_third), (3, at_the_others)):
        # Nodes 1 and 2 both connect to node 3. The message of a refusal comes from the other end.
        count = sum(who == f"node {id}" and message.endswith(f" {why}") for who, message in logged)
        assert 1 <= count <= (2 if id == 3 else 1), logged
    assert len(logged) < 16, logged


def test_dialler_without_a_certificate_is_refused(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    """The client gets a TLS error. The node counts each attempt, and logs the reason and the address once."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with with_tls(nodes, {1: authority.of_node(1)}) as started:
            node = started[1]
            for _ in range(5):
                reader, writer = await asyncio.open_connection(*nodes[1], ssl=authority.without_certificate())
                writer.write(b"".join(encode_handshake(hello())))
                with contextlib.suppress(OSError):  # The error depends on which end is faster.
                    assert await reader.read() == b""
                writer.close()
                with contextlib.suppress(OSError):
                    await writer.wait_closed()
            await eventually("each is counted", lambda: links(node).counters.refused == 5)
            assert links(node).counters.received == 0
            await node.propose("entry")

    run(scenario())
    (logged,) = connection_warnings(caplog.records)
    assert logged[0].startswith("127.0.0.1:")
    assert logged[1] == "was refused: it shows no certificate: give it one, in tls="


@LOOPS
@pytest.mark.parametrize(
    "data",
    [
        b"".join(encode_handshake(hello())),
        b"GET / HTTP/1.1\r\n\r\n",
        bytes(4_096),
        b"\x16\x03\x01\xff\xff" + b"\xff" * 300,
        b"\x16\x03\x01\x00\x05\x01\x00\x00\x01\x00",
    ],
    ids=["a plaintext Hello", "http", "zeros", "a long ClientHello", "a short ClientHello"],
)
def test_non_tls_data_closes_connection(
    data: bytes, uvloop: bool, authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    """The node does not wait for a deadline."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with with_tls(nodes, {1: authority.of_node(1)}) as started:
            for _ in range(3):
                stranger = await Stranger.connect(started[1].address)
                await stranger.send(data)
                stranger.finish()
                await stranger.rest()
                stranger.close()
            await eventually("each is counted", lambda: links(started[1]).counters.refused == 3)
            await started[1].propose("entry")
            assert not links(started[1])._unidentified

    run_on(uvloop, scenario())
    assert len(connection_warnings(caplog.records)) == 1


def test_tls_on_plaintext_port_is_diagnosed(caplog: pytest.LogCaptureFixture) -> None:
    """A message about an exceeded frame limit would not help the user."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with with_tls(nodes, {1: None}) as started:
            stranger = await Stranger.connect(started[1].address)
            await stranger.send(b"\x16\x03\x01\x02\x00\x01\x00")
            assert await stranger.rest() == b""
            stranger.close()
            assert links(started[1]).counters.garbage == 1

    run(scenario())
    assert connection_warnings(caplog.records) == [
        ("127.0.0.1", "sent an invalid message: frame: this is TLS: give all nodes tls=, or none")
    ]


# -- silent connections ----------------------------------------------------------------------------


@LOOPS
def test_pending_tls_handshakes_are_bounded_and_time_out(
    uvloop: bool, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Above the limit, the oldest connection is closed. The others are closed at the deadline. The node and a client continue."""
    assert (network.HANDSHAKES_MAX, network.HANDSHAKE_TIMEOUT_S) == (128, 5.0)
    monkeypatch.setattr(network, "HANDSHAKES_MAX", 20)
    monkeypatch.setattr(network, "HANDSHAKE_TIMEOUT_S", 1.0)
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with with_tls(nodes, {1: authority.of_node(1)}) as started:
            silent = [await Stranger.connect(nodes[1]) for _ in range(100)]
            listener: Any = links(started[1])._listener
            # The first 80 connections exceed the limit. The others are closed at the deadline.
            for number, stranger in enumerate(silent):
                assert await stranger.rest() == b""
                stranger.close()
                if number == 0:
                    assert len(listener._opening) <= 21, "the one too many is being dropped"
                    async with Client(nodes, entry_type=str, tls=authority.contexts("client")[1]) as client:
                        await client.propose("from a client that came after them")
            await eventually("nothing of them is kept", lambda: not listener._opening)

    run_on(uvloop, scenario())


def test_silent_tls_peer_times_out(authority: Authority) -> None:
    """The deadline for the Hello also applies after a complete TLS handshake."""
    nodes = free_addresses(1)
    settings = Settings(handshake_timeout_s=2)

    async def scenario() -> None:
        async with Node(
            1, nodes, entry_type=str, tls=authority.of_node(1), settings=settings, data_dir=":memory:"
        ) as node:
            reader, writer = await asyncio.open_connection(*nodes[1], ssl=authority.contexts("client")[1])
            await eventually("it is known", lambda: links(node)._unidentified)
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                assert await reader.read() == b""
            assert not links(node)._unidentified
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()

    run(scenario())


@LOOPS
def test_stop_during_handshakes(uvloop: bool, authority: Authority) -> None:
    """The node keeps nothing of them, and its port is free at once."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        for _ in range(2):
            async with with_tls(nodes, {1: authority.of_node(1)}):
                silent = [await Stranger.connect(nodes[1]) for _ in range(10)]
            for stranger in silent:
                assert await stranger.rest() == b""
                stranger.close()

    run_on(uvloop, scenario())


# -- clients ---------------------------------------------------------------------------------------


@LOOPS
@pytest.mark.parametrize(
    ("kind", "why"),
    [
        ("another authority", "shows a certificate that is not accepted"),
        (
            "plaintext",
            "closed the connection without an answer: it may have stopped, or need tls= or --tls-cert",
        ),
    ],
)
def test_rejected_client_gets_reason(
    kind: str, why: str, uvloop: bool, authority: Authority, another: Authority
) -> None:
    """The request was not sent. Status requests report the same reason."""
    nodes = free_addresses(1)
    tls = another.contexts("client")[1] if kind == "another authority" else None

    async def scenario() -> None:
        async with (
            with_tls(nodes, {1: authority.of_node(1)}) as started,
            Client(nodes, entry_type=str, tls=tls) as client,
        ):
            await times_out(lambda seconds: client.propose("entry", timeout_s=seconds), Unavailable, why)
            status = (await client.statuses(timeout_s=HANG_S))[1]
            assert isinstance(status, Unavailable)
            assert why in str(status)
            assert links(started[1]).counters.received == 0

    run_on(uvloop, scenario())


def test_tls_client_detects_plaintext_node(authority: Authority) -> None:
    nodes = free_addresses(1)

    async def scenario() -> None:
        tls = authority.contexts("client")[1]
        async with with_tls(nodes, {1: None}), Client(nodes, entry_type=str, tls=tls) as client:
            await times_out(
                lambda seconds: client.propose("entry", timeout_s=seconds),
                Unavailable,
                "ended the TLS handshake: it may have stopped, lack tls=",
            )

    run(scenario())


def test_client_rejects_certificate_of_other_node(authority: Authority) -> None:
    """All nodes have wrong certificates, so the client reports invalid settings."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with (
            with_tls(nodes, {1: authority.of_node(2)}),
            Client(nodes, entry_type=str, tls=authority.contexts("client")[1]) as client,
        ):
            with pytest.raises(ConfigurationError, match="shows a certificate for node-2, not for node-1"):
                await client.propose("entry", timeout_s=HANG_S)

    run(scenario())


# -- contexts --------------------------------------------------------------------------------------


@pytest.mark.parametrize("position", [0, 1])
@pytest.mark.parametrize("mode", [ssl.CERT_NONE, ssl.CERT_OPTIONAL])
def test_contexts_must_require_certificates(
    position: int, mode: ssl.VerifyMode, authority: Authority
) -> None:
    """Nodes and clients check this before they listen or connect."""
    nodes = free_addresses(1)
    contexts = authority.of_node(1)
    contexts[position].verify_mode = mode

    async def scenario() -> None:
        node = Node(1, nodes, entry_type=str, tls=contexts, data_dir=":memory:")
        with pytest.raises(ConfigurationError, match=r"verify_mode = ssl\.CERT_REQUIRED"):
            await node.start()
        client = Client(nodes, entry_type=str, tls=contexts[position])
        with pytest.raises(ConfigurationError, match=r"verify_mode = ssl\.CERT_REQUIRED"):
            await client.start()

    run(scenario())
    with pytest.raises(ConfigurationError, match=r"verify_mode = ssl\.CERT_REQUIRED"):
        RaftNode.start(1, nodes, entry_type=str, tls=contexts, data_dir=":memory:")
