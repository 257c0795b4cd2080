"""A command runs on the event loop only if neither its code nor the commit of its values can take long."""

import importlib.util
import sys

import msgspec
import pytest

from tests.machinery import probe
from totora import Settings, Table, Transactional, command
from totora.classes.declaring.tables.store import Store
from totora.classes.effects.leader_state import LeaderState
from totora.classes.effects.recorder import Recorder, roles_of
from totora.classes.node.user_code.short_code import is_short
from totora.classes.transactions.draft import Draft
from totora.classes.transactions.running import CurrentCall
from totora.machines import Objects
from totora.sim import Cluster
from totora.sim.env import call_threads
from totora.state.supervision.naming import Naming

pytestmark = pytest.mark.slow

PROGRAM = """
import time
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any
from uuid import UUID, uuid4
from totora import Context, Table, Transactional, command

LIMIT = 5
client = hook = None

@dataclass
class Row:
    cents: int = 0
    seen: tuple[datetime, UUID] | None = None
@dataclass
class Basket:
    items: list[Row]
@dataclass
class Tree:
    left: "Tree | None" = None
@dataclass
class Checked:
    cents: int
    def __post_init__(self): time.sleep(1)

class Shop(Transactional):
    stock: Table[str, int]
    rows: Table[tuple[str, int], Row]
    baskets: Table[str, Basket]
    trees: Table[str, Tree]
    anything: Table[str, Any]
    checked: Table[str, Checked]
    total: int = 0
    history: list[int] = []

    @command
    def run(self, key: ARGUMENT) -> RESULT:
        BODY
"""
SHORT = [
    "self.stock[key] = self.stock.get(key, 0) + LIMIT",
    "self.stock[key] += 1; self.total += 1",
    "del self.stock[key]",
    "self.stock[key.strip().lower()] = len(str(LIMIT))",
    "self.stock.pop(key, None)",
    "self.rows.setdefault((key, 1), Row()).cents += 5",
    "if key not in self.stock: raise KeyError(key)",
]
NOT_SHORT = [
    *("str(**LIMIT)", "self.stock[key] = [0] * len(key)"),
    *("key.encode('idna')", "str(b'x', key)", "str(b'x', encoding=key)", "key.unknown()"),
    "self.rows[key, 1].seen[0].strptime(key, key)",
    "self.total += 1\n    def __delattr__(self, name): time.sleep(1)",
    "self.total += 1\n    def __setattr__(self, *values): time.sleep(0); super().__setattr__(*values)",
    "self.total += 1\n    def __getattribute__(self, name): time.sleep(0); return super().__getattribute__(name)",
    *(
        "for each in key: pass",
        "self.stock.clear()",
        "self.stock = {}",
        "self.stock.update({})",
        "time.sleep(1)",
    ),
    *(
        "self.baskets[key].items.clear()",
        "self.trees[key] = Tree()",
        "self.anything[key] = 1",
        "self.history.append(1)",
    ),
    *("self.checked[key].cents += 1", "self.stock[str(uuid4())] = 1", "client.send(key)", "hook(key)"),
]
CASES = [
    *((body, "str", "None", body in SHORT) for body in (*SHORT, *NOT_SHORT)),
    *(
        ("pass", hint, "None", hint == "Row")
        for hint in ("Row", "Basket", "Tree", "Any", "tuple[int, ...]", "Checked")
    ),
    *(("pass", "str", hint, hint == "Row") for hint in ("Row", "Basket", "Any", "dict[str, int]")),
]


@pytest.mark.parametrize(("body", "argument", "result", "expected"), CASES)
def test_command_is_classified(body, argument, result, expected, tmp_path, monkeypatch):
    source = PROGRAM.replace("BODY", body).replace("ARGUMENT", argument).replace("RESULT", result)
    (file := tmp_path / "classified.py").write_text(source)
    spec = importlib.util.spec_from_file_location("classified", file)
    monkeypatch.setitem(sys.modules, "classified", module := importlib.util.module_from_spec(spec))
    spec.loader.exec_module(module)
    assert is_short(Objects([module.Shop()]).program.stored.commands["Shop.run"]) == expected


class Stock(Transactional):
    counts: Table[str, int]

    @command
    def add(self, sku: str) -> int:
        self.counts[sku] = count = self.counts.get(sku, 0) + 1
        return count

    @command
    def add_all(self, skus: list[str]) -> None:
        for sku in skus:
            self.counts[sku] = self.counts.get(sku, 0) + 1


@pytest.fixture
def cluster():
    with Cluster(machine=Stock, settings=Settings(segment_bytes=1 << 20)) as cluster:
        yield cluster.start().settle()


def test_only_other_commands_get_a_thread(cluster, monkeypatch):
    stock, jobs, run = cluster.attach(Stock()), [], call_threads._CallThread.run
    monkeypatch.setattr(call_threads._CallThread, "run", lambda *values: jobs.append(1) or run(*values))
    assert (stock.add.wait("pear"), jobs) == (1, [])
    stock.add_all.wait(["pear"])
    assert (stock.add.wait("pear"), jobs) == (3, [1])


def test_short_command_that_takes_long_is_named_and_then_gets_a_thread(cluster, monkeypatch):
    stock, put, logged = cluster.attach(Stock()), Store.put, []
    host, log = cluster.world.hosts[cluster.leader()], Naming.report

    def put_slowly(*values):
        monkeypatch.setattr(Store, "put", put)
        host._calls.spend(3_000_000_000)
        put(*values)

    monkeypatch.setattr(Naming, "report", lambda *values: logged.append(values[1][:2]) or log(*values))
    monkeypatch.setattr(Store, "put", put_slowly)
    assert stock.add.using(timeout_s=30).wait("pear") == 1
    assert logged == [("short command", "Stock.add")]
    assert not probe.engine(host.running).executor._runner._short.include({"Stock.add"})


class Signalled(BaseException):
    pass


@pytest.mark.parametrize(
    ("owner", "name", "error"),
    [
        (Store, "put", Signalled),
        (LeaderState, "keep", Signalled),
        (Draft, "applied_to", MemoryError),
        (Recorder, "_with_result", TimeoutError),
    ],
)
def test_error_from_outside_is_no_outcome(monkeypatch, owner, name, error):
    """The leader's state could lack a row that the effects have, and the next command would overwrite it."""
    objects = Objects([Stock()])
    call = objects.program.stored.commands["Stock.add"].message("pear")
    recorder = Recorder(LeaderState(objects.program), roles_of(objects.program), lambda _: call)

    def record():
        with CurrentCall():
            recorder.enter(None, lambda *_: None, lambda: True, lambda _: False, gets_signals=True)
            return recorder.record(msgspec.msgpack.encode(call))

    def fail(*_):
        raise error

    assert msgspec.msgpack.decode(record())[1] == 1
    monkeypatch.setattr(owner, name, fail)
    with pytest.raises(error):
        record()
