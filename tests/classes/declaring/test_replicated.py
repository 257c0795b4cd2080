"""Tests of replicated classes: their state, calls and snapshots, and the errors for invalid classes."""

from __future__ import annotations

import collections
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, TypedDict

import msgspec
import pytest

from tests.classes.example_store import Colour, Label, Shelf, Store
from totora.classes.declaring.replicated import Replicated
from totora.classes.objects import Objects
from totora.classes.ready_made.plain import Counter
from totora.errors import ConfigurationError
from totora.sim.workloads.key_value import KeyValue
from totora.state.methods.method import command, query


class Shop(Store):
    """A subclass of `Store` that adds commands and overrides a query."""

    open: bool

    @query
    def left(self, sku: str) -> int:
        return 0 if not self.open else self.stock.get(sku, 0)

    @command
    def opens(self) -> None:
        self.open = True


class FakeCaller:
    """A simple node that applies each call to a state machine immediately."""

    clock: Any = None

    def __init__(self, machine: Objects) -> None:
        self.machine = machine

    def apply(self, command: Any, /, *, timeout_s: float | None = None) -> Any:
        return self.machine.apply(self._sent(command))

    def query(self, query: Any, /, *, read: object = None, timeout_s: float | None = None) -> Any:
        return self.machine.query(self._sent(query))

    def wait(self, ask: Callable[[], Any], /) -> Any:
        return ask()

    def _sent(self, message: Any) -> Any:
        signature = self.machine.signature
        kind = signature.command if isinstance(message, signature.command) else signature.query
        return msgspec.msgpack.decode(msgspec.msgpack.encode(message), type=kind)


def attached(*replicas: Replicated) -> Objects:
    """Connect the replicas to a new state machine with the same classes and names. Return this machine."""
    machine = Objects([type(replica)(replica.__totora__.name) for replica in replicas])
    Objects(replicas).bind(FakeCaller(machine))
    return machine


# -- state and calls


def test_initial_state_is_default_or_empty() -> None:
    one, other = Store(), Store()
    assert (one.stock, one.seen, one.last, one.rounds, len(one.prices)) == ({}, set(), None, 7, 0)
    one.stock["pear"] = 1
    one.shelf.labels.append(Label({"ripe"}))
    assert other.stock == {}
    assert other.shelf == Shelf([])


def test_call_encodes_positional_keyword_and_default_arguments() -> None:
    store = Store()
    machine = attached(store)
    assert store.add.wait("pear", price=0.5) == 1
    assert store.add.wait("pear", 2, price=0.25, colour=Colour.RED) == 3
    assert store.add.wait(sku="pear", price=0.25) == 4
    assert store.left.wait("pear") == 4
    held: Any = machine.objects["Store"]
    assert held.prices["pear"] == 0.25
    assert store.stock == {}, "the state is the machine's, not the caller's"
    assert Store.add.__doc__ == "Put some in."


def test_wrong_arguments_fail_at_call_site() -> None:
    store: Any = Store()
    attached(store)
    with pytest.raises(TypeError):
        store.add("pear")
    with pytest.raises(TypeError):
        store.add("pear", 1, 0.5)
    with pytest.raises(TypeError):
        store.left("pear", amount=1)


def test_class_inherits_state_and_methods() -> None:
    shop, store = Shop(), Store()
    attached(shop, store)
    shop.add.wait("pear", price=1.0)
    assert shop.left.wait("pear") == 0
    shop.opens.wait()
    assert shop.left.wait("pear") == 1
    assert store.left.wait("pear") == 0


def test_objects_of_one_class_have_names() -> None:
    one, other = Store("one"), Store("other")
    attached(one, other)
    one.add.wait("pear", price=1.0)
    assert (one.left.wait("pear"), other.left.wait("pear")) == (1, 0)
    with pytest.raises(ConfigurationError, match="two objects are called 'Store'"):
        Objects([Store(), Store()])


