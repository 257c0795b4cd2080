"""`totora export --sqlite` with a running node."""

import json
import math
import sqlite3
import tracemalloc
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Any, Literal, NamedTuple, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest

from tests.classes.offline.shop import Account, Ledger, running
from totora import Table, Transactional, command
from totora.classes.program.records.sources import sources_of
from totora.cli.classes.records.line_format import Formats, LineFormat
from totora.cli.classes.records.sqlite_file import sqlite_file
from totora.cli.support.exits import Failed
from totora.objects import Dict
from totora.schema.models import encode

pytestmark = pytest.mark.slow


@pytest.fixture
def file(tmp_path):
    return tmp_path / "data.db"


def select(file, statement, *values):
    with closing(sqlite3.connect(file)) as database:
        return database.execute(statement, values).fetchall()


def columns(file, table):
    return select(file, "SELECT name, type FROM pragma_table_info(?)", table)


def tables(file):
    return {name for (name,) in select(file, "SELECT name FROM sqlite_master WHERE type = 'table'")}


def write(file, key_hint, value_hint, *pages):
    """Write these pages of keys and values as the table `T_rows`, without a node."""
    kind = type("T", (Transactional,), {"__annotations__": {"rows": Table[key_hint, value_hint]}})
    (source,) = sources_of([kind()])
    file.touch()
    with sqlite_file(str(file), Formats([source], "cluster", 1)) as write_page:
        for page in pages:
            write_page([(source, (encode(key), encode(value), 0)) for key, value in page])


def test_each_source_becomes_a_table(file):
    with running() as shop:
        ledger, prices, sizes, _, _ = shop.objects
        ledger.open.wait("ann", Account(500, {"b", "a"}))
        prices.put.wait("pear", 0.3)
        prices.put.wait("plum", 0.5, ttl_s=3600)
        sizes.add.wait(1.5)
        assert "exported 6 records" in shop.run("export", "--sqlite", file).stderr
        assert tables(file) == {"Ledger_accounts", "Ledger_cats", "Ledger_limit", "prices", "sizes", "visits"}
        assert columns(file, "Ledger_accounts") == [("_key", "TEXT"), ("cents", "INTEGER"), ("tags", "TEXT")]
        assert select(file, "SELECT * FROM Ledger_accounts") == [("ann", 500, '["a","b"]')]
        assert select(file, "SELECT _key, value, _ttl_s > 0 FROM prices") == [
            ("pear", 0.3, None),
            ("plum", 0.5, 1),
        ]
        assert select(file, "SELECT * FROM Ledger_limit, sizes, visits") == [(100, 1.5, 0)]
        assert file.stat().st_mode & 0o777 == 0o400
        assert "exists" in shop.run("export", "--sqlite", file, code=1).stderr
        shop.run("export", "--sqlite", file, "--force", "--only=prices")
        assert (tables(file), list(file.parent.iterdir())) == ({"prices"}, [file])
        shop.run("import", file, code=1)


def test_failed_export_leaves_the_earlier_file(file, monkeypatch):
    def fail(self, key, stored):
        raise Failed("a value of another type")

    file.write_text("earlier")
    with running() as shop:
        for words in ("--sqlite", "-"), ("--sqlite", ""), ("--sqlite", file, file):
            assert "one file" in shop.run("export", *words, code=2).stderr
        (journal := file.with_name("data.db-wal")).touch()
        assert "close the programs" in shop.run("export", "--sqlite", file, "--force", code=1).stderr
        journal.unlink()
        monkeypatch.setattr(LineFormat, "decoded", fail)
        assert "another type" in shop.run("export", "--sqlite", file, "--force", code=1).stderr
    assert (file.read_text(), list(file.parent.iterdir())) == ("earlier", [file])


ODD = 'x"); DROP TABLE "select"; --\'?'


@dataclass
class Keywords:
    order: str
    Order: str
    _key: str


class Words(Transactional):
    rows: Table[str, Keywords]

    @command
    def put(self, text: str) -> None:
        self.rows[text] = Keywords(text, "b", "c")


def odd_names():
    return [Words(), *(Dict(str, name) for name in (ODD, "select", "SELECT", "sqlite_master", "Words_rows"))]


def test_names_and_values_stay_text(file):
    with running(odd_names) as shop:
        shop.objects[0].put.wait(ODD + "\0é")
        shop.objects[1].put.wait("007", "1e3")
        shop.run("export", "--sqlite", file)
    assert tables(file) == {ODD, "SELECT", "select_2", "_sqlite_master", "Words_rows", "Words_rows_2"}
    assert [name for name, _ in columns(file, "Words_rows")] == ["_key", "order", "Order_2", "_key_2"]
    assert select(file, "SELECT * FROM Words_rows") == [(ODD + "\0é", ODD + "\0é", "b", "c")]
    assert select(file, 'SELECT * FROM "{}"'.format(ODD.replace('"', '""'))) == [("007", "1e3", None)]


class Colour(Enum):
    RED = "red"


class Level(IntEnum):
    HIGH = 3


