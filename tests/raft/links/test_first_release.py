"""Tests nodes and clients together with the first release, whose fingerprint of types depends on docstrings, Python and msgspec.

They must work together unless the types really differ.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any, Final

import msgspec
import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.machinery import probe
from tests.machinery.nodes import QUICK
from totora import Client, Node, Replicated, command
from totora.errors import ConfigurationError
from totora.schema.entry_types import EntryTypes

pytestmark = pytest.mark.slow

FINGERPRINT: Final = b"of the cluster"


class Order(msgspec.Struct):
    sku: str


class Shop(Replicated):
    sold: list[str]

    @command
    def buy(self, order: Order) -> int:
        self.sold.append(order.sku)
        return len(self.sold)


class OtherShop(Replicated):
    """An object whose command has the same name and another type."""

    sold: int

    @command
    def buy(self, order: int) -> int:
        self.sold += order
        return self.sold


class FirstRelease(EntryTypes):
    """The types of a program of the first release, which accepts only its own fingerprint."""

    def may_have(self, fingerprint: bytes) -> bool:
        return fingerprint == self.fingerprint


def of_first_release(node: Node[Any]) -> Node[Any]:
    probe.codec(node).types = FirstRelease(FINGERPRINT)
    return node


def test_client_checks_types_against_latest_entries() -> None:
    """The client is refused first, and then compares its types with these entries.

    The error names the entry that does not fit.
    """

    async def scenario() -> None:
        nodes = free_addresses(1)
        shop, same, other = Shop("shop"), Shop("shop"), OtherShop("shop")
        async with of_first_release(Node(1, nodes, objects=[shop], settings=QUICK)):
            await shop.buy(Order("pear"))
            async with Client(nodes, objects=[same]):
                assert await same.buy(Order("plum")) == 2
            async with Client(nodes, objects=[other]):
                with pytest.raises(ConfigurationError) as raised:
                    await other.buy(5)
        assert "has entries of another type: shop.buy: `order`: Expected `int`, got " in str(raised.value)
        assert shop.sold == ["pear", "plum"]

    run(scenario())


def test_new_node_takes_the_fingerprint_of_its_peers(tmp_path: Path) -> None:
    """The node is refused until it uses the fingerprint of a peer. It keeps this fingerprint in its data directory."""

    async def scenario() -> None:
        nodes = free_addresses(2)
        shops = [Shop("shop"), Shop("shop")]
        old = of_first_release(Node(1, nodes, objects=shops[:1], settings=QUICK))
        async with old, Node(2, nodes, objects=shops[1:], settings=QUICK, data_dir=tmp_path / "2"):
            assert await shops[1].buy(Order("pear")) == 1
            await eventually("both have applied it", lambda: shops[0].sold == shops[1].sold == ["pear"])
        async with Node(2, nodes, objects=[Shop("shop")], settings=QUICK, data_dir=tmp_path / "2") as new:
            assert probe.runtime(new).opened.types.fingerprint == FINGERPRINT

    run(scenario())
    assert FINGERPRINT.hex() in (tmp_path / "2" / "IDENTITY").read_text()


def test_new_node_with_other_types_stops() -> None:
    """The first entry reveals the difference. The node would otherwise have another state than its peers."""

    async def scenario() -> None:
        nodes = free_addresses(2)
        shop = Shop("shop")
        old = of_first_release(Node(1, nodes, objects=[shop], settings=QUICK))
        async with old, Node(2, nodes, objects=[OtherShop("shop")], settings=QUICK) as other:
            bought = shop.buy(Order("pear"))
            cause = await other.stopped()
        # With two nodes, it may be unknown whether the command was committed.
        await asyncio.gather(bought, return_exceptions=True)
        assert isinstance(cause, ConfigurationError)
        assert "entry 2: shop.buy: `order`: Expected `int`, got " in str(cause)

    run(scenario())
