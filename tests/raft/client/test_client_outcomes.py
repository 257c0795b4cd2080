"""Tests the outcomes that a client reports for requests, and the limits of its queues."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.machinery.answering import Answer, answering, responds_with
from tests.machinery.clients import at_least, client_of, link
from tests.machinery.nodes import QUICK, running
from tests.machinery.timeouts import times_out
from totora import (
    Client,
    ConfigurationError,
    Node,
    NodeStopped,
    OutcomeUnknown,
    Overloaded,
    Unavailable,
)
from totora.raft.client.requests import PENDING_READS_MAX
from totora.raft.core.messages import Propose
from totora.raft.wire import codec
from totora.raft.wire.frames import FRAME_BYTES_MAX, FrameReader
from totora.raft.wire.handshake import Refusal, Welcome, decode_hello, encode_handshake
from totora.rules import RULES

# -- what is certain -------------------------------------------------------------------------------


@pytest.mark.slow
def test_unsent_request_is_unavailable() -> None:
    """No node runs. The error contains the reason for each node, arrives in time, and means that the request had no effect."""
    nodes = free_addresses(2)

    async def scenario() -> None:
        async with client_of(nodes) as client:
            for call in (
                lambda seconds: client.propose("entry", timeout_s=seconds),
                lambda seconds: client.append(["a", "b"], timeout_s=seconds),
                lambda seconds: client.index_range(1, 1, timeout_s=seconds),
                lambda seconds: client.read_index(timeout_s=seconds),
            ):
                for host, port in nodes.values():
                    await times_out(call, Unavailable, f"{host}:{port} connection refused")
            async with Node(1, {1: nodes[1]}, entry_type=str, settings=QUICK, data_dir=":memory:") as node:
                entry = await client.propose("the only one")
                assert [found async for found in node.entries()] == [entry]

    run(scenario())


class Swallowing:
    """A node that accepts clients and their proposals, but never answers them."""

    def __init__(self) -> None:
        self.swallowed: list[Propose] = []

    async def __call__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        frames = FrameReader(FRAME_BYTES_MAX)
        greeted = False
        while data := await reader.read(1 << 16):
            for header, blob in frames.feed(data):
                if greeted:
                    message = codec.Decoder().decode(header, blob)
                    if isinstance(message, Propose):
                        self.swallowed.append(message)
                else:
                    decode_hello(header)
                    writer.write(b"".join(encode_handshake(Welcome(1, None, 1, b"", 1, 0, rules=RULES))))
                    greeted = True


def test_unanswered_request_has_unknown_outcome() -> None:
    """A proposal may be in a log. A read has no effect, so it is only unavailable."""
    nodes = free_addresses(1)
    swallowing = Swallowing()

    async def scenario() -> None:
        async with answering(nodes[1], swallowing), client_of(nodes) as client:
            await times_out(
                lambda seconds: client.propose("entry", timeout_s=seconds),
                OutcomeUnknown,
                "it may still take effect",
            )
            with pytest.raises(Unavailable):
                await client.read_index(timeout_s=0.1)
            assert swallowing.swallowed

    run(scenario())


def test_retry_resends_identical_request() -> None:
    """This allows nodes to recognize a repeated request."""
    nodes = free_addresses(1)
    swallowing = Swallowing()

    async def scenario() -> None:
        async with client_of(nodes) as client:
            asking = client.propose("entry", timeout_s=HANG_S)
            for n in range(1, 4):
                async with answering(nodes[1], swallowing):
                    await eventually("it is handed over", partial(at_least, swallowing.swallowed, n))
                    end = link(client)._connection.end
                    assert end is not None
                    end.give_up("lost")
            asking.cancel()
            await asyncio.wait([asking])
        first, *others = swallowing.swallowed
        for other in others:
            assert other.request_id != first.request_id
            same = msgspec.structs.replace(
                other, request_id=first.request_id, remaining_ns=first.remaining_ns
            )
            assert same == first

    run(scenario())


def test_stop_resolves_pending_requests() -> None:
    """Requests that were not sent certainly had no effect."""
    nodes = free_addresses(1)
    swallowing = Swallowing()

    async def outcomes(client: Client[str], ready: Callable[[], Awaitable[object]]) -> list[Any]:
        asked: list[asyncio.Future[Any]] = [client.propose(str(n)) for n in range(5)]
        asked += [client.index_range(1, 1) for _ in range(5)]
        await ready()
        await client.stop()
        return await asyncio.gather(*asked, return_exceptions=True)

    async def scenario() -> None:
        async with client_of(nodes) as client:
            for outcome in await outcomes(client, lambda: asyncio.sleep(0)):
                assert type(outcome) is Unavailable
                assert "the client was closed" in str(outcome)
        async with answering(nodes[1], swallowing), client_of(nodes) as client:
            found = await outcomes(client, lambda: eventually("all left", lambda: swallowing.swallowed))
            assert [type(outcome) for outcome in found] == [OutcomeUnknown] * 5 + [Unavailable] * 5
            with pytest.raises(NodeStopped):
                await client.propose("late")

    run(scenario())


# -- being refused ---------------------------------------------------------------------------------


def refusing(code: Any) -> Answer:
    return responds_with(b"".join(encode_handshake(Refusal(code, f"refuses for {code}"))))


@pytest.mark.parametrize("code", ["version", "cluster", "entry_type", "certificate"])
def test_permanent_refusal_by_all_nodes_is_an_error(code: str) -> None:
    """Pending requests fail as soon as all nodes have refused the client, and later ones fail at once."""
    nodes = free_addresses(2)

    async def scenario() -> None:
        async with (
            answering(nodes[1], refusing(code)),
            answering(nodes[2], refusing(code)),
            client_of(nodes) as client,
        ):
            entry, index = client.propose("entry", timeout_s=HANG_S), client.read_index(timeout_s=HANG_S)
            for outcome in await asyncio.gather(entry, index, return_exceptions=True):
                assert isinstance(outcome, ConfigurationError)
                assert str(outcome).count(f"refuses for {code}") == 2
            with pytest.raises(ConfigurationError, match="this client is refused: "):
                await client.propose("another", timeout_s=HANG_S)
            with pytest.raises(ConfigurationError, match="this client is refused: "):
                await client.index_range(1, 1, timeout_s=HANG_S)

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("code", ["full", "address"])
def test_temporary_refusal_is_retried(code: str) -> None:
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with client_of(nodes) as client:
            asking = client.propose("entry", timeout_s=HANG_S)
            async with answering(nodes[1], refusing(code)):
                await eventually("it is refused", lambda: link(client)._connection._failures)
                await times_out(
                    lambda seconds: client.read_index(timeout_s=seconds), Unavailable, f"refuses for {code}"
                )
            async with Node(1, nodes, entry_type=str, settings=QUICK, data_dir=":memory:"):
                await asking

    run(scenario())


def test_permanently_refusing_node_is_skipped() -> None:
    """One member may have other settings than the rest, which is not an error of the client."""
    nodes = free_addresses(2)

    async def scenario() -> None:
        async with (
            Node[bytes](1, {1: nodes[1]}, entry_type=bytes, settings=QUICK, data_dir=":memory:"),
            Node(2, {2: nodes[2]}, entry_type=str, settings=QUICK, data_dir=":memory:"),
            client_of(nodes, 1) as client,
        ):
            await client.propose("entry")

    run(scenario())


def test_entry_type_mismatch_is_reported() -> None:
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with (
            Node[bytes](1, nodes, entry_type=bytes, settings=QUICK, data_dir=":memory:"),
            Client(nodes, entry_type=str) as client,
        ):
            with pytest.raises(
                ConfigurationError,
                match="has another entry type than node 1, where an entry is plain bytes: give it ",
            ):
                await client.propose("entry", timeout_s=HANG_S)

    run(scenario())


def test_client_pins_first_cluster_id(tmp_path: Path) -> None:
    """A new cluster at the same address has a different log from the one that the client has written to."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with client_of(nodes) as client:
            async with running(nodes, tmp_path / "first"):
                await client.propose("in the first")
                await client.propose("in the first, again")
            async with running(nodes, tmp_path / "second") as started:
                await started[1].propose("in the second")
                with pytest.raises(ConfigurationError, match="is of another cluster now"):
                    await client.propose("in the first?", timeout_s=HANG_S)
                assert len([entry async for entry in started[1].entries()]) == 1

    run(scenario())


