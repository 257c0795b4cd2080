"""The programs that the tests for Windows share."""

import sys

from support import long_timeouts
from tests.machinery.pages import ROOT

README = (ROOT / "README.md").read_text("utf-8")
SHOP = """\
from totora import Service, Table, Transactional, command

class Inventory(Transactional):
    stock: Table[str, int]

    @command
    def add(self, sku: str, count: int) -> int:
        self.stock[sku] = self.stock.get(sku, 0) + count
        if self.stock[sku] < 0:
            raise ValueError(f"{sku} is sold out")      # undoes the change
        return self.stock[sku]

inventory = Inventory()
service = Service(inventory)
"""
TOTORA = (sys.executable, long_timeouts.__file__, "totora")


def listed(nodes):
    return ",".join(f"{id}={host}:{port}" for id, (host, port) in nodes.items())
