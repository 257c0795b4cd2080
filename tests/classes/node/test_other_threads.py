"""Tests that a node's checks of the attributes of its objects change no result, whatever methods other threads use.

The first use of a method, in any thread, adds an attribute to the object. Python may switch threads between any two
lines, so these tests use a method before each line of totora's code for objects.
"""

import sys
import threading
import weakref
from collections import UserDict, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from copy import deepcopy
from operator import call

import pytest

from support.ports import free_addresses
from tests.machinery.nodes import QUICK
from totora import Node, Replicated, SnapshotFailed, Transactional, command, query
from totora.classes.declaring.columns import dict_of
from totora.classes.objects import Objects
from totora.objects import Dict
from totora.sqlite import SqliteMachine

PACKAGES = "totora.classes", "totora.objects", "totora.sqlite"
QUERIES = [f"query_{number}" for number in range(31)]
"""Their number is prime, so that no short loop always sees the same number of attributes."""


@contextmanager
def first_uses(replica, names=QUERIES):
    """Use another method of the object before each line. After the last one, pretend that none has been used."""
    members = dict_of(replica) if isinstance(replica, Replicated) else vars(replica)

    def use(*_):
        unused = [name for name in names if name not in members]
        for name in unused[:1]:
            getattr(replica, name)
        for name in () if unused else names:
            members.pop(name, None)
        return use

    def trace(frame, *_):
        return use if frame.f_globals.get("__name__", "").startswith(PACKAGES) else None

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


def with_queries(base, **methods):
    return type("Methods", (base,), methods | {name: query(lambda self: None) for name in QUERIES})


def new_stock(base, **methods):
    class Stock(with_queries(base, **methods)):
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


def in_other_thread(function):
    with ThreadPoolExecutor(1) as thread:
        thread.submit(function).result()


@pytest.mark.parametrize(
    ("run", "order"), [(in_other_thread, ["pear", "apple"]), (call, ["apple", "pear"])], ids=["other", "own"]
)
def test_only_its_own_use_of_a_method_counts_as_work_of_prepare(run, order):
    """A restore keeps the order that `prepare()` makes only if that sets an attribute, which may be an index.

    A method that `prepare()` itself uses counts as such an attribute, so that released logs replay as they did.
    """

    def sort(stock):
        if stock.added:
            stock.added.sort()
            run(lambda: stock.query_0)

    original = new_stock(Replicated, prepare=sort)
    original.add.direct("pear")
    original.add.direct("apple")
    restored = type(original)()
    Objects([restored]).restore(Objects([original]).snapshot())
    assert restored.added == order


@pytest.mark.parametrize(
    ("create", "names"),
    [
        (lambda: new_stock(Transactional), QUERIES),
        (with_queries(SqliteMachine, tables="CREATE TABLE stock(sku)"), QUERIES),
        (lambda: Dict(int, "counts"), ["get", "put", "delete", "items"]),
    ],
    ids=["transactional", "sqlite", "ready-made"],
)
def test_first_use_of_a_method_does_not_fail_a_copy(create, names):
    original = create()
    with first_uses(original, names):
        copy = deepcopy(original)
    assert all(getattr(copy, name) is not getattr(original, name) for name in names)


class Cache(UserDict):
    """A mapping that fails as if another thread changed it during each loop."""

    def __iter__(self):
        raise RuntimeError("dictionary changed size during iteration")


@pytest.mark.slow
@pytest.mark.parametrize("create", [Cache, lambda: weakref.proxy(Cache())], ids=["mapping", "dead proxy"])
def test_attribute_that_cannot_be_read_changes_no_result(create, tmp_path):
    """A node watches only the first commands after a start, so an error of that check would make replicas differ."""
    stock = new_stock(Replicated)
    with started(stock, tmp_path) as node:
        stock.cache = create()
        assert stock.add.wait("pear") == 1
        node.wait(node.snapshot)


class Flow:
    """Gets the next step as an attribute."""


class Proxy:
    """Stands for another object, even for `isinstance`."""

    def __init__(self, target):
        self.target = target

    @property
    def __class__(self):
        return type(self.target)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("attribute", "action", "is_unsaved"),
    [
        (lambda other: [other], lambda _, other: in_other_thread(lambda: other.query_0), False),
        (Proxy, lambda _, other: other.added.append("pear"), False),
        (lambda _: [0, weakref.proxy(Cache())], lambda held, _: held.__setitem__(0, 1), True),
        (lambda _: Flow(), lambda held, other: setattr(held, "step", other.add), True),
    ],
    ids=["first use within", "proxy of an object", "change beside a dead proxy", "stored method"],
)
def test_only_a_real_change_of_an_unsaved_attribute_is_reported(attribute, action, is_unsaved, tmp_path):
    other = new_stock(Replicated)

    class Shop(Replicated):
        @command
        def buy(self) -> None:
            action(self.held, other)

    shop = Shop()
    shop.held = attribute(other)
    with started(shop, tmp_path) as node:
        shop.buy.wait()
        with pytest.raises(SnapshotFailed, match=r"Shop\.held is changed") if is_unsaved else nullcontext():
            node.wait(node.snapshot)
