"""Runs the examples in the docstrings of `totora.objects`, and checks that each method in the reference has an example.

A comment after an expression, as in `await seen.add("ann")    # True`, is its expected value. Text after a colon is ignored.
"""

import ast
import asyncio
import importlib
import inspect
import re
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any, Final

import pytest

import totora.objects
from support.ports import free_addresses
from tests.machinery.pages import pages_of
from totora import Node
from totora.objects import Barriers, Counter, Locks, Queue, Set

DIRECTIVE: Final = re.compile(
    r"^\.\. auto(class|function):: ([\w.]+)(?:\(\))?\n((?:   :.*\n)*)", re.MULTILINE
)
PYTHON: Final = re.compile(r"^```py(?:thon)?\n(.*?)^```$", re.MULTILINE | re.DOTALL)
EXAMPLE: Final = re.compile(r"(?:^|\n\n)((?:    .*\n*)+)")
HANG_S: Final = 60


@dataclass(frozen=True)
class Documented:
    """A class or function that a page of the reference shows, with its methods."""

    page: Path
    name: str
    thing: Any
    methods: list[str] = field(default_factory=list)


def documented() -> Iterator[Documented]:
    for page in pages_of("reference"):
        for kind, path, options in DIRECTIVE.findall(page.read_text()):
            module, _, name = path.rpartition(".")
            thing = getattr(importlib.import_module(module), name)
            excluded = re.search(r":exclude-members: (.*)", options)
            methods = []
            if kind == "class" and ":members:" in options:
                methods = methods_of(thing, inherited=":inherited-members:" in options)
            hidden = excluded[1].split(", ") if excluded else []
            listed = re.search(r":members: (.+)", options)
            shown = listed[1].split(", ") if listed else methods
            methods = [method for method in methods if method in shown and method not in hidden]
            yield Documented(page, name, thing, methods)


def methods_of(kind: type, *, inherited: bool) -> list[str]:
    """The public methods and properties that Sphinx lists: those with a docstring."""
    names = dir(kind) if inherited else vars(kind)
    return [
        name
        for name in names
        if not name.startswith("_")
        and inspect.getdoc(getattr(kind, name))
        and (callable(getattr(kind, name)) or isinstance(inspect.getattr_static(kind, name), property))
    ]


def examples_of(thing: Any) -> str:
    """The indented paragraphs of a docstring."""
    return "".join(map(textwrap.dedent, EXAMPLE.findall((inspect.getdoc(thing) or "") + "\n")))


def examples() -> Iterator[Any]:
    """The examples in the docstrings of `totora.objects`."""
    for one in documented():
        if getattr(totora.objects, one.name, None) is not one.thing:
            continue
        for name, thing in [("", one.thing), *((name, getattr(one.thing, name)) for name in one.methods)]:
            if code := examples_of(thing):
                yield pytest.param(code, id=f"{one.name}.{name}".rstrip("."))


class Compared(ast.NodeTransformer):
    """Compares expressions with the values in the comments after them."""

    def __init__(self, code: str) -> None:
        self._lines = code.splitlines()

    def visit_Expr(self, node: ast.Expr) -> ast.AST:
        comment = self._lines[node.lineno - 1].partition("    # ")[2]
        for text in (comment, comment.partition(":")[0]):
            try:
                expected = ast.literal_eval(text)
            except SyntaxError, ValueError:
                continue
            call = ast.Call(ast.Name("expect", ast.Load()), [node.value, ast.Constant(repr(expected))], [])
            return ast.copy_location(ast.Expr(call), node)
        return node


def expect(value: object, expected: str) -> None:
    assert repr(value) == expected


def compiled(code: str) -> CodeType:
    tree = ast.fix_missing_locations(Compared(code).visit(ast.parse(code)))
    code_object: CodeType = compile(tree, "<example>", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    return code_object


@pytest.mark.slow
@pytest.mark.parametrize("code", list(examples()))
def test_example_of_an_object_runs(code: str, tmp_path, monkeypatch) -> None:
    """Each example uses its own node, whose queue contains one job."""
    monkeypatch.chdir(tmp_path)
    code = code.replace("timeout_s=1)", f"timeout_s={HANG_S})")

    async def run() -> None:
        own, other = free_addresses(2).values()
        prices, locks, mails = totora.objects.Dict(float, "prices"), Locks(), Queue(str, "mails")
        seen, barriers, visits = Set(str, "seen"), Barriers(), Counter("visits")
        notes = totora.objects.Dict(str, "notes")
        async with Node(
            1, {1: own}, objects=[notes, prices, locks, mails, seen, barriers, visits], data_dir=":memory:"
        ):
            await mails.put("to ann")
            names = {name: getattr(totora.objects, name) for name in totora.objects.__all__}
            names |= {"Node": Node, "nodes": {1: other}, "expect": expect, "asyncio": asyncio, "notes": notes}
            names |= {"prices": prices, "locks": locks, "mails": mails}
            names |= {"seen": seen, "barriers": barriers, "visits": visits}
            async with asyncio.timeout(HANG_S):
                await FunctionType(compiled(code), names)()

    asyncio.run(run())


def test_wrong_value_in_an_example_is_found() -> None:
    with pytest.raises(AssertionError):
        exec(compiled("1 + 1    # 3"), {"expect": expect})  # noqa: S102


@pytest.mark.slow
@pytest.mark.required
def test_each_function_and_method_in_the_reference_has_an_example() -> None:
    """The example is in its docstring, in the docstring of its class, or in a program on the page."""
    missing = []
    for one in documented():
        known = "".join(PYTHON.findall(one.page.read_text())) + examples_of(one.thing)
        if inspect.isfunction(one.thing) and not re.search(rf"\b{one.name}\b", known):
            missing.append(one.name)
        missing += [
            f"{one.name}.{name}"
            for name in one.methods
            if not re.search(
                rf"(?<!asyncio)\.{name}\b|def {name}\b", known + examples_of(getattr(one.thing, name))
            )
        ]
    assert missing == []
