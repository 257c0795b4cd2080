"""The proof of short code skips no part of the syntax tree that Python evaluates."""

import ast
import copy
import sys
import textwrap

import pytest

from tests.classes.node.event_loop.loading import MODULE, load
from totora.classes.node.user_code.short_code import is_short
from totora.machines import Objects

pytestmark = pytest.mark.slow

HEAD = """
from dataclasses import dataclass
from totora import Context, Events, Table, Transactional, command, not_yet, query

def slow(value):
    while True: pass

@dataclass
class Row:
    city: str = ""

class Shop(Transactional):
    rows: Table[str, Row] = Table()
    by_city = rows.index(lambda row: row.city)
    count: int = 0
    changes = Events(int)

    @command
    def clear(self) -> None: pass

    def helper(self, key, other=0):
        return key
"""

STATEMENTS = [
    "return self.rows[key].city",
    "return key in self.rows",
    "return self.rows.get(key, None)",
    "return self.by_city.where(key).one()",
    "return len(self.rows)",
    "return self.helper(key, other=self.count)",
    "return self.changes.position",
    "return Context(self).now",
    "return Row(city=key)",
    "raise not_yet(self, key, key=key) from None",
    "return f'{key:{key}}'.strip()[0:1:1] if not key or -1 < 2 + 3 else {key: [key, {key}, (key,)]}",
    "assert (found := key), key",
    "found: int = 1",
    "found = 1; found += 1; del found",
    "try: pass\nexcept KeyError as error: key\nelse: key\nfinally: key",
]
"""They have each form that the proof treats in its own way."""


def with_slow_call(statement):
    """The statement once for each of its expressions, with a call around that expression."""
    tree = ast.parse(statement)
    for position in range(len(list(ast.walk(tree)))):
        changed = copy.deepcopy(tree)
        wrapper = Wrapper(list(ast.walk(changed))[position])
        text = ast.unparse(wrapper.visit(changed))
        if "slow" in text:
            yield text


class Wrapper(ast.NodeTransformer):
    def __init__(self, chosen):
        self._chosen = chosen

    def visit(self, node):
        is_read = isinstance(getattr(node, "ctx", ast.Load()), ast.Load)
        is_part_of_text = isinstance(node, ast.FormattedValue | ast.JoinedStr | ast.Slice)
        if node is self._chosen and isinstance(node, ast.expr) and is_read and not is_part_of_text:
            return ast.Call(ast.Name("slow"), [node], [])
        if isinstance(node, ast.AnnAssign):  # A function does not evaluate the annotation.
            node.value = self.visit(node.value)
            return node
        return self.generic_visit(node)


def test_call_in_any_place_is_noticed(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, MODULE, None)  # The program is removed at the end.
    bodies = [*STATEMENTS, *(changed for each in STATEMENTS for changed in with_slow_call(each))]
    bodies.append("try: pass\nexcept KeyError as self: self.count")
    source = HEAD
    for number, body in enumerate(bodies):
        source += f"\n    @query\n    def run_{number}(self, key: str) -> None:\n"
        source += textwrap.indent(body, " " * 8) + "\n"
    file = tmp_path / "shop.py"
    file.write_text(source)
    kinds = {each.method.name: each for each in Objects([load(file).Shop()]).program.queries.values()}
    assert [body for number, body in enumerate(bodies) if is_short(kinds[f"run_{number}"])] == STATEMENTS
