"""The first release of a booking service, and the edits of later releases.

A release is a module with the class `Store`, and with `request`, which does what a web request would do and asserts each
result. Comments such as `#FIELD` mark the places at which edits add lines.
"""

import sys
from functools import cache
from itertools import count
from types import ModuleType
from typing import NamedTuple

FIRST = """
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Literal, NamedTuple, TypedDict
from uuid import UUID
from totora import SqliteMachine, command, evolved, query

CODE = "12345678-1234-5678-1234-567812345678"

#DECORATOR
@dataclass
class Receipt:
    id: int
    #FIELD

class Stay(NamedTuple):
    #FIRST_ITEM
    nights: int
    #ITEM

@dataclass
class Total:
    cents: int

class Sum(TypedDict):
    cents: int

class Span(NamedTuple):
    first: int
    last: int

class Store(SqliteMachine):
    tables = "CREATE TABLE bookings (id INTEGER PRIMARY KEY, name TEXT, guests INT, state TEXT)"
    migrations = {
        #MIGRATION
    }

    @command
    def book(self, who: str) -> Receipt:
        id = self.db.execute("INSERT INTO bookings (name, guests) VALUES (?, ?)", (who, 1)).lastrowid
        #BOOK
        return Receipt(id=id)

    @command
    def extend(self, id: int, length: int) -> Stay:
        return Stay(nights=length)

    @command
    def leave(self, id: int) -> None:
        self.db.execute("UPDATE bookings SET state = 'closed' WHERE id = ?", (id,))
        #LEAVE

    @command
    def new_code(self) -> str:
        return CODE

    @command
    def total(self) -> dict[str, int]:
        return dict(cents=7)

    @command
    def spans(self) -> list[tuple[int, int]]:
        return [tuple((3, 5))]

    @command
    def exists(self) -> int:
        return self.db.execute("SELECT 1").fetchone()[0]

    @command
    def empty_sum(self) -> float:
        return self.db.execute("SELECT sum(1.5) WHERE 0").fetchone()[0]

    @query
    def one(self, sql: str, id: int) -> str | int:
        return self.db.execute(sql, (id,)).fetchone()[0]

    @query
    def rows(self) -> list[tuple[str, int]]:
        return self.db.execute("SELECT name, id FROM bookings").fetchall()

    #METHOD

async def request(store, name, seen):
    earlier = next(reversed(seen), None)
    receipt = await store.book.using(key=name)(name)
    seen[name] = id = receipt.id
    assert await store.extend.using(key=name + "e")(id, 3) == Stay(nights=3), "another stay"
    assert await store.leave.using(key=name + "l")(id) is None, "leave has a result"
    if earlier:  # The load balancer has sent the retry of another host's request here.
        assert (await store.book.using(key=earlier)(earlier)).id == seen[earlier], "a retry has another result"
    #CHECK
"""

_numbers = count()


class Edit(NamedTuple):
    """The replacements that give the next release.

    script: a migration that the code needs, and that a release of its own brings first.
    """

    replacements: tuple[tuple[str, str], ...]
    script: str = ""


def edit(*replacements, script=""):
    return Edit(replacements, script)


def edited(source, *replacements):
    for old, new in replacements:
        assert old in source, old
        source = source.replace(old, new)
    return source


@cache
def release(*replacements):
    """Return the module of the first release with these replacements."""
    module = ModuleType(f"booking_release_{next(_numbers)}")
    sys.modules[module.__name__] = module  # Annotations are resolved there.
    exec(edited(FIRST, *replacements), vars(module))  # noqa: S102
    return module


def write(folder, *replacements):
    """Save the same release for `totora run store:service`, and return its folder."""
    service = "\nfrom totora import Service\nstore = Store()\nservice = Service(machine=store)\n"
    (folder / "store.new").write_text(edited(FIRST, *replacements) + service)
    (folder / "store.new").replace(folder / "store.py")  # With --dev, a node must not read half of it.
    return folder


def line(place, text):
    """Return the replacement that adds a line before this comment."""
    indent = next(each for each in FIRST.splitlines() if each.strip() == place).removesuffix(place)
    return f"{place}\n", f"{text}\n{indent}{place}\n"


def method(text, mark=""):
    return line("#METHOD", f"@command{mark}\n    def {text}\n")


def migration(version, script):
    return line("#MIGRATION", f"{version}: {script!r},")


def checks(condition):
    return line("#CHECK", f"assert {condition}, {condition!r}")


def reads(sql, expected):
    return checks(f"await store.one({sql!r}, id) == {expected!r}")


