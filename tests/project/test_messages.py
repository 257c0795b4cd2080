"""The messages and docstrings of the source name only methods that exist."""

import ast
import inspect
import re
from functools import cache
from pathlib import Path

import pytest

import totora
from totora import Client, Node, Requests, Responses, Service
from totora.sim import Cluster

SOURCE = Path(totora.__file__).parent

VARIABLES = {
    "client": Client,
    "cluster": Cluster,
    "node": Node,
    "requests": Requests,
    "responses": Responses,
    "service": Service,
}
"""The names by which the manual calls the objects of these classes."""

OWNERS = VARIABLES | {kind.__name__: kind for kind in (Client, Cluster, Node, Service)}
"""Internal classes are named `Requests` and `Responses` too, so those names say nothing."""

CALL = re.compile(rf"(?<![\w./-])({'|'.join(OWNERS)})\.([a-z]\w*)\(")
QUOTED = re.compile(rf"(?:`|wait\(|run\()({'|'.join(OWNERS)})\.([a-z]\w*)[`,)]")
WITHOUT_OWNER = re.compile(r"`\.\w+\(")


@cache
def texts():
    """Return all strings of the source, each with its place."""
    return [
        (f"{path.relative_to(SOURCE)}:{each.lineno}", each.value)
        for path in sorted(SOURCE.rglob("*.py"))
        for each in ast.walk(ast.parse(path.read_text()))
        if isinstance(each, ast.Constant) and isinstance(each.value, str)
    ]


@cache
def attributes_of(kind):
    """Return the names in a class, and those that its objects get in its methods, such as `node.members`."""
    bases = [each for each in kind.__mro__ if each.__module__.startswith("totora.")]
    return {*dir(kind), *re.findall(r"self\.(\w+)(?:: .+)? = ", "".join(map(inspect.getsource, bases)))}


def missing_methods(text):
    named = CALL.findall(text) + QUOTED.findall(text)
    return [f"{owner}.{name}" for owner, name in named if name not in attributes_of(OWNERS[owner])]


def test_missing_methods_are_recognized():
    text = "use node.wait(node.propose, 1), `Client.trim`, or node.wait(node.push) and service.run()"
    assert sorted(missing_methods(text)) == ["Client.trim", "node.push", "service.run"]


@pytest.mark.slow
def test_each_named_method_exists():
    assert [(place, name) for place, text in texts() for name in missing_methods(text)] == []


@pytest.mark.slow
def test_each_advised_call_has_its_owner():
    """Only some methods have `.wait(...)`, so a reader cannot tell what such advice means."""
    assert [place for place, text in texts() if WITHOUT_OWNER.search(text)] == []
