"""Tests that the threads of an application cannot disturb a node that looks at the attributes of its objects.

The first use of a method, in any thread, adds an attribute to the object. Python may switch threads between any two
lines, so these tests use a method before each line of totora's code for objects.
"""

import sys
import threading
from collections import UserDict, defaultdict
from contextlib import contextmanager
from copy import deepcopy
from pathlib import Path

import pytest

from support.ports import free_addresses
from tests.machinery.nodes import QUICK
from totora import Node, Replicated, Transactional, classes, command, query
from totora.classes.declaring.columns import dict_of

QUERIES = [f"query_{number}" for number in range(31)]
"""Their number is prime, so that no short loop always sees the same number of attributes."""


@contextmanager
def first_uses(replica):
    """Use another query of the object before each line. After the last one, pretend that none has been used."""
    folder, members = str(Path(classes.__file__).parent), dict_of(replica)

    def use(*_):
        unused = [name for name in QUERIES if name not in members]
        for name in unused[:1]:
            getattr(replica, name)
        for name in () if unused else QUERIES:
            members.pop(name, None)
        return use

    def trace(frame, *_):
        return use if frame.f_code.co_filename.startswith(folder) else None

    here, elsewhere = sys.gettrace(), threading.gettrace()
    sys.settrace(trace)
    threading.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(here)
        threading.settrace(elsewhere)


def prepare(stock):
    """Make a node undo a change after a restore, and keep the new class of the dictionary."""
    stock.counts = defaultdict(int, stock.counts)
    stock.added.clear()


def new_stock(base, **methods):
    methods |= {name: query(lambda self: None) for name in QUERIES}

    class Stock(type("Methods", (base,), methods)):
        counts: dict[str, int]
        added: list[str]

        @command
        def add(self, sku: str) -> int:
            self.counts[sku] = self.counts.get(sku, 0) + 1
            self.added.append(sku)
            return self.counts[sku]

    return Stock()


def started(replica, folder):
    return Node(1, free_addresses(1), objects=[replica], data_dir=folder, settings=QUICK)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("base", "methods"),
    [(Replicated, {}), (Replicated, {"prepare": prepare}), (Transactional, {})],
    ids=["plain", "prepared", "transactional"],
)
def test_first_use_of_a_method_changes_no_result(base, methods, tmp_path):
    """The second start restores a snapshot."""
    for before in (0, 2):
        stock = new_stock(base, **methods)
        with first_uses(stock), started(stock, tmp_path) as node:
            assert [stock.add.wait(sku) for sku in ("pear", "apple")] == [before + 1] * 2
            node.wait(node.snapshot)
            assert [stock.add.wait(sku) for sku in ("pear", "apple")] == [before + 2] * 2
            assert node.status().diverged is None


def test_first_use_of_a_method_does_not_fail_a_copy():
    stock = new_stock(Transactional)
    stock.add.direct("pear")
    with first_uses(stock):
        copy = deepcopy(stock)
    assert copy.add.direct("pear") == 2


class Cache(UserDict):
    """A mapping that fails as if another thread changed it during each loop."""

    def __iter__(self):
        raise RuntimeError("dictionary changed size during iteration")


@pytest.mark.slow
def test_attribute_that_cannot_be_observed_changes_no_result(tmp_path):
    """A node watches only the first commands after a start, so an error of that check would make replicas differ."""
    stock = new_stock(Replicated)
    stock.cache = Cache()
    with started(stock, tmp_path) as node:
        assert stock.add.wait("pear") == 1
        node.wait(node.snapshot)
