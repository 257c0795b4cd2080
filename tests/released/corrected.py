"""A program that uses each behaviour of release 0.4.0 that later rules correct. It runs with that and with the current package.

python -m tests.released.corrected PORT DATA ACTION...     starts a node with a hold, and prints what it has seen as JSON

The actions are "finalize", "work", "backup" and "snapshot".
"""

import json
import logging
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, timezone
from enum import StrEnum
from pathlib import Path
from typing import Any

from pydantic import BaseModel

from support.waiting import HANG_S, eventually_in_thread
from tests.released.release import python
from totora import Context, Events, Node, Settings, Table, Transactional, command, query
from totora.objects import Queue

RETURNS = 40
"""How often one job is given back. Later rules limit this."""


class Colour(StrEnum):
    RED = "red"


@dataclass(eq=False)
class Member:
    id: int

    def __eq__(self, other):
        return isinstance(other, Member) and self.id == other.id

    def __hash__(self):
        return self.id


@dataclass(eq=False)
class Admin(Member):
    rights: str


class Patch(BaseModel):
    name: str | None = None
    arguments: tuple[Any, ...] = ()

    def __repr__(self):
        return f"Patch({self.model_dump(exclude_unset=True)})"


@dataclass
class Value:
    count: int = 0
    share: float = 0.0
    text: str = ""
    anything: Any = None
    at: datetime | None = None
    tags: Sequence[str] = field(default_factory=list)
    numbers: list[int] = field(default_factory=list)
    members: set[Member] = field(default_factory=set)
    by_member: dict[Member, int] = field(default_factory=dict)

    def __post_init__(self):
        if self.count < 0:
            raise ValueError("the count is negative")


LOCAL = datetime(2026, 7, 1, 0, 30, tzinfo=timezone(timedelta(hours=2)))
VALUES = {
    "ordinary": lambda: Value(1, 0.5, "a", {"b": [1]}, LOCAL.astimezone(UTC), numbers=[2]),
    "int for a float": lambda: Value(share=1),
    "bool for an int": lambda: Value(count=True),
    "text for an int": lambda: Value(numbers=["1"]),
    "enum for a text": lambda: Value(text=Colour.RED),
    "tuple for a list": lambda: Value(numbers=(1, 2)),
    "tuple for a sequence": lambda: Value(tags=("a",)),
    "local time": lambda: Value(at=LOCAL),
    "fold": lambda: Value(at=LOCAL.astimezone(UTC).replace(fold=1)),
    "local time in Any": lambda: Value(anything={"due": LOCAL}),
    "enum in Any": lambda: Value(anything=[Colour.RED]),
    "tuple in Any": lambda: Value(anything=(1, 2)),
    "set in Any": lambda: Value(anything={1}),
    "record in Any": lambda: Value(anything=Member(1)),
    "bytearray in Any": lambda: Value(anything=bytearray(b"a")),
    "unsorted keys": lambda: Value(anything={"b": 1, "a": 2}),
    "subclass in a set": lambda: Value(members={Admin(1, "all")}),
    "subclass in a key": lambda: Value(by_member={Admin(1, "all"): 1}),
    "unset fields": lambda: Patch(name="Ann"),
    "tuple in a model": lambda: Patch(arguments=("ann", 1)),
}
PLACES = "row", "job", "delayed job", "event", "timer"
CASES = {}


def case(function):
    """Add a function that a command calls with its object and a key of its own."""
    CASES[function.__name__] = function
    return function


@case
def one_record_in_two_rows(self, key):
    self.rows[key] = self.rows[key + " again"] = Value()


@case
def one_record_inside_two_rows(self, key):
    self.rows[key] = value = Value()
    self.lists[key] = [value]


@case
def one_list_inside_two_rows(self, key):
    numbers = [1]
    self.rows[key], self.rows[key + " again"] = Value(numbers=numbers), Value(numbers=numbers)


@case
def change_that_the_record_refuses(self, key):
    self.rows.setdefault(key, Value()).count = -1


@case
def instance_dictionary(self, key):
    vars(self).update(hidden=5)


@case
def key_with_a_direct_command(self, key):
    self.note.using(key=key).direct(key)


@case
def key_with_a_direct_job(self, key):
    values.put.using(key=key).direct(Value(text=key))


@case
def immutable_row_read_twice(self, key):
    return self.frozen["a"] is self.frozen["a"]


@case
def change_in_a_scan(self, key):
    for value in self.rows.prefix("row ordinary").values():
        value.count += 1
    return self.rows["row ordinary"].count


@case
def identity_in_a_direct_query(self, key):
    return self.is_scan_stable.direct()


@case
def change_in_a_direct_query(self, key):
    return self.preview.direct()


@case
def change_after_a_deletion(self, key):
    self.rows[key] = value = Value()
    del self.rows[key]
    value.count = 1


@case
def copy_of_a_table(self, key):
    return list(self.frozen.copy())


@case
def caught_error_of_a_direct_command(self, key):
    with suppress(KeyError):
        self.run.direct("unknown")


@case
def timers_in_the_past(self, key):
    context = Context(self)
    for ago_s in (10, 30, 20):
        context.at(context.now - timedelta(seconds=ago_s), self.overdue, ago_s)


