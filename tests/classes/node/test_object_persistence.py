"""Tests that the state of objects survives a restart.

If a snapshot cannot contain it, the log is kept and a warning is logged.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, TypeVar

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.machinery import probe
from tests.machinery.lossy_snapshots import lossy_snapshots
from tests.machinery.nodes import QUICK
from totora import ConfigurationError, Node, Replicated, SnapshotFailed, command
from totora.classes.values.attributes import Attribute

pytestmark = pytest.mark.slow

ReplicatedT = TypeVar("ReplicatedT", bound=Replicated)


@asynccontextmanager
async def started(data_dir: Path, replica: ReplicatedT) -> AsyncGenerator[tuple[Node[Any], ReplicatedT]]:
    async with Node(1, free_addresses(1), objects=[replica], data_dir=data_dir, settings=QUICK) as node:
        yield node, replica


def warned(caplog: pytest.LogCaptureFixture, event: str) -> list[str]:
    return [record.getMessage() for record in caplog.records if vars(record).get("event") == event]


class Account(Replicated):
    balance: int

    @command
    def add(self, part: float) -> float:
        self.balance += part  # type: ignore[assignment]
        return self.balance


class Corrected(Replicated):
    balance: float

    def __init__(self) -> None:
        super().__init__("Account")

    @command
    def add(self, part: float) -> float:
        self.balance += part
        return self.balance


def test_mistyped_value_is_reported_before_compaction(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with started(tmp_path, Account()) as (node, account):
            await account.add(0.5)
            with pytest.raises(SnapshotFailed, match=r"Account\.balance is annotated as int, .* got `float`"):
                await node.snapshot()
            assert await account.add(1) == 1.5
            assert node.status().snapshot_index == 0
        async with started(tmp_path, Account()) as (_, account):
            assert await account.add(0) == 1.5
        async with started(tmp_path, Corrected()) as (node, corrected):
            assert await corrected.add(0) == 1.5
            await node.snapshot()
        async with started(tmp_path, Corrected()) as (_, corrected):
            assert corrected.balance == 1.5

    run(scenario())
    (message,) = warned(caplog, "snapshot_failed")
    assert "Account.balance is annotated as int" in message


def test_snapshot_opens_after_annotation_is_fixed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The first release did not check the types when it wrote a snapshot."""

    async def scenario() -> None:
        with lossy_snapshots(), monkeypatch.context() as patch:
            patch.setattr(Attribute, "pieces", lambda *_, **__: ())
            async with started(tmp_path, Account()) as (node, account):
                await account.add(0.5)
                await node.snapshot()
        with pytest.raises(
            ConfigurationError, match=r"^Account\.balance is annotated as int, and the snapshot contains"
        ):
            async with started(tmp_path, Account()):
                pass
        async with started(tmp_path, Corrected()) as (_, corrected):
            assert corrected.balance == 0.5

    run(scenario())


class Inventory(Replicated):
    def __init__(self) -> None:
        super().__init__()
        self.stock: dict[str, int] = {}

    @command
    def add(self, sku: str) -> int:
        self.stock[sku] = self.stock.get(sku, 0) + 1
        return self.stock[sku]


class Annotated(Replicated):
    stock: dict[str, int]

    def __init__(self) -> None:
        super().__init__("Inventory")

    @command
    def add(self, sku: str) -> int:
        self.stock[sku] = self.stock.get(sku, 0) + 1
        return self.stock[sku]


