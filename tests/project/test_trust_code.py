"""Rules for the code that decides whether a node may trust its data. `state/replica/__init__.py` states them."""

import ast
import re

from support.source import SOURCE

AREA = "state/replica", "state/stored", "sqlite/methods"

QUESTION = re.compile(
    r"_?(is|are|has|had|was|may|must|can|should|awaits|expects|lacks|needs|knows|holds|waits|sees|agrees|differs)(_|$)"
)

CHANGES_CONTAINER = {
    "add",
    "append",
    "appendleft",
    "clear",
    "discard",
    "extend",
    "pop",
    "popleft",
    "remove",
    "update",
}


def methods_by_class():
    """Yield the name of each class of the area, with its methods by name."""
    for folder in AREA:
        for path in sorted((SOURCE / folder).rglob("*.py")):
            for kind in ast.walk(ast.parse(path.read_text("utf-8"))):
                if isinstance(kind, ast.ClassDef):
                    yield (
                        kind.name,
                        {each.name: each for each in kind.body if isinstance(each, ast.FunctionDef)},
                    )


def is_question(method):
    decorators = set(map(ast.unparse, method.decorator_list))
    if any(each.endswith(".setter") for each in decorators):
        return False
    return "property" in decorators or QUESTION.match(method.name) is not None


def changes_something(method, siblings, seen=frozenset()):
    """Whether a method assigns an attribute or changes a container, itself or through a method of its class."""
    for node in ast.walk(method):
        match node:
            case ast.Attribute(ctx=ast.Store()) | ast.Subscript(ast.Attribute(), ctx=ast.Store()):
                return True
            case ast.Call(ast.Attribute(ast.Attribute(), name)) if name in CHANGES_CONTAINER:
                return True
            case ast.Call(ast.Attribute(ast.Name("self"), name)) if name in siblings and name not in seen:
                if changes_something(siblings[name], siblings, seen | {name}):
                    return True
    return False


def test_a_property_or_a_question_changes_nothing():
    questions = {
        f"{kind}.{name}": changes_something(method, methods)
        for kind, methods in methods_by_class()
        for name, method in methods.items()
        if is_question(method)
    }
    assert "Auditor.may" in questions
    assert [name for name, changes in questions.items() if changes] == [], (
        "name it by a verb, such as review_..."
    )
