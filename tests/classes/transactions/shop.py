"""A transactional program whose rows, attributes, timers, events and jobs contain sets, for tests with real processes."""

import os
from dataclasses import dataclass

from totora import Context, Events, Table, Transactional, command, query
from totora.objects import Queue

WORDS = frozenset(("red", "green", "blue", "new", "sale", "large", "small"))


@dataclass
class Product:
    stock: int
    tags: set[str]


class Shop(Transactional):
    products: Table[str, Product]
    tags: set[str]
    added = Events(Product)

    @command
    def add(self, name: str, tags: set[str], stock: int) -> Product:
        product = self.products[name] = Product(stock, tags | WORDS)
        self.tags |= product.tags
        self.added.emit(product)
        labels.put.direct(product)
        labels.put.direct(product, delay_s=3_600)
        Context(self).after(3_600, self.add, name, product.tags, stock)
        if stock < 0:
            raise ValueError("the stock is negative")
        return product

    @command
    def remove(self, name: str) -> None:
        del self.products[name]

    @command
    def restock(self, name: str) -> None:
        """Not deterministic: a process with the variable SHOP_ERROR gets another stock."""
        self.products[name].stock += 1 + int(os.environ.get("SHOP_ERROR", "0"))

    @query
    def page(self) -> dict[str, Product]:
        return self.products.page(100)


labels = Queue(Product, "labels")


def objects():
    return [Shop(), Queue(Product, "labels")]
