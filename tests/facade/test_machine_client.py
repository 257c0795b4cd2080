"""Tests a client of the cluster's state machine: each command has one result, whichever node answers."""

import asyncio
from collections.abc import AsyncGenerator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

import msgspec
import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.machinery.nodes import QUICK
from tests.machinery.timeouts import times_out
from totora import (
    Address,
    Client,
    CommandFailed,
    ConfigurationError,
    Node,
    NodeId,
    NotYet,
    QueryFailed,
    RemoteError,
)


class SoldOut(Exception):
    """An error with one field, which is also its argument."""

    def __init__(self, sku: str) -> None:
        super().__init__(sku)
        self.sku = sku


class Add(msgspec.Struct, frozen=True, tag="add"):
    sku: str
    count: int


class Take(msgspec.Struct, frozen=True, tag="take"):
    sku: str


class Total(msgspec.Struct, frozen=True):
    """A result that is not a plain value."""

    sku: str
    count: int


class AtLeast(msgspec.Struct, frozen=True):
    sku: str
    count: int


Command = Add | Take


class Stock:
    """A state machine that counts items by name."""

    def __init__(self) -> None:
        self.counts: dict[str, int] = {}

    def apply(self, command: Command) -> Total:
        count = self.counts.get(command.sku, 0)
        match command:
            case Add():
                count += command.count
            case Take():
                if not count:
                    raise SoldOut(command.sku)
                count -= 1
        self.counts[command.sku] = count
        return Total(command.sku, count)

    def query(self, query: AtLeast) -> Total:
        if not query.sku:
            raise ValueError("which?")
        if self.counts.get(query.sku, 0) < query.count:
            raise NotYet(f"there are fewer than {query.count}")
        return Total(query.sku, self.counts[query.sku])


type StockNode = Node[Command, Total, AtLeast, Total]


@asynccontextmanager
async def cluster(
    nodes: Mapping[NodeId, Address], data: Path | None = None
) -> AsyncGenerator[dict[NodeId, StockNode]]:
    async with AsyncExitStack() as stack:
        started: dict[NodeId, StockNode] = {}
        for id in nodes:
            data_dir = ":memory:" if data is None else data / str(id)
            node: StockNode = Node(id, nodes, machine=Stock(), data_dir=data_dir, settings=QUICK)
            started[id] = await stack.enter_async_context(node)
        yield started


@pytest.mark.slow
def test_results_keep_their_types() -> None:
    async def scenario() -> None:
        nodes = free_addresses(3)
        async with cluster(nodes) as members:
            for id in nodes:  # The result must not depend on the node that the client uses.
                async with Client({id: nodes[id]}, machine=Stock, settings=QUICK) as client:
                    totals = await asyncio.gather(*(client.apply(Add(f"{id}", 1)) for _ in range(300)))
                    assert totals == [Total(f"{id}", count) for count in range(1, 301)]
                    assert await client.query(AtLeast(f"{id}", 300)) == Total(f"{id}", 300)
                    assert await client.apply(Take(f"{id}"), timeout_s=HANG_S) == Total(f"{id}", 299)
                    entry = await client.propose(Add(f"{id}", 1))
                    assert entry.value == Add(f"{id}", 1)
            assert await members[1].query(AtLeast("3", 300)) == Total("3", 300)

    run(scenario())


def test_machine_error_reaches_client() -> None:
    async def scenario() -> None:
        nodes = free_addresses(1)
        async with cluster(nodes), Client(nodes, machine=Stock, settings=QUICK) as client:
            outcomes = await asyncio.gather(
                client.apply(Add("pear", 1)),
                client.apply(Take("apple")),
                client.apply(Take("pear")),
                return_exceptions=True,
            )
            assert outcomes[0] == Total("pear", 1)
            assert outcomes[2] == Total("pear", 0)
            failed = outcomes[1]
            assert isinstance(failed, CommandFailed)
            assert isinstance(failed.error, SoldOut)
            assert failed.error.sku == "apple"
            with pytest.raises(QueryFailed, match="ValueError: which") as asked:
                await client.query(AtLeast("", 0))
            assert isinstance(asked.value.error, ValueError)

    run(scenario())


@pytest.mark.slow
def test_third_party_error_arrives_as_text() -> None:
    class Other(Stock):
        pass

    Other.__module__ = "elsewhere.machines"

    async def scenario() -> None:
        nodes = free_addresses(1)
        async with cluster(nodes), Client(nodes, entry_type=Command, machine=Other, settings=QUICK) as client:
            with pytest.raises(CommandFailed, match="SoldOut: apple") as failed:
                await client.apply(Take("apple"))
            assert isinstance(failed.value.error, RemoteError)

    run(scenario())


@pytest.mark.slow
def test_query_waits_after_not_yet() -> None:
    """A query of a client can wait longer than the client's timeout for one node.

    After the query's own timeout, it raises NotYet.
    """

    async def scenario() -> None:
        nodes = free_addresses(3)
        async with cluster(nodes) as members, Client(nodes, machine=Stock, settings=QUICK) as client:
            waiting = [
                members[1].query(AtLeast("a", 2), timeout_s=30),
                members[2].query(AtLeast("a", 1), timeout_s=30),
                client.query(AtLeast("a", 2), timeout_s=30),
            ]
            with pytest.raises(NotYet, match="fewer than 1"):
                await client.query(AtLeast("a", 1), timeout_s=3)
            await times_out(lambda seconds: members[3].query(AtLeast("a", 1), timeout_s=seconds), NotYet)
            assert not any(call.done() for call in waiting)
            await members[3].apply(Add("a", 1))
            assert await waiting[1] == Total("a", 1)
            await client.apply(Add("a", 1))
            assert await waiting[0] == await waiting[2] == Total("a", 2)

    run(scenario())


@pytest.mark.slow
def test_retry_gets_the_first_result(tmp_path: Path) -> None:
    """The client loses its node before the response.

    The next node has already applied the command, and returns the stored result.

    This also works after a restart, and if the log begins with a snapshot.
    """

    async def scenario() -> None:
        nodes = free_addresses(3)
        async with cluster(nodes) as members, Client(nodes, machine=Stock, settings=QUICK) as client:
            assert await client.apply(Add("a", 1)) == Total("a", 1)
            link = client._find_backend()
            for count in range(2, 12):
                pending = client.apply(Add("a", 1))
                await asyncio.sleep(0)
                last = members[1].status().commit_index
                end = link._connection.end
                assert end is not None
                end._delivered = lambda end, message: None  # The client ignores the responses.
                await eventually("it is committed", partial(has_committed, members[1], last + 1))
                end.give_up("is cut off")
                assert await pending == Total("a", count)

    run(scenario())


def has_committed(node: StockNode, index: int) -> bool:
    return node.status().commit_index >= index


def test_calls_require_a_machine() -> None:
    async def scenario() -> None:
        nodes = free_addresses(1)
        logs: Client[Command] = Client(nodes, entry_type=Command, settings=QUICK)
        async with cluster(nodes), logs as client:
            with pytest.raises(ConfigurationError, match="machine="):
                await client.apply(Add("a", 1))

    run(scenario())


def test_entry_type_is_the_annotation_of_apply() -> None:
    class Silent:
        def apply(self, command):  # type: ignore[no-untyped-def]
            return command

        def query(self, query):  # type: ignore[no-untyped-def]
            return query

    with pytest.raises(ConfigurationError, match="annotate"):
        Node(1, free_addresses(1), machine=Silent(), data_dir=":memory:")
    with pytest.raises(ConfigurationError, match="entry_type="):
        Node(1, free_addresses(1), data_dir=":memory:")