class Cases(Transactional):
    rows: Table[str, Value]
    patches: Table[str, Patch]
    lists: Table[str, list[Value]]
    received: Table[str, str]
    frozen: Table[str, frozenset[int]]
    notes: list[str]
    hidden: int
    events = Events(Value)
    patch_events = Events(Patch)

    @command
    def store(self, place: str, name: str) -> None:
        key, value = f"{place} {name}", VALUES[name]()
        rows, jobs, events, receive = (
            (self.patches, patches, self.patch_events, self.receive_patch)
            if isinstance(value, Patch)
            else (self.rows, values, self.events, self.receive)
        )
        self.frozen["a"] = frozenset({1, 2})
        match place:
            case "row":
                rows[key] = value
            case "job":
                jobs.put.direct(value)
            case "delayed job":
                jobs.put.direct(value, delay_s=1e9)
            case "event":
                events.emit(value)
            case "timer":
                Context(self).after(0, receive, key, value)
        self.notes.append(key)

    @command
    def receive(self, key: str, value: Value) -> None:
        self.received[key] = repr(value)

    @command
    def receive_patch(self, key: str, value: Patch) -> None:
        self.received[key] = repr(value)

    @command
    def run(self, name: str) -> str:
        result = repr(CASES[name](self, name))
        self.notes.append(f"{name}: {result}")
        return result

    @command
    def note(self, text: str) -> None:
        self.notes.append(text)

    @command
    def overdue(self, ago_s: int) -> None:
        """The first one sets a timer that is earlier than all others. The second one fails."""
        context = Context(self)
        self.notes.append(f"overdue {ago_s}")
        if ago_s == 30:
            context.at(context.now - timedelta(seconds=100), self.overdue, 100)
        if ago_s == 20:
            raise LookupError(ago_s)

    @command
    def end(self) -> None:
        """Its timer runs after all that are due."""
        Context(self).after(0.001, self.note, "end")

    @query
    def is_scan_stable(self) -> bool:
        return next(iter(self.rows.values())) is next(iter(self.rows.values()))

    @query
    def preview(self) -> int:
        for value in self.rows.values():
            value.count += 1
        return sum(value.count for value in self.rows.values())

    @query
    def view(self) -> tuple[list[str], dict[str, str], list[int]]:
        tables = self.rows, self.patches, self.lists, self.received
        rows = {
            f"{number} {key}": repr(row) for number, table in enumerate(tables) for key, row in table.items()
        }
        return self.notes, rows, [self.events.position, self.patch_events.position]


cases, values, patches = Cases(), Queue(Value, "values"), Queue(Patch, "patches")
mails = Queue(str, "mails", ttl_s=HANG_S, deliveries_max=2)
QUEUES = values, patches, mails


def outcome(call, *arguments):
    try:
        return call.wait(*arguments)
    except Exception as error:
        return type(error).__name__  # Replicas compare only this.


def deliver(endings):
    """Take the next mail for each ending. Return which one that was."""
    for ending in endings:
        if (task := mails.try_take.wait()) is None:
            return
        with suppress(SystemExit, OSError), task:
            match ending:
                case "give back":
                    task.give_back.wait()
                case "reject":
                    task.reject.wait("no such address")
                case "exit":
                    sys.exit()
                case "fail":
                    raise OSError("the server is down")
        yield f"{task.value}, delivery {task.deliveries}: {ending}"


def work():
    outcomes = {f"{place} {name}": outcome(cases.store, place, name) for place in PLACES for name in VALUES}
    outcomes |= {name: outcome(cases.run, name) for name in CASES}
    cases.end.wait()
    eventually_in_thread("the timers have run", lambda: "end" in cases.view.wait()[0])
    for mail in "abcde":
        mails.put.wait(mail)
    endings = [*["give back", "exit"] * (RETURNS // 2), "fail", "fail", "reject", "fail", "done", "give back"]
    return outcomes | {"deliveries": list(deliver(endings))}


def history(events, position):
    for event in events.listen(after=0):
        yield repr(event.value)
        if event.position == position:
            return


def state():
    notes, rows, positions = cases.view.wait()
    histories = zip((cases.events, cases.patch_events), positions, strict=True)
    return {
        "notes": notes,
        "rows": rows,
        "events": [list(history(events, position)) for events, position in histories if position],
        "jobs": [repr(job) for queue in QUEUES for job in queue.items()],
        "counts": [repr(queue.count.wait()) for queue in QUEUES],
        "dead letters": [repr(letter) for letter in mails.dead_letters],
    }


def main(port, data, *actions):
    logging.disable()
    settings, seen = Settings(request_timeout_s=HANG_S, hold=True), {}
    nodes, objects = {1: ("127.0.0.1", int(port))}, [cases, *QUEUES]
    with Node(1, nodes, objects=objects, data_dir=data, settings=settings) as node:
        cases.view.wait()
        for action in actions:
            if action == "work":
                seen["outcomes"] = work()
            elif action == "snapshot":
                node.wait(node.snapshot)
            else:
                words = [action, f"{data}.backup"] if action == "backup" else [action]
                python("-m", "totora.cli", *words, f"--nodes=1=127.0.0.1:{port}", "--timeout=60", cwd=Path())
        seen["state"], status = state(), node.status()
        seen |= {"rules": status.upgrade.rules_in_force, "diverged": status.diverged}
    sys.stdout.write(json.dumps(seen))


if __name__ == "__main__":
    main(*sys.argv[1:])
