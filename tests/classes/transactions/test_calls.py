"""What commands and queries may do: nested calls, plain objects, jobs, and attributes outside of the state."""

import dataclasses
from contextlib import suppress

import pydantic
import pytest

from tests.classes.transactions.machines import Running, holder, with_table
from totora import (
    ConfigurationError,
    Context,
    EntryTooLarge,
    Events,
    InvalidRequest,
    Replicated,
    Since,
    Table,
    Transactional,
    VersionTooNew,
    command,
    evolved,
    query,
)
from totora.objects import Dict, Queue
from totora.rules import RULES, Rule


class Counts(Transactional):
    counts: Table[str, list[int]]

    @command
    def add(self, key: str, fails: bool = False) -> None:
        self.counts.setdefault(key, []).append(1)
        if fails:
            raise ValueError(key)

    @query
    def count(self, key: str) -> int:
        return len(self.counts.get(key, ()))


class Plain(Replicated):
    count: int

    @command
    def add(self) -> None:
        self.count += 1

    @query
    def get(self) -> int:
        return self.count


def everything():
    counts, plain, jobs, flags = Counts(), Plain(), Queue(str, name="jobs"), Dict(int, name="flags")
    replica = holder(members={"changes": Events(list[str])}, rows=Table[str, list[int]], names=list[str])
    vars(replica).update(counts=counts, plain=plain, jobs=jobs, flags=flags)
    machine = Running(replica, counts, plain, jobs, flags)
    machine.change(lambda self: (self.rows.update(a=[1]), self.names.extend("ba")))
    return machine


CHANGES = {
    "assign a row": lambda self: self.rows.update(b=[]),
    "delete a row": lambda self: self.rows.pop("a"),
    "clear": lambda self: self.rows.clear(),
    "assign an attribute": lambda self: setattr(self, "names", []),
    "call a command": lambda self: self.counts.add.direct("a"),
    "call a plain command": lambda self: self.plain.add.direct(),
    "put a job": lambda self: self.jobs.put.direct("a"),
    "emit": lambda self: self.changes.emit([]),
    "set a timer": lambda self: Context(self).after(1, self.change),
    "cache": lambda self: setattr(self, "cache", 1),
}


@pytest.mark.slow
@pytest.mark.parametrize("body", CHANGES.values(), ids=list(CHANGES))
def test_query_cannot_change_the_state(body):
    machine = everything()
    before = machine.parts()
    with pytest.raises(ConfigurationError):
        machine.ask(body)
    assert machine.parts() == before


CHANGES_IN_PLACE = {
    "attribute in place": lambda self: self.names.sort(),
    "row in place": lambda self: self.rows["a"].append(2),
    "row of a scan": lambda self: [each.clear() for each in self.rows.values()],
    "before an error": lambda self: (self.names.pop(), self.rows["missing"]),
    "without an encoding": lambda self: self.names.append(object()),
}


def asking(machine, body, before=lambda self: None):
    """Run `body` as a query that a command calls."""

    def change(self):
        before(self)
        type(self).body = body
        with suppress(KeyError):
            results.append(self.ask.direct())

    results = []
    machine.change(change)
    return results[0]


@pytest.mark.slow
@pytest.mark.parametrize("name", CHANGES | CHANGES_IN_PLACE)
@pytest.mark.parametrize("read", [lambda self: None, lambda self: (self.names, self.rows["a"])])
def test_query_that_a_command_calls_cannot_change_the_state(name, read):
    machine = everything()
    before = machine.parts()
    with pytest.raises(ConfigurationError):
        asking(machine, (CHANGES | CHANGES_IN_PLACE)[name], read)
    assert machine.parts() == before


def test_query_that_a_command_calls_gives_it_the_rows_of_the_command():
    def change(self):
        self.rows["b"] = [2]
        type(self).body = lambda self: list(self.rows.values())
        for each in self.ask.direct():
            each.append(0)

    machine = everything()
    machine.change(change)
    assert dict(machine.replica.rows) == {"a": [1, 0], "b": [2, 0]}