def twice(call, expected):
    """Check a command's result, and that of a retry with its key, which may reach a leader of the other release."""
    return checks(f"await store.{call}.using(key='{call}')() == await store.{call}() == {expected}")


PAY = "pay(self, id: int) -> int: return self.db.execute('UPDATE bookings SET state = 7 WHERE id = ?', (id,)).rowcount"
GUESTS = ("who: str)", "who: str, guests: int = 1)"), ("(who, 1)", "(who, guests)")
NAME = line("#FIELD", "name: str = ''"), ("Receipt(id=id", "Receipt(name=who, id=id")
CENTS = line("#FIELD", "cents: int = 0"), ("Receipt(", "Receipt(cents=1250, ")
NONE_TO_INT = ("id: int) -> None", "id: int) -> int"), line("#LEAVE", "return id")
PRICE = "ALTER TABLE bookings ADD COLUMN price INTEGER NOT NULL DEFAULT 0"

ADDITIONS = {
    "new command": edit(
        method(PAY), checks("await store.pay(id) == 1"), reads("SELECT state FROM bookings WHERE id = ?", "7")
    ),
    "optional parameter": edit(
        *GUESTS,
        line("#CHECK", "id = (await store.book(name + ' and 3', guests=4)).id"),
        reads("SELECT guests FROM bookings WHERE id = ?", 4),
    ),
    "result field with a default": edit(*NAME, checks("receipt.name == name")),
    # A key keeps the first result, which has no value for a required field. So these callers retry only their own requests.
    "required result field": edit(
        ("class Receipt:\n", "class Receipt:\n    room: str\n"),
        ("Receipt(", "Receipt(room='blue', "),
        ("if earlier:", "if earlier := name:"),
        checks("receipt.room == 'blue'"),
    ),
    "last item of a named tuple": edit(
        line("#ITEM", "cents: int"), ("Stay(nights", "Stay(cents=150, nights")
    ),
    "first item of a named tuple": edit(line("#FIRST_ITEM", "floor: int"), ("nights=", "floor=9, nights=")),
    "result in place of None": edit(*NONE_TO_INT, ("(id) is None", "(id) == id")),
    # Only a leader with the new release fills the new column and table, so the callers read just their existence.
    "new column": edit(
        line("#BOOK", "self.db.execute('UPDATE bookings SET price = 50 WHERE id = ?', (id,))"),
        reads("SELECT price IN (0, 50) FROM bookings WHERE id = ?", 1),
        script=PRICE,
    ),
    "new table": edit(
        line("#BOOK", "self.db.execute('INSERT INTO mails VALUES (?)', (id,))"),
        reads("SELECT count(*) < 2 FROM mails WHERE booking = ?", 1),
        script="CREATE TABLE mails (booking INTEGER REFERENCES bookings)",
    ),
    "new index": edit(
        reads("SELECT count(*) FROM bookings INDEXED BY by_name WHERE name > '' AND id = ?", 1),
        script="CREATE INDEX by_name ON bookings (name)",
    ),
}
"""The edits that need no mark. Any of them can be combined."""

SAME_ENCODING = {
    "renamed parameter": edit(("length", "duration")),
    "renamed item of a named tuple": edit(("nights", "days")),
    "str to UUID": edit(
        ("new_code(self) -> str", "new_code(self) -> UUID"),
        ("return CODE", "return UUID(CODE)"),
        ("== CODE", "== UUID(CODE)"),
    ),
    "dict to TypedDict": edit(("-> dict[str, int]", "-> Sum")),
    "dict to dataclass": edit(("-> dict[str, int]", "-> Total"), ("dict(cents=", "Total(cents=")),
    "tuple to named tuple": edit(("[tuple[int, int]]", "[Span]"), ("tuple((3, 5))", "Span(3, 5)")),
    "int to bool": edit(("exists(self) -> int", "exists(self) -> bool")),
    "None is admitted": edit(("empty_sum(self) -> float", "empty_sum(self) -> float | None")),
}
"""The edits that release 0.15.0 deploys without a failed call, because they change no bytes.

Only a retry with a key may have failed there, at a leader of the other release.
"""

ALL_RESULTS = (
    twice("new_code", "CODE"),
    twice("total", "dict(cents=7)"),
    twice("spans", "[tuple((3, 5))]"),
    twice("exists", "1"),
    twice("empty_sum", "None"),
)
"""Lets `request` also check the results that `SAME_ENCODING` changes."""

REFUSED = {
    "required parameter": edit(("length: int)", "length: int, cents: int)")),
    "another type of a parameter": edit(("length: int)", "length: str)")),
    "renamed command": edit(("leave", "finish")),
}
"""The edits with which no node starts."""
