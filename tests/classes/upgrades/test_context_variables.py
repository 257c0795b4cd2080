"""Code of the user has the context variables of its program, also in the threads of a node."""

import asyncio
import decimal

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.classes.upgrades.edits import objects_of
from totora import Client, Node, Settings

pytestmark = pytest.mark.release

FIRST = """
from decimal import Decimal
from totora import Transactional, command, migration, query

class Shop(Transactional):
    price: Decimal = Decimal(0)

    @command
    def put(self, price: Decimal) -> None:
        self.price = price

    @query
    def view(self) -> str:
        return f"{self.price} in version {self.program_version}"
    # shop

def objects():
    return [Shop()]
"""

SECOND = FIRST.replace(
    "# shop", "@migration(2)\n    def cents(self) -> None: self.price = self.price.quantize(Decimal('0.01'))"
)


def test_leader_rounds_in_a_migration_as_its_program_does(tmp_path):
    """The leader keeps the result of its trial, and the followers compute their own on the event loop."""
    nodes, settings = free_addresses(1), Settings(request_timeout_s=HANG_S, hold=True)

    async def main():
        (shop,) = objects = objects_of(FIRST)
        async with Node(1, nodes, objects=objects, data_dir=tmp_path, settings=settings):
            await shop.put(decimal.Decimal("0.125"))
        (shop,) = objects = objects_of(SECOND)
        async with Node(1, nodes, objects=objects, data_dir=tmp_path, settings=settings):
            async with Client(nodes, settings=settings) as client:
                await client.finalize()
            return await shop.view()

    with decimal.localcontext(rounding=decimal.ROUND_HALF_UP):
        assert asyncio.run(main()) == "0.13 in version 2"
