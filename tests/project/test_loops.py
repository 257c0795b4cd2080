"""A loop whose body always raises an error looks like a bug, so the source writes `if` for it."""

import ast
from pathlib import Path

import pytest

import totora


def always_raises(loop):
    may_continue = any(isinstance(node, ast.Continue) for node in ast.walk(loop))
    return isinstance(loop.body[-1], ast.Raise) and not may_continue


@pytest.mark.slow
def test_no_loop_raises_at_its_first_item():
    found = [
        f"{path}:{node.lineno}"
        for path in Path(totora.__file__).parent.rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text("utf-8")))
        if isinstance(node, ast.For) and always_raises(node)
    ]
    assert found == []
