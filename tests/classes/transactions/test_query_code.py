"""Only a query whose code cannot loop or wait runs on the event loop, and commands wait only for one that uses plain objects."""

import importlib.util
import sys

import pytest

from totora.classes.node.user_code.query_code import may_use_plain_objects
from totora.classes.node.user_code.short_code import is_short
from totora.machines import Objects

pytestmark = pytest.mark.slow

PROGRAM = """
import time
from dataclasses import dataclass, field
from enum import Enum
from functools import cache, partial
from typing import Any
import msgspec, pydantic
from totora import Events, Replicated, Table, Transactional, command, not_yet, query
from totora.objects import Dict, Queue

LIMIT = 5
class Missing(KeyError): pass
class Loud(Exception):
    def __init__(self): time.sleep(1)
class Tier(Enum):
    GOLD = 1

@dataclass
class Row:
    cents: int
    tags: list[str] = field(default_factory=list)
    @property
    def slow(self): time.sleep(1)
    def compute(self): time.sleep(1)

@dataclass
class Hooked:
    cents: int
    def __post_init__(self): time.sleep(1)
@dataclass
class Made:
    cents: int = field(default_factory=lambda: time.sleep(1))
class MadeStruct(msgspec.Struct):
    cents: int = msgspec.field(default_factory=lambda: time.sleep(1))
class MadeModel(pydantic.BaseModel):
    cents: int = pydantic.Field(default_factory=lambda: time.sleep(1))
class Rated(type):
    @property
    def rate(cls): time.sleep(1)
@dataclass
class Taxed(metaclass=Rated):
    cents: int
class Checked:
    def __get__(self, record, kind=None): return 0
    def __set__(self, record, value): time.sleep(1)
@dataclass
class Described:
    cents: int = Checked()
class Outer(msgspec.Struct):
    inner: list[Hooked]
class Model(pydantic.BaseModel):
    cents: int
class Private(pydantic.BaseModel):
    _clock: Any = time
class Validated(pydantic.BaseModel):
    cents: int
    @pydantic.field_validator("cents")
    @classmethod
    def check(cls, value): time.sleep(1)

class Prices(Replicated):
    cents: int
    @query
    def get(self) -> int: return self.cents
prices, flags, jobs = Prices(), Dict(str, "flags"), Queue(int, "jobs")
stock = Queue(int, "stock")
REGISTRY, ASK = {"prices": [prices]}, prices.get
def helper(): return prices.cents
@cache
def cached(): return prices.cents
class Rates:
    def __getitem__(self, key): return prices.cents
RATES, BOUND = Rates(), partial(helper)

class Other(Transactional):
    count: int
    @query
    def own(self) -> int: return self.count
    @query
    def foreign(self) -> int: return prices.get.direct()
other = Other()

class Shop(Transactional):
    rows: Table[str, Row]
    hooked: Table[str, Outer]
    models: Table[str, Model]
    validated: Table[str, Validated]
    stock: dict[str, int]
    sold = Events(int)

    def __init__(self):
        self.held = prices
        super().__init__()
    @command
    def sell(self) -> None: jobs.put.direct(1)
    def _row(self, key):
        if key not in self.rows:
            raise Missing(key)
        return self.rows[key]
    def _recurse(self): return self._recurse()
    def _plain(self): return self.held.cents
    @property
    def everything(self): return list(self.rows)
    @query
    def ask(self, key: str) -> Any:
        BODY

objects = [Shop(), other, prices, flags, jobs]
"""

SHORT = [
    "return self.rows[key]",
    "return self.rows[key].cents + LIMIT",
    "return self.rows.get(key)",
    "return key in self.rows",
    "return len(self.rows), self.sold.position, self.program_version",
    "return self.stock.get(key.lower(), 0)",
    "return self._row(key).tags[:2]",
    "return self.models[key].cents",
    "return Row(1), Tier.GOLD",
    "row: Row = self.rows[key]; return f'{row.cents}'",
    "if not self.stock: raise not_yet(self, 'empty', key=key)",
]
NOT_SHORT = [
    "return self.rows",
    "return sum(self.rows.values())",
    "return self.rows.page(10)",
    "return [*self.rows]",
    "return self.rows == {}",
    "return 1 in self.rows.values()",
    "rows = self.rows; return len(rows)",
    "return [each for each in self.stock]",
    "while key: pass",
    "time.sleep(1)",
    "import os",
    "with key: pass",
    "return open(key)",
    "return repr(self)",
    "return f'{self}'",
    "return self.everything",
    "return self._recurse()",
    "return self.rows[key].slow",
    "return '{0.slow}'.format(self.rows[key])",
    "return key.format_map({'row': self.rows[key]})",
    "return Taxed.rate",
    "return Described()",
    "return self.rows[key].compute()",
    "return self.hooked[key]",
    "return self.validated[key]",
    "return Hooked(1)",
    "return Made()",
    "return MadeStruct()",
    "return MadeModel()",
    "return Private()._clock.sleep(1)",
    "return 9 ** len(key)",
    "return 9 << len(key)",
    "raise Loud",
    "return key()",
    "len = key; return len(self.rows)",
    "return sorted(self.stock, key=lambda each: each)",
    "return other.own.direct()",
    "return undefined",
]
PLAIN = [
    "return prices.cents",
    "return prices.get.direct()",
    "return flags",
    "return jobs",
    "return self.held",
    "return self._plain()",
    "return helper()",
    "return cached()",
    "return BOUND()",
    "return ASK.direct()",
    "return RATES[key]",
    "return REGISTRY[key]",
    "return other.foreign.direct()",
    "return [prices.cents for _ in key]",
]


