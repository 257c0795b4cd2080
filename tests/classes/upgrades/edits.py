"""A small program, and the edits of its source that the table in docs/appendix/reference/edits.md lists."""

import sys
from dataclasses import dataclass
from functools import cache
from types import ModuleType

SOURCE = """
import enum
from dataclasses import dataclass, field
from itertools import count
from typing import NamedTuple, NotRequired, TypedDict
import msgspec
from totora import Baseline, Removed, Replicated, Since, command, evolved, migration, query
from totora.objects import Counter, Dict

FEE = 100

class Tier(enum.IntEnum):
    BASIC = 1
    GOLD = 2

RECORD
    guest: str
    seats: int
    paid: int = 0

def read(row, name):
    return row[name] if isinstance(row, dict) else getattr(row, name)

def price(seats):
    return 1200 * seats + FEE

class Bookings(Replicated):
    rows: dict[int, Row]
    tiers: dict[str, Tier]
    moves: list[str]
    calls: int
    limit: int = 10

    @command
    def hold(self, guest: str, seats: int) -> Row | None:
        "Hold seats."
        self.calls += 1
        if seats > self.limit:
            return None
        row = self.rows[len(self.rows) + 1] = Row(guest=guest, seats=seats, paid=price(seats))
        return row

    @command
    def rank(self, who: str, tier: Tier = Tier.GOLD) -> None:
        self.tiers[who] = tier

    @command
    def move(self, *, source: str, target: str) -> None:
        self.moves.append(f"{source} to {target}")

    @query
    def view(self) -> str:
        rows = {id: (read(row, "guest"), read(row, "seats"), read(row, "paid")) for id, row in self.rows.items()}
        return repr((rows, {name: tier.name for name, tier in self.tiers.items()}, self.moves, self.limit))

def objects():
    return [Bookings(), Dict(str, "flags"), Counter("visits")]
"""

RECORDS = {
    "dataclass": "@dataclass\nclass Row:",
    "struct": "class Row(msgspec.Struct):",
    "typed dict": "class Row(TypedDict):",
    "model": "class Row(BaseModel):",
    "named tuple": "class Row(NamedTuple):",
    "array struct": "class Row(msgspec.Struct, array_like=True):",
}
ALL = tuple(RECORDS)
NAMED, POSITIONAL = ALL[:4], ALL[4:]


@dataclass(frozen=True)
class Edit:
    """changes: replacements in the source. earlier: those of a release between the first one and this one."""

    changes: dict[str, str]
    records: tuple[str, ...] = ("dataclass",)
    earlier: dict[str, str] | None = None

    def releases(self, record):
        """The source of each release."""
        sources = [SOURCE]
        for changes in [self.changes] if self.earlier is None else [self.earlier, self.changes]:
            sources.append(_replaced(sources[-1], changes))
        return tuple(_with_record(source, record) for source in sources)


def _replaced(source, changes):
    for old, new in changes.items():
        assert old in source, old
        source = source.replace(old, new)
    return source


def _with_record(source, record):
    if record == "typed dict":
        source = source.replace(": int = 0", ": NotRequired[int]").replace(': str = ""', ": NotRequired[str]")
    if record == "model":
        source = "from pydantic import BaseModel" + source
    return source.replace("RECORD", RECORDS[record])


@cache
def _module(source):
    sys.modules["bookings"] = module = ModuleType("bookings")
    exec(compile(source, "bookings.py", "exec"), vars(module))  # noqa: S102 - the source above
    return module


def objects_of(source):
    """New objects of the program with this source."""
    sys.modules["bookings"] = module = _module(source)
    return module.objects()


HOLD, RANK, MOVE = (f"@command\n    def {name}" for name in ("hold", "rank", "move"))
PAID = "    paid: int = 0\n"
POST_INIT = PAID + "    def __post_init__(self): "
BRANCH = "(4 if self.program_version >= 2 else self.limit)"
MARKED = {HOLD: "@command(changed=2)\n    def hold", "> self.limit": f"> {BRANCH}"}
NO_CALLS = {"    calls: int\n": "", "        self.calls += 1\n": ""}
NO_PAID = {PAID: "", ", paid=price(seats)": "", 'read(row, "paid")': 'price(read(row, "seats"))'}
NOTE = {"Tier.GOLD)": 'Tier.GOLD, note: str = "")'}
SWAP = {"    seats: int\n" + PAID: "    paid: int\n    seats: int\n"}


def method(decorator, text):
    return {"    @query\n": f"    {decorator}\n    def {text}\n\n    @query\n"}


def declared(text):
    return {"(Replicated)": f"(Replicated, {text})"}


def evolved(text):
    return {"RECORD": f"@evolved({text})\nRECORD"}