def test_result_does_not_alias_state() -> None:
    store = Store()
    machine = attached(store)
    store.add.wait("pear", price=1.0)
    store.all.wait()["pear"] = 99
    assert store.left.wait("pear") == 1
    held: Any = machine.objects["Store"]
    assert held.all.direct() is held.stock, "within the machine it is"


def test_object_belongs_to_one_caller() -> None:
    store = Store()
    with pytest.raises(ConfigurationError, match="not attached to a node or client"):
        store.left.wait("pear")
    attached(store)
    with pytest.raises(ConfigurationError, match="belongs to a node or client already"):
        attached(store)


def test_using_sets_call_options() -> None:
    store = Store()
    attached(store)
    assert store.left.using(timeout_s=1.0).wait("pear") == 0
    with pytest.raises(ConfigurationError, match="add is a command: read= is for queries"):
        store.add.using(read=object())  # type: ignore[arg-type]


# -- snapshots


def parts(machine: Objects) -> list[bytes]:
    return list(machine.snapshot())


def test_equal_states_give_equal_checksums() -> None:
    """The history does not matter. Sets have no order, and neither do sets within other values."""
    words = [f"word {number}" for number in range(50)]
    one, other = Store(), Store()
    for store, order in ((one, words), (other, words[::-1])):
        store.seen |= {*order, *(f"gone {word}" for word in order)}
        store.seen -= {word for word in store.seen if word.startswith("gone")}
        store.shelf.labels.append(Label(set(order)))
    one.weight, other.weight = 1, 1.0
    assert one.seen == other.seen
    assert Objects([one]).checksums() == Objects([other]).checksums()
    other.shelf.labels[0].words.remove("word 7")
    assert parts(Objects([one])) != parts(Objects([other]))


def test_snapshot_is_point_in_time() -> None:
    store = Store()
    machine = Objects([store])
    for number in range(100):
        store.add.direct(f"sku {number}", price=number / 4)
    taken = machine.snapshot()
    store.add.direct("sku 5", price=99.0)
    store.add.direct("later", price=99.0)
    restored = Store()
    restored.stock["before"] = restored.rounds = 1
    Objects([restored]).restore(taken)
    assert restored.stock == {f"sku {number}": 1 for number in range(100)}
    assert restored.prices == {f"sku {number}": number / 4 for number in range(100)}
    assert (restored.seen, restored.last, restored.rounds) == (set(restored.stock), "sku 99", 7)


class Smaller(Replicated):
    stock: dict[str, int]

    @command
    def clear(self) -> None:
        self.stock.clear()


class Larger(Smaller):
    weight: int = 5


def test_class_may_gain_attributes() -> None:
    """For removed attributes, see `test_state`."""
    old, new = Smaller("it"), Larger("it")
    old.stock["pear"] = 1
    Objects([new]).restore(Objects([old]).snapshot())
    assert (new.stock, new.weight) == ({"pear": 1}, 5)


def test_snapshot_of_unknown_object_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="holds an object 'other': add it to objects="):
        Objects([Smaller("it")]).restore(Objects([Smaller("other")]).snapshot())


# -- invalid classes, which raise an error at their definition or first use


def any_number() -> object:
    class Bad(Replicated):
        @command
        def add(self, *counts: int) -> None: ...

    return Bad


def not_annotated() -> object:
    class Bad(Replicated):
        @command
        def add(self, count) -> None: ...  # type: ignore[no-untyped-def]

    return Bad


def asynchronous() -> object:
    class Bad(Replicated):
        @command
        async def add(self) -> None: ...

    return Bad


def taken() -> object:
    class Bad(Replicated):
        @command
        def forget(self, sku: str) -> None: ...  # type: ignore[override]

    return Bad


def taken_by_state() -> object:
    class Bad(Replicated):
        caller: str  # type: ignore[assignment]

    return Bad


def begins_with_nothing() -> object:
    class Bad(Replicated):
        mode: Literal["a", "b"]

    return Bad()


class Price(TypedDict):
    cents: int


def incomplete() -> object:
    class Bad(Replicated):
        price: Price

    return Bad()