def test_client_waits_for_bootstrap(tmp_path: Path) -> None:
    """This may be an empty node at the address of the right one, so it must not get requests of an old session."""
    nodes = free_addresses(1)
    welcome = Welcome(1, None, 1, b"", 1, 0, rules=RULES)

    async def scenario() -> None:
        async with client_of(nodes) as client:
            async with running(nodes, tmp_path):
                await client.propose("first")
                await eventually("it knows the cluster", lambda: link(client).cluster_id)
            async with answering(nodes[1], responds_with(b"".join(encode_handshake(welcome)))):
                await times_out(
                    lambda seconds: client.propose("second", timeout_s=seconds),
                    Unavailable,
                    "does not know yet which cluster it belongs to",
                )
            async with running(nodes, tmp_path) as started:
                await client.propose("third", timeout_s=HANG_S)
                assert [entry.value async for entry in started[1].entries()] == ["first", "third"]

    run(scenario())


# -- bounds ----------------------------------------------------------------------------------------


@contextlib.asynccontextmanager
async def waiting_for(calls: list[Any]) -> AsyncGenerator[None]:
    """Start these calls, which get no response, and cancel them at the end."""
    tasks = [asyncio.ensure_future(call) for call in calls]
    await asyncio.sleep(0)
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


@pytest.mark.slow
def test_pending_reads_are_bounded() -> None:
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with client_of(nodes) as client:
            count = PENDING_READS_MAX
            async with waiting_for([client.read_index(timeout_s=HANG_S) for _ in range(count)]):
                with pytest.raises(Overloaded, match="1,024 reads") as raised:
                    await client.index_range(1, 1)
                assert raised.value.limit == count == 1_024
                with pytest.raises(Unavailable):
                    await client.propose("an append has a bound of its own", timeout_s=0.05)

    run(scenario())


@pytest.mark.parametrize(
    ("bound", "what"), [("PENDING_PROPOSALS_MAX", "10 requests"), ("PENDING_BYTES_MAX", "10 bytes")]
)
def test_pending_appends_are_bounded(bound: str, what: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The number and the total size are limited, and this test lowers both limits. A single larger request is accepted."""
    monkeypatch.setattr(f"totora.raft.session.proposals.{bound}", 10)
    nodes = free_addresses(1)
    count = 10 if bound == "PENDING_PROPOSALS_MAX" else 1

    async def scenario() -> None:
        async with (
            client_of(nodes) as client,
            waiting_for([client.propose("more than ten bytes") for _ in range(count)]),
        ):
            with pytest.raises(Overloaded, match=what) as raised:
                await client.propose("more than ten bytes")
            assert raised.value.limit == 10

    run(scenario())