def test_unannotated_attribute_is_not_lost(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The first command that changes the attribute logs a warning. Snapshots fail until the attribute is annotated."""

    async def scenario() -> None:
        async with started(tmp_path, Inventory()) as (node, inventory):
            await inventory.add("pear")
            (message,) = warned(caplog, "not_saved")
            assert "changed Inventory.stock at entry 2, which no snapshot contains" in message
            await inventory.add("pear")
            with pytest.raises(SnapshotFailed, match=r"Inventory\.stock is changed by a command"):
                await node.snapshot()
        async with started(tmp_path, Annotated()) as (node, annotated):
            assert await annotated.add("pear") == 3
            await node.snapshot()
        async with started(tmp_path, Annotated()) as (_, annotated):
            assert annotated.stock == {"pear": 3}

    run(scenario())
    assert len(warned(caplog, "not_saved")) == 1


class Person:
    """A type that msgspec cannot encode."""


class People(Replicated):
    people: dict[str, Person]

    @command
    def add(self, name: str) -> int:
        self.people[name] = Person()
        return len(self.people)


def test_unserializable_type_is_rejected_only_in_new_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        for _ in range(2):
            with pytest.raises(ConfigurationError, match=r"People\.people may contain values of type Person"):
                async with started(tmp_path, People()):
                    pass
        async with Node(
            1, free_addresses(1), objects=[people := People()], settings=QUICK, data_dir=":memory:"
        ):
            assert await people.add("ann") == 1
        assert len(warned(caplog, "not_restorable")) == 1
        with monkeypatch.context() as patch:
            patch.delattr(People, "__totora_state__")
            patch.setattr("totora.classes.values.attributes.unsupported", lambda hint: [])
            async with started(tmp_path, People()) as (_, people):
                assert await people.add("ann") == 1
        async with started(tmp_path, People()) as (_, people):
            assert await people.add("bob") == 2

    run(scenario())
    assert len(warned(caplog, "not_restorable")) == 2


# -- objects that are used again


class Seeded(Replicated):
    """An object that is not empty at the start."""

    stock: dict[str, int]

    def __init__(self) -> None:
        super().__init__()
        self.stock["pear"] = 5

    @command
    def add(self, sku: str) -> int:
        self.stock[sku] = self.stock.get(sku, 0) + 1
        return self.stock[sku]


def test_object_is_reset_for_each_node(tmp_path: Path) -> None:
    """Without a data directory, the object starts with its initial state. With one, it continues with the saved state."""

    async def scenario() -> None:
        seeded = Seeded()
        for _ in range(3):
            async with Node(1, free_addresses(1), objects=[seeded], settings=QUICK, data_dir=":memory:"):
                assert (await seeded.add("pear"), await seeded.add("fig")) == (6, 1)
        for count in range(3):
            async with started(tmp_path, seeded) as (node, _):
                assert await seeded.add("pear") == 6 + count
                await node.snapshot()

    run(scenario())


def test_failed_start_detaches_object() -> None:
    async def scenario() -> None:
        seeded, nodes = Seeded(), free_addresses(1)
        with pytest.raises(ConfigurationError, match="from 1 to 65535"):
            Node(1, {1: ("127.0.0.1", 0)}, objects=[seeded], data_dir=":memory:")
        async with Node(1, nodes, objects=[Seeded()], settings=QUICK, data_dir=":memory:"):
            with pytest.raises(ConfigurationError, match="cannot listen"):
                await Node(1, nodes, objects=[seeded], settings=QUICK, data_dir=":memory:").start()
        async with Node(1, nodes, objects=[seeded], settings=QUICK, data_dir=":memory:"):
            assert await seeded.add("pear") == 6
            with pytest.raises(ConfigurationError, match="belongs to a node or client already"):
                Node(1, free_addresses(1), objects=[seeded], data_dir=":memory:")
            assert await seeded.add("pear") == 7

    run(scenario())


def test_first_started_node_owns_shared_object() -> None:
    async def scenario() -> None:
        seeded = Seeded()
        first, second = (
            Node(1, free_addresses(1), objects=[seeded], settings=QUICK, data_dir=":memory:")
            for _ in range(2)
        )
        async with first:
            assert await seeded.add("pear") == 6
            with pytest.raises(ConfigurationError, match="belongs to a node or client already"):
                await second.start()
            assert await seeded.add("pear") == 7

    run(scenario())


def test_abandoned_node_detaches_objects(caplog: pytest.LogCaptureFixture) -> None:
    seeded = Seeded()
    left = Node(1, free_addresses(1), objects=[seeded], settings=QUICK, data_dir=":memory:")

    async def leave() -> None:
        await left.start()
        probe.links(left).close()

    async def scenario() -> None:
        async with Node(1, free_addresses(1), objects=[seeded], settings=QUICK, data_dir=":memory:"):
            assert await seeded.add("pear") == 6

    caplog.set_level(logging.CRITICAL)
    asyncio.run(leave())
    asyncio.run(scenario())
    ports = probe.runtime(left).ports
    for worker in (ports.writer, ports.reader, ports.keeper):
        worker.close()


def test_reset_failure_is_reported() -> None:
    async def scenario() -> None:
        inventory = Inventory()
        async with Node(1, free_addresses(1), objects=[inventory], settings=QUICK, data_dir=":memory:"):
            await inventory.add("pear")
        with pytest.raises(ConfigurationError, match=r"create a new object; .*: stock"):
            await Node(1, free_addresses(1), objects=[inventory], settings=QUICK, data_dir=":memory:").start()

    run(scenario())
