"""A transaction owns its view: it can be abandoned at any line, runs beside commands, and gives one object for each key."""

import sys
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass
from itertools import count
from threading import Event
from typing import Annotated

import pytest

from support.source import source_path
from tests.classes.transactions.bank import STEPS, started, state_of
from tests.classes.transactions.machines import Machine, Running, holder, with_table
from totora import ConfigurationError, Events, Table, TableView, Transactional, command, query
from totora.classes.declaring.state_version import StateVersion
from totora.classes.store.containers import rows
from totora.classes.transactions import draft
from totora.classes.transactions.local import LocalTransaction
from totora.classes.transactions.running import CurrentCall
from totora.ports import CallInterrupted
from totora.rules import Rule

EARLIER = Rule.OWN_VIEWS - 1


@dataclass
class Item:
    cents: int


@dataclass(frozen=True)
class Price:
    cents: int


@pytest.mark.slow
def test_command_can_be_abandoned_at_any_line_before_its_commit(monkeypatch):
    """Nothing cleans up: `drop` is disabled."""
    monkeypatch.setattr(rows, "CHUNK_MAX", 4)
    monkeypatch.setattr(LocalTransaction, "drop", lambda self: None)
    bank, machine = started()
    machine.call(bank.run, [("timer", "", 0), *(("put", f"{key:02}", key) for key in range(6))], -1)
    steps = [(step, "04", 1) for step in ("cancel", *dict.fromkeys(STEPS))]
    before, former = state_of(bank, machine), sys.gettrace()
    traced = str(source_path("classes")), str(source_path("state/machine"))

    def abandon_after(lines):
        def trace(frame, event, _):
            nonlocal lines
            if frame.f_code is LocalTransaction.commit.__code__:
                sys.settrace(None)
            elif frame.f_code.co_filename.startswith(traced):
                if event == "line" and (lines := lines - 1) < 0:
                    raise CallInterrupted
                return trace
            return None

        with machine.entry():
            transaction = LocalTransaction(bank.__totora__)
            sys.settrace(trace)
            try:
                copy_context().run(transaction.run, type(bank).run.function, (bank, steps, -1))
            finally:
                sys.settrace(former)

    for lines in count(0, 7):
        try:
            abandon_after(lines)
        except CallInterrupted:
            assert state_of(bank, machine) == before
        else:
            break
    assert lines > 300
    assert state_of(bank, machine) != before


def test_query_on_a_version_runs_beside_commands(monkeypatch):
    monkeypatch.setattr(rows, "CHUNK_MAX", 4)
    machine = Running(holder(members={"changes": Events(int)}, rows=Table[int, Item], total=int))
    machine.change(lambda self: self.rows.update({key: Item(key) for key in range(20)}))
    version, has_begun, has_changed = StateVersion.of(machine.objects.group), Event(), Event()
    version.keep()
    replica = machine.replica

    def scan():
        found = []
        for key, item in replica.rows.items():
            has_begun.set()
            assert has_changed.wait(60)
            found.append((key, item.cents))
        return found, len(replica.rows), replica.total, replica.changes.position

    def ask():
        with CurrentCall() as call:
            version.show_to(call)
            return LocalTransaction(replica.__totora__, writes=False).run(scan)

    def change(self):
        self.total += 1
        self.changes.emit(1)
        self.rows[19].cents = 0
        self.rows.pop(10)
        self.rows.update({key: Item(0) for key in range(20, 40)})

    with ThreadPoolExecutor(1) as thread:
        asked = thread.submit(ask)
        assert has_begun.wait(60)
        machine.change(change)
        machine.change(lambda self: self.rows.clear())
        has_changed.set()
        assert asked.result() == ([(key, key) for key in range(20)], 20, 0, 0)
    assert (replica.total, len(replica.rows)) == (1, 0)


def test_class_in_conversion_has_no_version():
    machine = Running(holder(keywords={"converted": 2}, rows=Table[int, int]))
    machine.objects.use_version(1)
    assert StateVersion.of(machine.objects.group) is None
    machine.objects.use_version(2)
    assert StateVersion.of(machine.objects.group) is not None


READS = {
    "key": lambda rows: rows[1],
    "get": lambda rows: rows.get(1),
    "values": lambda rows: next(iter(rows.values())),
    "reversed": lambda rows: next(reversed(rows.items()))[1],
    "range": lambda rows: next(iter(rows.range(0, 2).values())),
    "page": lambda rows: rows.page(1)[1],
    "copy": lambda rows: rows.copy()[1],
}