def default_of_another_type() -> object:
    class Bad(Replicated):
        place: int = "here"  # type: ignore[assignment]

    return Bad()


def other_dict() -> object:
    class Bad(Replicated):
        seen: collections.Counter[str]

    return Bad()


def other_list() -> object:
    class Bad(Replicated):
        last: collections.deque[int]

    return Bad()


def no_plain_data() -> object:
    class Bad(Replicated):
        made: object = object()

    return Bad()


def unknown() -> object:
    class Bad(Replicated):
        made: Missing  # type: ignore[name-defined]  # noqa: F821

    return Bad()


def argument_of_no_plain_data() -> object:
    class Bad(Replicated):
        @command
        def add(self, count: int = [1]) -> None: ...  # type: ignore[assignment]

    return Objects([Bad()])


def argument_of_a_class() -> object:
    class Bad(Replicated):
        @command
        def add(self, where: Path | None = None) -> None: ...

    return Objects([Bad()])


def is_dataclass() -> object:
    @dataclass
    class Bad(Replicated):
        count: int = 0

    return Objects([Bad()])


def has_field() -> object:
    class Bad(Replicated):
        items: list[int] = field(default_factory=list)

    return Bad()


def no_command() -> object:
    class Bad(Replicated):
        count: int

    return Objects([Bad()])


def no_object() -> object:
    return Objects([5])  # type: ignore[list-item]


@pytest.mark.parametrize(
    ("make", "why"),
    [
        (any_number, "Bad.add takes any number of arguments: name each"),
        (not_annotated, "Bad.add does not say what 'count' is: annotate it"),
        (asynchronous, "Bad.add is asynchronous"),
        (taken, "Bad.forget: every object has a 'forget' already"),
        (taken_by_state, "Bad.caller: every object has a 'caller' already"),
        (begins_with_nothing, "Bad.mode has no initial value: assign one"),
        (incomplete, "Bad.price has no initial value: assign one"),
        (default_of_another_type, "Bad.place cannot be kept in a snapshot: Expected `int`"),
        (
            no_plain_data,
            "Bad.made may contain values of type object, which a snapshot cannot contain: use a dataclass",
        ),
        (
            other_dict,
            "Bad.seen may contain values of type .*Counter.*, which a snapshot cannot contain: use a dict instead",
        ),
        (other_list, "Bad.last may contain values of type .*deque.*: use a list instead"),
        (unknown, "an annotation of Bad cannot be resolved"),
        (argument_of_no_plain_data, "the arguments of Bad.add cannot be encoded"),
        (
            argument_of_a_class,
            "Bad.add: 'where' may contain values of type Path, which cannot be sent to other nodes: use a",
        ),
        (no_command, "mark a method of an object with @command"),
        (no_object, "5 is no replicated object"),
        (lambda: Objects(KeyValue()), "KeyValue is a custom state machine.*`machine=`"),  # type: ignore[arg-type]
        (lambda: Objects([KeyValue()]), "KeyValue is a custom state machine"),  # type: ignore[list-item]
        (lambda: Objects([Store]), "Store is a class: pass an object of this class"),  # type: ignore[list-item]
        (lambda: Objects(Counter()), "<Counter value=0> is one object: pass a list"),  # type: ignore[arg-type]
        (is_dataclass, "Bad is a dataclass: remove @dataclass"),
        (has_field, "Bad.items is a dataclass field: leave out"),
    ],
)
def test_invalid_class_is_rejected_with_hint(make: Callable[[], object], why: str) -> None:
    with pytest.raises(ConfigurationError, match=why):
        make()


def test_pass_time_error_does_not_affect_other_objects() -> None:
    class Broken(Replicated):
        value: int

        @command
        def add(self) -> int:
            return self.value

        def pass_time(self, age_ns: int) -> None:
            raise ValueError("when?")

    broken, counter = Broken("a"), Broken("b")
    healthy = Counter("c")
    objects = Objects([broken, counter, healthy])
    with pytest.raises(ValueError, match="when"):
        objects.pass_time(7)
    assert healthy.log_age_ns == 7