def test_query_that_a_command_calls_may_leave_a_set_in_another_order():
    def reorder(self):
        self.tags.clear()
        self.tags.update((16, 8, 0))
        return list(self.tags)

    machine = Running(holder(tags=set[int]))
    assert asking(machine, reorder, lambda self: self.tags.update((0, 8, 16))) != list(set((0, 8, 16)))  # noqa: C405


def test_command_of_a_class_in_conversion_keeps_the_changes_of_a_nested_transaction():
    def change(self):
        counts.count.direct("a")
        held = self.rows["new"] = [1]
        reader.change.direct()
        held.append(counts.count.direct("a"))

    counts, reader = Counts(), type(holder())("reader")
    type(reader).body = lambda _: [counts.add.direct("a") for _ in machine.replica.rows["new"]]
    machine = Running(holder(keywords={"converted": 2}, rows=Table[str, list[int]]), counts, reader)
    machine.call(counts.add, "a")
    machine.objects.use_version(1)
    machine.change(change)
    assert (counts.counts["a"], machine.replica.rows["new"]) == ([1, 1], [1, 2])


@pytest.mark.slow
@pytest.mark.parametrize("order", [iter, reversed])
@pytest.mark.parametrize("items", [lambda table: table, lambda table: table.items()], ids=["keys", "items"])
def test_loop_ends_after_clear_however_the_rows_are_divided(order, items):
    def change(self):
        for item in order(items(self.rows)):
            seen.append(item)
            self.rows.clear()

    seen = []
    with_table(int, int, dict.fromkeys(range(600), 0)).change(change)
    assert len(seen) == 1


def test_failed_command_undoes_what_a_query_did_with_its_context():
    def change(self):
        ctx = Context(self)
        type(self).body = lambda self: ctx.after(1, self.change)
        raise LookupError(self.ask.direct())

    machine = everything()
    before = machine.parts()
    with pytest.raises(LookupError):
        machine.change(change)
    assert machine.parts() == before


def test_query_changes_only_its_copies():
    def body(self):
        self.names.sort()
        self.rows["a"].append(2)
        return self.names, list(self.rows.values())

    machine = everything()
    assert machine.ask(body) == (["a", "b"], [[1, 2]])
    assert (machine.replica.names, machine.replica.rows["a"]) == (["b", "a"], [1])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "message"),
    [
        (lambda self: self.plain.add.direct(), "make that class Transactional"),
        (lambda self: self.flags.put.direct("a", 1), "keep that data in a Table"),
        (lambda self: self.jobs.put("a"), "cannot send a request"),
        (lambda self: setattr(self, "cache", 1), "annotate it"),
        (lambda self: setattr(self, "rows", {}), r"use its clear\(\)"),
        (lambda self: delattr(self, "rows"), "cannot be deleted"),
        (lambda self: Queue(str, name="other").put.direct("a"), "no queue 'other'"),
        (lambda self: STRANGER.add.direct("a"), "add that object to objects="),
        (lambda self: Context(STRANGER), "add that object to objects="),
    ],
)
def test_change_that_cannot_be_undone_or_stored_is_refused(body, message):
    machine = everything()
    before = machine.parts()
    with pytest.raises(ConfigurationError, match=message):
        machine.change(lambda self: (self.names.append("c"), body(self)))
    assert machine.parts() == before


STRANGER = Counts("stranger")


def test_nested_calls_see_the_changes_so_far():
    def body(self):
        seen.extend([self.counts.add.direct("a"), self.counts.count.direct("a"), self.plain.get.direct()])

    seen = []
    everything().change(body)
    assert seen == [None, 1, 0]


@pytest.mark.slow
def test_caught_error_of_a_nested_command_fails_the_outer_one():
    def body(self):
        with suppress(ValueError):
            self.counts.add.direct("a", True)

    machine = everything()
    with pytest.raises(ConfigurationError, match=r"Counts\.add\.direct raised ValueError"):
        machine.change(body)
    assert not machine.replica.counts.counts