def kind_of(source, tmp_path, monkeypatch):
    (file := tmp_path / "classified.py").write_text(source)
    spec = importlib.util.spec_from_file_location("classified", file)
    monkeypatch.setitem(sys.modules, "classified", module := importlib.util.module_from_spec(spec))
    spec.loader.exec_module(module)
    return Objects(module.objects).kind_of_query(module.Shop.ask.messages["Shop.ask"])


@pytest.mark.parametrize("body", [*SHORT, *NOT_SHORT, *PLAIN])
def test_query_is_classified(body, tmp_path, monkeypatch):
    kind = kind_of(PROGRAM.replace("BODY", body), tmp_path, monkeypatch)
    assert (is_short(kind), may_use_plain_objects(kind)) == (body in SHORT, body in PLAIN)


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("return self.rows[key].cents", True),
        ("return self.stock.get(key, 0)", True),
        ("return self._row(key)", True),
        ("return self.rows[key].slow", False),
        ("return self.hooked[key]", False),
        ("return self.held", False),
        ("while self.stock: pass", False),
    ],
)
def test_query_of_a_plain_class_is_classified(body, expected, tmp_path, monkeypatch):
    source = PROGRAM.replace("Shop(Transactional)", "Shop(Replicated)").replace("Table[", "dict[")
    assert is_short(kind_of(source.replace("BODY", body), tmp_path, monkeypatch)) == expected


MEMBERS = """
import time
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum, IntEnum, StrEnum
from functools import cache, cached_property, partial, partialmethod
from typing import Any, Generic, NamedTuple, TypedDict, TypeVar
import msgspec, pydantic
from totora import Table, Transactional, command, query

def slow(*_): time.sleep(1)
class Lazy:
    def __get__(self, row, kind): slow()
class Helper:
    def __call__(self): slow()
class Tier(Enum):
    GOLD = 1
class Level(IntEnum):
    LOW = 1
class Color(StrEnum):
    RED = "red"
class Pair(NamedTuple):
    left: int
class Keys(TypedDict):
    left: int
@dataclass(slots=True, frozen=True, order=True)
class Slots:
    left: int = 0
class Struct(msgspec.Struct, Generic[TypeVar("T")]):
    left: int = 0
class Model(pydantic.BaseModel):
    left: int = 0
@dataclass
class Row:
    parts: tuple[Level, Color, Pair, Keys, Slots, Struct, Model]
    tier: Tier = Tier.GOLD
    MEMBER

class Shop(Transactional):
    rows: Table[str, Row]
    @command
    def sell(self) -> None: pass
    @query
    def ask(self, key: str) -> Any:
        row = self.rows[key]
        return row.member, row.tier.GOLD, row.parts[2].left
objects = [Shop()]
"""
PASSIVE = ["1", "('a', 2)", "Tier.GOLD", "Slots"]
ACTIVE = [
    "None",  # It may be set later.
    *("Lazy()", "Helper()", "Helper", "(Helper(),)", "[Helper()]", "{1: slow}", "time", "time.sleep"),
    *("partial(slow)", "partialmethod(slow)", "cache(slow)", "cached_property(slow)", "contextmanager(slow)"),
    *("property(Helper())", "staticmethod(time.sleep)", "classmethod(slow)", "Helper().__call__"),
]


@pytest.mark.parametrize(
    ("member", "expected"),
    [
        *((f"member = {each}", each in PASSIVE) for each in (*PASSIVE, *ACTIVE)),
        *((f"__len__ = {each}", False) for each in ("Lazy()", "Helper()", "partialmethod(slow)")),
        ("member = 1; unused = Lazy()", True),
    ],
)
def test_short_query_names_only_members_that_are_known_to_be_passive(member, expected, tmp_path, monkeypatch):
    assert is_short(kind_of(MEMBERS.replace("MEMBER", member), tmp_path, monkeypatch)) == expected
