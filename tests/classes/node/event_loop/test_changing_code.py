"""The result of a proof is kept, so it must hold for the loaded code, and for values that classes get later."""

import sys

import pytest

from tests.classes.node.event_loop.loading import MODULE, load
from totora.classes.node.user_code.short_code import is_short
from totora.machines import Objects

pytestmark = pytest.mark.slow

PROGRAM = """
from dataclasses import dataclass
from typing import ClassVar
from totora import Table, Transactional, command, query

@dataclass
class Row:
    city: str | None = None
    {member}

def create(limit):
    class Shop(Transactional):
        rows: Table[str, Row]

        @command
        def clear(self) -> None: pass

        @query
        def run(self, number: int) -> int:
            '''A text of
            two lines.'''
            {body}
            return number + limit

    return Shop()
"""


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, MODULE, None)  # The program is removed at the end.
    return tmp_path / "shop.py"


def query_in(file, member="", body=""):
    file.write_text(PROGRAM.format(member=member, body=body))
    queries = Objects([load(file).create(1)]).program.queries
    return next(kind for message, kind in queries.items() if message.__name__ == "Shop.run")


@pytest.mark.parametrize(
    ("member", "expected"),
    [
        ("geo: ClassVar = 'north'", True),
        ("geo: str | None = None", True),
        ("geo: ClassVar = None", False),
        ("geo = None", False),
        ("geo: ClassVar = {}", False),
        ("geo: ClassVar = ()", False),
        ("geo: ClassVar = [None]", False),
        ("geo: ClassVar", False),
        ("", False),
    ],
)
def test_variable_of_a_class_that_may_be_set_later_is_not_short(file, member, expected):
    assert is_short(query_in(file, member, "if self.rows['a'].geo: return 0")) == expected


@pytest.mark.parametrize(
    ("loaded", "replaced", "expected"),
    [
        ("number -= 1", "number -= 1", True),
        ("number -= 1", "number -= 1  # A comment.", True),
        ("while number: number -= 1", "number -= 1", False),
        ("number **= number", "number *= number", False),
        ("number = len(self.rows)", "number = len('self.rows')", False),
        ("number -= 1", "number -= (", False),
    ],
)
def test_replaced_file_counts_only_if_it_has_the_loaded_code(file, loaded, replaced, expected):
    kind = query_in(file, body=loaded)
    file.write_text(PROGRAM.format(member="", body=replaced))
    assert is_short(kind) == expected
