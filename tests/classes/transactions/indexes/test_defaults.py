"""Indexes when an agreed type gives a missing field another default than the class has."""

import asyncio
from dataclasses import make_dataclass
from itertools import pairwise, product

import msgspec
import pytest

from tests.classes.transactions.indexes.nodes import Nodes
from totora import Table, Transactional, command, query
from totora.classes.declaring.tables.store import stores_of
from totora.classes.store.changes import Agreed, TypeAgreed
from totora.classes.transactions.indexes import sorting
from totora.classes.transactions.indexes.entries import Entries
from totora.classes.values.attributes import state_of
from totora.machines import Objects
from totora.state.machine.steps import finish

pytestmark = pytest.mark.slow

BY_NAME, BY_PERIOD = (lambda each: each.name), (lambda each: each.period)


def release(default, function, *, is_positional=False):
    fields = [("name", str), *([("period", int, default)] if default else [])]
    record = (
        msgspec.defstruct("Row", fields, array_like=True) if is_positional else make_dataclass("Row", fields)
    )

    class Plans(Transactional):
        rows: Table[int, record] = Table()
        index = rows.index(function)

        @command
        def fill(self, start: int, count: int) -> bool:
            self.rows.update({key: record(str(key)) for key in range(start, start + count)})
            return is_right(self)

        @query
        def check(self) -> bool:
            return is_right(self)

    def is_right(self):
        values = {key: function(row) for key, row in self.rows.items()}
        return all(key in self.index.where(value).keys() for key, value in list(values.items())[::97])  # noqa: SIM118

    return Plans


@pytest.fixture
def builds(monkeypatch):
    """The number of rows of each build."""
    counts, build = [], Entries.build
    monkeypatch.setattr(Entries, "build", lambda *args: counts.append(args[1].count) or build(*args))
    return counts


def agreed(kind):
    return TypeAgreed("it", "rows", Agreed(state_of(kind).stored["rows"].schema, 1, True, True))


@pytest.mark.parametrize(("function", "is_positional"), list(product([BY_NAME, BY_PERIOD], [False, True])))
def test_indexes_match_the_rows_after_each_short_step(monkeypatch, builds, function, is_positional):
    monkeypatch.setattr(sorting, "PIECE_ENTRIES", 512)
    first, second = (release(each, function, is_positional=is_positional) for each in (60, 30))
    objects = Objects([replica := second("it")])
    store = stores_of(replica)["rows"]
    store.end_set_up()
    for key in range(2_000):
        store.rows.put(key, msgspec.msgpack.encode([str(key)] if is_positional else {"name": str(key)}))
    decoded, decode = [0], store.rows.derived.definitions.decode

    def counted(row):
        decoded[0] += 1
        return decode(row)

    monkeypatch.setattr(store.rows.derived.definitions, "decode", counted)
    is_affected = function is BY_PERIOD or is_positional
    for steps in objects.agree(agreed(first)), objects.end_agreement():
        counts = [decoded[0]]
        for _ in steps:
            counts.append(decoded[0])
            assert 7 in replica.index.where(function(replica.rows[7])).keys()  # noqa: SIM118
        assert max(after - before for before, after in pairwise([*counts, decoded[0]])) <= 512
        assert replica.rows[7].period == 60
        assert replica.check.direct()
    assert builds == [2_000, 2_000] * is_affected
    finish(objects.agree(agreed(second)))
    assert len(builds) == 2 * is_affected


@pytest.mark.parametrize("function", [BY_NAME, BY_PERIOD])
def test_no_call_builds_an_index_after_a_default_was_corrected_in_a_roll_out(builds, function):
    async def scenario(nodes):
        await asyncio.sleep(2)
        await nodes.at(1).fill(0, 1_000)
        for id, default in (1, 60), (2, 30), (3, 30):
            await nodes.hosts[id].stop()
            await nodes.start(release(default, function), id)
            await asyncio.sleep(5)
        assert await nodes.at(1).fill(1_000, 10)
        await asyncio.sleep(5)
        builds.clear()
        for id in nodes.hosts:
            assert await nodes.at(id).check()
            assert await nodes.at(id).fill(2_000, 10)
        assert builds == []

    Nodes().run(release(None, BY_NAME), scenario)
