"""Tests commands and queries that call an object like a user. Every replica would send a request, so they get an error."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.machinery.nodes import QUICK
from totora import Client, ConfigurationError, Node, Replicated, command, query
from totora.objects import Counter
from totora.sim import Cluster

pytestmark = pytest.mark.slow

elsewhere: Final = Counter("elsewhere")
"""A client in the same process carries out the calls of this object."""


class Stock(Replicated):
    left: int

    @command
    def add(self, count: int) -> int:
        self.left += count
        return self.left

    @query
    def has(self, count: int) -> bool:
        return self.left >= count


class Audited(Stock):
    @command
    def add(self, count: int) -> int:
        return super().add(count)  # type: ignore[return-value]

    @command
    def add_again(self, count: int) -> int:
        return Stock.add.function(self, count)

    @command
    def add_more(self) -> None:
        self.add_again(1)  # type: ignore[unused-awaitable]

    @command
    def take(self) -> bool:
        return bool(self.has(1))

    @command
    def wait(self) -> int:
        return self.add_again.wait(1)

    @command
    def count(self) -> None:
        elsewhere.add()  # type: ignore[unused-awaitable]

    @query
    def is_empty(self) -> bool:
        return not self.has.using(timeout_s=5)(1)  # type: ignore[truthy-bool]


CALLS: Final[list[tuple[str, Callable[[Audited], Any]]]] = [
    ("add", lambda stock: stock.add(1)),
    ("add_again", lambda stock: stock.add_more()),
    ("has", lambda stock: stock.take()),
    ("has", lambda stock: stock.is_empty()),
    ("add_again", lambda stock: stock.wait()),
]
"""All combinations of calling and called methods."""


@pytest.mark.usefixtures("no_periodic_notes")
def test_nested_call_error_suggests_direct() -> None:
    """This applies to nodes and clients. The log contains only the commands that the test itself calls."""

    async def scenario() -> None:
        nodes = free_addresses(1)
        here, there = Audited("stock"), Audited("stock")
        async with (
            Node(1, nodes, objects=[here], settings=QUICK, data_dir=":memory:") as node,
            Client(nodes, objects=[there], settings=QUICK),
        ):
            assert await here.add_again(1) == 1
            before = node.status().last_index
            for stock in (here, there):
                for name, call in CALLS:
                    with pytest.raises(
                        ConfigurationError,
                        match=rf"^stock\.{name} is called within a command or a query.*: call {name}\.direct\(",
                    ):
                        await call(stock)
            assert await there.add_again(1) == 2
            assert node.status().last_index == before + 9

    run(scenario())


def test_nested_remote_call_is_rejected() -> None:
    async def scenario() -> None:
        nodes, others = free_addresses(1), free_addresses(1)
        stock = Audited()
        async with (
            Node(1, nodes, objects=[stock], settings=QUICK, data_dir=":memory:"),
            Node(1, others, objects=[there := Counter("elsewhere")], settings=QUICK, data_dir=":memory:"),
            Client(others, objects=[elsewhere], settings=QUICK),
        ):
            with pytest.raises(ConfigurationError, match=r"elsewhere\.add is called within .* add\.direct"):
                await stock.count()
            assert await elsewhere.get() == there.value == 0

    run(scenario())


class Eager(Replicated):
    """An object that calls others in places where it may only use its own state."""

    total: int

    def prepare(self) -> None:
        if self.total:
            elsewhere.add()  # type: ignore[unused-awaitable]

    def pass_time(self, age_ns: int) -> None:
        super().pass_time(age_ns)
        elsewhere.add()  # type: ignore[unused-awaitable]

    def next_deadline(self) -> int | None:
        return None

    @command
    def add(self) -> None:
        self.total += 1


def test_hooks_cannot_call_objects(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        others = free_addresses(1)
        async with (
            Node(1, others, objects=[there := Counter("elsewhere")], settings=QUICK, data_dir=":memory:"),
            Client(others, objects=[elsewhere], settings=QUICK),
        ):
            for attempt in range(2):
                node = Node(
                    1, free_addresses(1), objects=[eager := Eager()], data_dir=tmp_path, settings=QUICK
                )
                if attempt:
                    with pytest.raises(ConfigurationError, match=r"elsewhere\.add is called within"):
                        await node.start()
                    break
                async with node:
                    await eager.add()
                    await node.snapshot()
            assert await elsewhere.get() == there.value == 0

    run(scenario())
    assert [record for record in caplog.records if "elsewhere.add is called within" in record.getMessage()]


def test_nested_call_is_rejected_in_simulator() -> None:
    with Cluster(3, seed=1, machine=Audited) as cluster:
        stock = cluster.start().attach(Audited())
        for call in (stock.add_more, stock.take, stock.is_empty):
            with pytest.raises(ConfigurationError, match=r"is called within .*\.direct"):
                call.wait()
        cluster.settle()


class Slow(Replicated):
    """An object whose command waits for the test."""

    entered: Final = threading.Event()
    released: Final = threading.Event()

    @command
    def stay(self) -> bool:
        self.entered.set()
        return self.released.wait(30)


def test_call_from_other_thread_is_allowed_during_apply() -> None:
    slow, counter = Slow(), Counter()
    with (
        Node(1, free_addresses(1), objects=[slow], settings=QUICK, data_dir=":memory:"),
        Node(1, free_addresses(1), objects=[counter], settings=QUICK, data_dir=":memory:"),
        ThreadPoolExecutor(1) as threads,
    ):
        stayed = threads.submit(slow.stay.wait)
        try:
            assert slow.entered.wait(30)
            assert counter.add.wait() == 1
        finally:
            slow.released.set()
        assert stayed.result(30)