def test_plain_command_calls_a_transactional_one_but_cannot_reach_its_rows():
    def body(self):
        counts.add.direct("a")
        counts.add.direct("b", True)

    counts, jobs = Counts(), Queue(str)
    machine = Running(holder(Replicated), counts, jobs)
    with pytest.raises(ValueError, match="b"):
        machine.change(body)
    for refused in (lambda self: counts.counts["a"].append(1), lambda self: jobs.put.direct("a")):
        with pytest.raises(ConfigurationError, match=r"(?i)transactional"):
            machine.change(refused)
    with pytest.raises(ConfigurationError, match="a query cannot"):
        machine.ask(lambda self: counts.add.direct("a"))
    assert dict(counts.counts) == {"a": [1]}


def test_earlier_rules_keep_the_error_of_put_direct():
    jobs = Queue(str)
    with pytest.raises(AttributeError):
        Running(holder(Replicated), jobs, rules=Rule.TRANSACTIONS - 1).change(
            lambda self: jobs.put.direct("a")
        )


def test_unit_test_needs_no_cluster():
    counts = Counts()
    counts.counts["a"] = [5]
    counts.add.direct("a")
    with pytest.raises(ValueError, match="a"):
        counts.add.direct("a", True)
    assert counts.counts["a"] == [5, 1]
    assert counts.count.direct("a") == 2


def test_job_goes_to_the_queue_of_the_executing_node():
    machine, handle = everything(), Queue(str, name="jobs")
    ids = []
    machine.change(lambda self: ids.extend([handle.put.direct("a"), handle.put.direct("b", delay_s=1)]))
    assert (ids, list(machine.replica.jobs.machine.jobs), handle.machine.jobs) == ([1, 2], [1, 2], {})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("job", "error"), [(1, InvalidRequest), ("x" * (2 << 20), EntryTooLarge)], ids=["other type", "too large"]
)
def test_bad_job_fails_the_command(job, error):
    with pytest.raises(error):
        everything().change(lambda self: self.jobs.put.direct(job))


def test_queue_of_a_later_version_gets_no_job():
    jobs = Queue(str)
    machine = Running(holder(), Since(2, jobs))
    machine.objects.use_version(1)
    with pytest.raises(VersionTooNew):
        machine.change(lambda self: jobs.put.direct("a"))


def job_bytes(kind, value, rules):
    jobs = Queue(kind)
    Running(holder(), jobs, rules=rules).change(lambda self: jobs.put.direct(value))
    return jobs.machine.jobs[1].value


ORDERED = pytest.mark.parametrize(
    ("rules", "hint"), [(Rule.TRANSACTIONS, list[int]), (RULES, frozenset[int])]
)
"""Earlier rules also accept a set for a list."""


@pytest.mark.slow
@ORDERED
def test_equal_jobs_have_equal_bytes(rules, hint):
    """Replicas compare them. The two sets of integers have different orders."""
    fields = [("tags", frozenset[int]), ("ids", hint), ("weight", float)]
    first = dataclasses.make_dataclass("Job", fields)
    later = evolved(added={"note": 2})(dataclasses.make_dataclass("Job", [*fields, ("note", str, "")]))
    one, other = frozenset((0, 8, 16)), frozenset((16, 8, 0))
    assert list(one) != list(other)
    assert job_bytes(first, first(one, one, 1), rules) == job_bytes(later, later(other, other, 1.0), rules)

    first = pydantic.create_model("Job", size=(int, 0))
    later = evolved(added={"note": 2})(pydantic.create_model("Job", size=(int, 0), note=(str, "")))
    assert job_bytes(first, first(), rules) == job_bytes(later, later(), rules)
    assert job_bytes(first, first(size=1), rules) == job_bytes(later, later(size=1), rules)


@pytest.mark.slow
@ORDERED
def test_set_in_a_timer_or_an_event_has_the_same_order_on_all_replicas(rules, hint):
    def keep(self, items: hint) -> None:
        pass

    def parts(items):
        machine = Running(holder(members={"changes": Events(hint), "keep": command(keep)}), rules=rules)
        machine.change(lambda self: (self.changes.emit(items), Context(self).after(1, self.keep, items)))
        return machine.parts()

    assert parts(frozenset((0, 8, 16))) == parts(frozenset((16, 8, 0)))