EDITS = {
    "change a docstring": Edit({"Hold seats.": "Reserve seats."}),
    "rewrite a command, with the same effect": Edit({"seats > self.limit": "not seats <= self.limit"}),
    "change what a command does": Edit({"> self.limit": "> 4"}),
    "change a command that returns nothing": Edit({"moves.append(": "moves.insert(0, "}),
    "change a function that a command calls": Edit({"1200 *": "1300 *"}),
    "change a constant that a command uses": Edit({"FEE = 100": "FEE = 150"}),
    "change a command with `changed=2`": Edit(MARKED),
    "delete the branch for version 1 later": Edit({BRANCH: "4"}, earlier=MARKED),
    "delete it with `Baseline(2)`": Edit(
        {BRANCH: "4", '"visits")]': '"visits"), Baseline(2)]'}, earlier=MARKED
    ),
    "add a query": Edit(method("@query", "size(self) -> int: return len(self.rows)")),
    "add a command": Edit(method("@command", "clear(self) -> None: self.rows.clear()")),
    "add a command with `since=2`": Edit(
        method("@command(since=2)", "clear(self) -> None: self.rows.clear()")
    ),
    "remove a command": Edit({MOVE: "def move"}),
    "remove a command with `removed=2`": Edit({MOVE: "@command(removed=2)\n    def move"}),
    "change the type of a result": Edit(
        {"GOLD) -> None": "GOLD) -> str", "] = tier": "] = tier; return who"}
    ),
    "rename a parameter": Edit({"who": "person"}),
    "change the default of a parameter": Edit({"= Tier.GOLD": "= Tier.BASIC"}),
    "change the type of a parameter": Edit({"seats: int)": "seats: float)"}),
    "reorder parameters": Edit({"source: str, target: str": "target: str, source: str"}),
    "add an optional parameter": Edit(NOTE),
    "add an optional parameter with `added=`": Edit(
        NOTE | {RANK: '@command(added={"note": 2})\n    def rank'}
    ),
    "add an attribute": Edit({"    calls: int\n": "    calls: int\n    notes: list[str]\n"}),
    "change the initial value of an attribute": Edit({"limit: int = 10": "limit: int = 4"}),
    "change the type of an attribute": Edit({"moves: list[str]": "moves: set[str]", ".append(": ".add("}),
    "rename an attribute": Edit({"moves": "history"}),
    "rename an attribute with `renamed=`": Edit(
        {"moves": "history"} | declared('renamed={"history": "moves"}')
    ),
    "remove an attribute": Edit(NO_CALLS),
    "remove an attribute with `removed=`": Edit(NO_CALLS | declared('removed={"calls": 2}')),
    "add a `@migration(2)`": Edit(method("@migration(2)", "reset(self) -> None: self.calls = 0")),
    "add a field with a constant default": Edit({PAID: PAID + '    note: str = ""\n'}, ALL),
    "add a field with a computed default": Edit(
        {PAID: PAID + "    id: int = field(default_factory=count().__next__)\n"}
    ),
    "add a required field": Edit({PAID: "    note: str\n" + PAID, "Row(guest": 'Row(note="", guest'}, ALL),
    "change the default of a field": Edit(
        {PAID: "    paid: int = 5\n"}, ("dataclass", "struct", "model", *POSITIONAL)
    ),
    "change the type of a field": Edit({"    seats: int\n": "    seats: str\n"}, ALL),
    "add a `__post_init__` that checks a field": Edit({PAID: f"{POST_INIT}assert self.seats\n"}),
    "add a `__post_init__` that changes a field": Edit({PAID: f"{POST_INIT}self.paid *= 100\n"}, ALL[:2]),
    "add a `prepare()` that changes the state": Edit(method("", "prepare(self): self.limit = 4")),
    "rename a field": Edit({"paid": "cents"}, NAMED),
    "rename a field with `renamed=`": Edit({"paid": "cents"} | evolved('renamed={"cents": "paid"}'), ALL),
    "rename a positional field": Edit({"paid": "cents"}, POSITIONAL),
    "remove a field": Edit(NO_PAID, ALL),
    "remove a field with `removed=`": Edit(NO_PAID | evolved('removed={"paid": 2}'), NAMED),
    "reorder fields": Edit({"    guest: str\n    seats: int\n": "    seats: int\n    guest: str\n"}, NAMED),
    "reorder positional fields": Edit(SWAP, POSITIONAL),
    "add an enum member with `added=`": Edit(
        {"GOLD = 2": "GOLD = 2\n    STAFF = 3", "class Tier": '@evolved(added={"STAFF": 2})\nclass Tier'}
    ),
    "renumber an enum": Edit({"BASIC = 1": "BASIC = 2", "GOLD = 2": "GOLD = 1"}),
    "change the value type of a `Dict`": Edit({"Dict(str": "Dict(int"}),
    "add a `Counter`": Edit({'"visits")]': '"visits"), Counter("more")]'}),
    "add an object with `Since(2, ...)`": Edit({'"visits")]': '"visits"), Since(2, Counter("more"))]'}),
    "remove an object": Edit({', Counter("visits")': ""}),
    "remove an object with `Removed(2, ...)`": Edit({'Counter("visits")': 'Removed(2, Counter("visits"))'}),
}
