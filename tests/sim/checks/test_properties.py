"""The report of a violation can say in words what was allowed."""

import ast

from support.source import source_path
from totora.trace.spec.rules import PROPERTIES, RULES


def checked_names(source):
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Call(ast.Name("require"), [_, ast.Constant(name), *_]):
                yield name
            case ast.Call(ast.Name("Violation"), [ast.Constant(name), *_]):
                yield name


def test_every_property_of_the_simulator_is_described():
    """`Violation` takes an unknown name for a type of message, and would give it the wrong description."""
    sources = [path.read_text("utf-8") for path in source_path("sim").rglob("*.py")]
    names = {name for source in sources if "spec.rules" in source for name in checked_names(source)}
    assert names - RULES.keys() == PROPERTIES.keys()
