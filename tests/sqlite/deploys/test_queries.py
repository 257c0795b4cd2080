"""A former caller's query gets its answer, which the node rebuilds only if that caller could not read it."""

import pytest

from tests.machinery.marks import marked
from tests.sqlite.deploys.edits import line, release
from tests.sqlite.deploys.site import run
from totora import InvalidRequest
from totora.schema.matching import Matching

IMPORTS = "CODE = ", "import enum, msgspec\n\nCODE = "
DATACLASS, CLOSED = "@dataclass\nclass Row:", "class Row(msgspec.Struct, forbid_unknown_fields=True):"
MARK = "@evolved(added={'note': 2})\n"
NOTE = "\n    note: str = ''"
KINDS = {
    "dataclass": (DATACLASS, "", False),
    "dataclass with a mark": (DATACLASS, MARK, False),
    "struct": ("class Row(msgspec.Struct):", "", False),
    "struct as an array": ("class Row(msgspec.Struct, array_like=True):", "", False),
    "closed struct": (CLOSED, "", True),
    "closed struct with a mark": (CLOSED, MARK, True),
    "named tuple": ("class Row(NamedTuple):", "", True),
}
"""The first line of the type, its mark in the new release, and whether its decoder rejects unknown fields."""


def exporting(definition, row):
    """A release with this type `Row`, and a query that returns this row."""
    query = f"@query\n    def export(self) -> list[Row]: return [{row}]"
    return release(IMPORTS, ("class Store(", f"{definition}\n\nclass Store("), line("#METHOD", query))


def answer_for(caller, nodes):
    async def scenario(site):
        await site.start(nodes)
        return await site.outcome(caller, lambda store: store.export())

    return run(scenario, size=1, hold=False)


@pytest.mark.parametrize("name", marked(KINDS, slow_from=1))
def test_answer_with_a_new_field_is_rebuilt_only_for_a_closed_type(name, monkeypatch):
    head, mark, is_closed = KINDS[name]
    caller = exporting(f"{head}\n    id: int", "Row(7)")
    nodes = exporting(f"{mark}{head}\n    id: int{NOTE}", "Row(7, 'new')")
    rebuilt, convert = [], Matching.__call__

    def counting(matching, data):
        rebuilt.append(b"new" in bytes(data))
        return convert(matching, data)

    monkeypatch.setattr(Matching, "__call__", counting)
    assert answer_for(caller, nodes) == [caller.Row(7)]
    assert any(rebuilt) == is_closed


@pytest.mark.slow
@pytest.mark.parametrize("mark", ["", "@evolved(added={'LOST': 2})\n"], ids=["unmarked", "marked"])
def test_answer_with_a_new_value_of_an_enum_is_refused(mark):
    row = "class Row(enum.Enum):\n    OPEN = 'open'"
    caller, nodes = exporting(row, "Row.OPEN"), exporting(f"{mark}{row}\n    LOST = 'lost'", "Row.LOST")
    assert isinstance(answer_for(caller, nodes), InvalidRequest)