MOMENT = datetime(2026, 1, 31, 13, tzinfo=timezone(timedelta(hours=1)))
CELLS = [
    (int, -(2**63), "INTEGER", -(2**63)),
    (int, 2**64 - 1, "TEXT", str(2**64 - 1)),
    (bool, True, "INTEGER", 1),
    (float, 2, "REAL", 2.0),
    (float, math.inf, "REAL", math.inf),
    (float, math.nan, "REAL", None),
    (str | None, None, "TEXT", None),
    (str, "12", "TEXT", "12"),
    (bytes, b"text", "BLOB", b"text"),
    (bytes, b"\xff", "BLOB", b"\xff"),
    (UUID, UUID(int=1), "TEXT", str(UUID(int=1))),
    (Decimal, Decimal("10.10"), "TEXT", "10.10"),
    (datetime, MOMENT, "TEXT", "2026-01-31T12:00:00.000000+00:00"),
    (datetime, MOMENT.astimezone(UTC).replace(tzinfo=None), "TEXT", "2026-01-31T12:00:00.000000"),
    (date, date(2026, 1, 31), "TEXT", "2026-01-31"),
    (time, time(9, 30), "TEXT", "09:30:00.000000"),
    (timedelta, timedelta(minutes=1.5), "REAL", 90.0),
    (Colour, Colour.RED, "TEXT", "red"),
    (Level | None, Level.HIGH, "INTEGER", 3),
    (Literal["a", None], "a", "TEXT", "a"),
    (int | str, "1", "", "1"),
    (int | str, 1, "", 1),
    (int | float, 2**63, "", str(2**63)),
    (Any, "1", "TEXT", '"1"'),
    (list[int] | int, 1, "TEXT", "1"),
    (dict[str, Decimal] | None, None, "TEXT", None),
    (list[Account], [Account(1)], "TEXT", '[{"cents":1,"tags":[]}]'),
]


@pytest.mark.parametrize("is_field", [False, True])
@pytest.mark.parametrize(("hint", "value", "sql_type", "cell"), CELLS)
def test_type_of_a_cell(file, hint, value, sql_type, cell, is_field):
    if is_field:
        hint = msgspec.defstruct("Row", [("value", hint)], rename="upper")
        value = hint(value)
    write(file, int, hint, [(1, value)])
    ((found,),) = select(file, "SELECT value FROM T_rows")
    assert (columns(file, "T_rows")[1], type(found), found) == (("value", sql_type), type(cell), cell)


class Point(NamedTuple):
    x: int
    at: date


class Typed(TypedDict, total=False):
    x: int
    items: bytes


class Login(pydantic.BaseModel):
    x: int = 1
    password: pydantic.SecretStr


class Circle(msgspec.Struct, tag=True):
    x: int
    radius: float


class Label(msgspec.Struct, tag=True):
    x: str


@pytest.mark.parametrize(
    ("hint", "value", "row"),
    [
        (Point, Point(1, date(2026, 1, 31)), {"x": 1, "at": "2026-01-31"}),
        (Point | None, None, {"x": None, "at": None}),
        (Typed, {"items": b"a"}, {"x": None, "items": b"a"}),
        (Login, Login(password="secret"), {"x": 1, "password": "**********"}),
        (Circle | Label, Label("1"), {"type": "Label", "x": "1", "radius": None}),
        (Label | int, Label("1"), {"value": json.dumps({"type": "Label", "x": "1"}, separators=",:")}),
    ],
)
def test_each_kind_of_record_has_a_column_for_each_field(file, hint, value, row):
    write(file, int, hint, [(1, value)])
    assert [name for name, _ in columns(file, "T_rows")] == ["_key", *row]
    assert select(file, "SELECT * FROM T_rows") == [(1, *row.values())]


def test_large_integer_on_a_later_page_changes_its_column(file):
    key = (UUID(int=1), (2, "a"))
    write(
        file,
        tuple[int, UUID, tuple[int, str]],
        int,
        [((1, *key), 5)],
        [((2, *key), 6), ((2**63, *key), 2**63 + 1)],
    )
    rest = str(key[0]), '[2,"a"]'
    assert select(file, "SELECT * FROM T_rows") == [
        ("1", *rest, "5"),
        ("2", *rest, "6"),
        (str(2**63), *rest, str(2**63 + 1)),
    ]
    assert select(file, "SELECT name FROM pragma_table_info('T_rows') WHERE pk") == [
        ("_key1",),
        ("_key2",),
        ("_key3",),
    ]
    assert (tables(file), select(file, "PRAGMA integrity_check")) == ({"T_rows"}, [("ok",)])


def test_memory_does_not_grow_with_the_rows(file):
    source = next(sources_of([Ledger()]))
    row = encode(Account(1, {"x" * 20_000}))
    file.touch()
    tracemalloc.start()
    try:
        with sqlite_file(str(file), Formats([source], "cluster", 1)) as write_page:
            for page in range(50):
                write_page([(source, (encode(f"{page}.{number}"), row, 0)) for number in range(10)])
            written_bytes = file.stat().st_size
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 2_000_000 < 6_000_000 < written_bytes