@pytest.mark.slow
@pytest.mark.parametrize("place", ["ask", "change"])
@pytest.mark.parametrize("value", [Item(1), Price(1), frozenset([1]), [1]], ids=repr)
def test_same_key_gives_the_same_object(place, value):
    hint = type(value)[int] if isinstance(value, frozenset | list) else type(value)
    machine = with_table(int, hint, {1: value})
    for first in READS.values():
        found = []
        getattr(machine, place)(
            lambda self, first=first, found=found: found.extend(
                read(self.rows) for read in (first, *READS.values())
            )
        )
        assert found[0] == value
        assert all(each is found[0] for each in found)


def test_immutable_value_is_not_stored_again(monkeypatch):
    machine = with_table(int, Price, {1: Price(1)})
    codec = machine.replica.rows._store.codec
    monkeypatch.setattr(codec, "encode", None)
    machine.change(lambda self: self.rows[1])


@pytest.mark.parametrize(("limit", "size"), [("SCAN_KEPT_MAX", 8), ("SCAN_KEPT_BYTES_MAX", 60)])
def test_large_scan_of_a_query_keeps_only_its_first_values(limit, size, monkeypatch):
    monkeypatch.setattr(rows, "CHUNK_MAX", 4)
    monkeypatch.setattr(draft, limit, size)
    machine = with_table(int, Item, {key: Item(key) for key in range(20)})

    def same(self):
        last = self.rows[19]
        first = list(self.rows.values())
        assert first[19] is last
        found[:] = [one is other for one, other in zip(first, self.rows.values(), strict=True)]

    found = []
    machine.ask(same)
    assert found == [*[True] * 8, *[False] * 11, True]
    machine.change(same)
    assert all(found)


@pytest.mark.parametrize("kept_max", [0, 100])
def test_stop_iteration_of_a_record_does_not_shorten_a_scan(kept_max, monkeypatch):
    @dataclass
    class Fragile:
        def __post_init__(self):
            next(allowed)

    allowed = iter(range(100))
    machine = with_table(int, Fragile, {key: Fragile() for key in range(3)})
    monkeypatch.setattr(draft, "SCAN_KEPT_MAX", kept_max)
    for call in machine.ask, machine.change:
        allowed = iter(range(1))
        with pytest.raises((ValueError, RuntimeError), match=r"shorter|StopIteration"):
            call(lambda self: list(self.rows.values()))


def test_earlier_rules_decode_an_immutable_value_at_each_read():
    machine, found = Running(holder(prices=tuple[int, ...]), rules=EARLIER), []
    machine.change(lambda self: setattr(self, "prices", (1, 2)))
    machine.change(lambda self: found.append(self.prices is self.prices))
    assert found == [False]


class Blog(Transactional):
    titles: Annotated[Table[str, str], "by name"]

    @command
    def fill(self) -> tuple[int, Mapping[str, str]]:
        self.titles["a"] = "A"
        for key in self.titles.copy():
            self.titles[key + "b"] = "B"
        return len(self.titles), self.titles

    @query
    def view(self) -> TableView[str, str]:
        return self.titles.prefix("ab")

    @query
    def views(self) -> dict[str, list[Table[str, str] | None]]:
        return {"all": [self.titles, None]}

    @query
    def untyped(self):
        return [self.titles]


def test_tables_in_results_become_dictionaries():
    machine, both = Machine(blog := Blog()), {"a": "A", "ab": "B"}
    found = [machine.call(each) for each in (blog.fill, blog.view, blog.views, blog.untyped)]
    assert repr(found) == repr([(2, both), {"ab": "B"}, {"all": [both, None]}, [both]])


def test_earlier_rules_keep_the_errors_of_copy_and_of_inner_tables():
    def inner(self):
        return [self.rows]

    machine = Machine(blog := Blog(), rules=EARLIER)
    with pytest.raises(AttributeError, match="copy"):
        machine.call(blog.fill)
    machine = Machine(
        replica := holder(members={"inner": command(inner)}, rows=Table[int, int]), rules=EARLIER
    )
    with pytest.raises(ConfigurationError, match="cannot be sent"):
        machine.call(replica.inner)


def test_failed_command_restores_the_order_of_a_table_in_conversion():
    def change(_):
        old.rows.pop(3)
        old.rows[3] = old.rows[0] = 0
        assert list(old.rows.range(0)) == [0, 1, 2, 3]
        old.rows.clear()
        old.rows[9] = 0
        raise LookupError

    old = type(holder(keywords={"converted": 2}, rows=Table[int, int]))("old")
    machine = Running(holder(), old)
    machine.objects.use_version(1)
    machine.change(lambda _: old.rows.update({2: 2, 3: 3, 1: 1}))
    with suppress(LookupError):
        machine.change(change)
    assert list(old.rows.items()) == [(2, 2), (3, 3), (1, 1)]
