"""Tests of what replicated objects show in `help`, in a debugger and in errors for wrong arguments."""

from __future__ import annotations

import inspect
import pydoc
from typing import Any

import pytest

from totora import Replicated, command, query
from totora.classes.objects import Objects
from totora.objects import Dict, Locks, Queue
from totora.state.machine.buckets import Buckets


class Shop(Replicated):
    stock: dict[str, int]
    open: bool = True

    @command
    def add(self, sku: str, count: int = 1) -> int:
        """Add to the stock."""
        self.stock[sku] = self.stock.get(sku, 0) + count
        return self.stock[sku]

    @query
    def left(self, sku: str) -> int:
        return self.stock[sku]


class Nowhere:
    """A caller that takes every request."""

    def apply(self, command: Any, /) -> Any:
        return command


def test_object_shows_its_state() -> None:
    shop = Shop("berlin")
    shop.add.direct("pear", 3)
    assert repr(shop) == "<berlin stock={'pear': 3}, open=True>"
    assert len(repr(shop.add.direct("x" * 1_000))) < 100
    assert [repr(shop.add), repr(shop.left)] == ["<command berlin.add>", "<query berlin.left>"]


def test_object_that_is_not_initialized_can_be_shown() -> None:
    class Empty(Shop):
        def __init__(self) -> None:
            assert "Empty object" in repr(self)
            super().__init__()

    assert repr(Empty()) == "<Empty stock={}, open=True>"


def test_ready_made_objects_show_their_names() -> None:
    shown = [Dict(int, "prices"), Queue(str), Locks().lock("a"), Locks().election("b"), Dict(int).put]
    assert list(map(repr, shown)) == [
        *("<Dict 'prices'>", "<Queue 'Queue'>", "<lock 'a'>", "<election 'b'>", "<request Dict.put>")
    ]


def test_help_shows_signatures_and_docstrings() -> None:
    text = pydoc.render_doc(Shop, renderer=pydoc.plaintext)  # type: ignore[attr-defined]
    # Annotations that are text have quotes.
    assert "add(self, sku: str, count: int = 1) -> int\n |      Add to the stock." in text.replace("'", "")
    assert inspect.getdoc(Shop().add) == "Add to the stock."
    with pytest.raises(TypeError, match="'Method' object is not callable"):
        Shop.add(Shop(), "pear")  # type: ignore[operator]


def test_wrong_arguments_name_the_method() -> None:
    shop: Any = Shop("berlin")
    Objects([shop]).bind(Nowhere())  # type: ignore[arg-type]
    assert shop.add("pear") == shop.add(sku="pear", count=1)
    with pytest.raises(TypeError, match=r"^berlin\.add\(\): missing a required argument: 'sku'$"):
        shop.add()
    with pytest.raises(TypeError, match=r"^berlin\.add\(\): too many positional arguments$"):
        shop.add("pear", 1, 2)
    with pytest.raises(TypeError, match=r"^berlin\.add\(\): got an unexpected keyword argument 'number'$"):
        shop.add("pear", number=3)


def test_query_may_have_parentheses_like_a_command() -> None:
    class Asked(Shop):
        @query()
        def is_open(self) -> bool:
            return self.open

    assert Asked().is_open.direct()


def test_large_object_is_shown_without_a_copy_of_its_state() -> None:
    """Debuggers and log messages call `repr` at any time."""

    class Large(Replicated):
        items: Buckets[int]
        history: list[list[int]]

        @command
        def add(self) -> None: ...

    large = Large()
    large.items.update({str(number): number for number in range(1_000)})
    large.history += [[0] * 1_000] * 1_000
    assert repr(large) == "<Large items=<Buckets of 1,000>, history=<list of 1,000>>"
