"""Detects code that depends on the order of a set. The code is compiled again, with a check at each iteration:

    for name in self.waiting:       becomes       for name in check_order(self.waiting):

The hash of a string depends on PYTHONHASHSEED, and the hash of a plain object on its address, so a set of them has a different
order on every replica. The order of a set of numbers depends on earlier additions and removals, which a replica that started with
a snapshot does not know.

Every iteration over a set is an error, unless the result does not depend on the order (`ANY_ORDER`, `in`, other sets). `min`,
`max` and `sorted` with a key are errors if keys are equal. Some cases are not detected, such as text made from a whole set. Two
runs with different PYTHONHASHSEEDs detect those.

A command that only the leader executes is not checked. If it uses the order of a set, another process needs the same
PYTHONHASHSEED to replay the run.
"""

import ast
import sys
import warnings
from collections.abc import Callable, Iterator
from itertools import pairwise
from types import CodeType
from typing import Any, Final

from .guard import current_loop, is_run_once, report

ANY_ORDER: Final = frozenset(
    (
        "all", "any", "frozenset", "len", "max", "min", "set", "sorted", "sum",
        ".difference", ".difference_update", ".intersection", ".intersection_update", ".isdisjoint", ".issubset", ".issuperset",
        ".symmetric_difference", ".symmetric_difference_update", ".union", ".update",
    )
)  # fmt: skip
"""Functions whose result does not depend on the order of their input. With a dot: methods, and functions of modules."""

IN_ORDER: Final = frozenset(
    (
        "chain", "deque", "dict", "enumerate", "filter", "iter", "list", "map", "tuple", "zip",
        ".chain", ".deque", ".extend", ".extendleft", ".from_iterable", ".fromkeys", ".join",
    )
)  # fmt: skip
"""Functions that iterate over their input, and whose result depends on its order."""

NO_SET: Final = (
    ast.Constant, ast.JoinedStr, ast.Tuple, ast.List, ast.Dict, ast.ListComp, ast.DictComp, ast.GeneratorExp, ast.Starred,
)  # fmt: skip


# -- the checks


def check_order[T](members: T) -> T:
    """Return `members`, over which the code iterates. Raises NondeterminismError if their order differs between processes."""
    __tracebackhide__ = True
    if (kind := _unordered(members)) is not None:
        _report(
            f"goes through a set of {kind} in its order",
            "go through sorted(...) of it, or keep a dict instead of the set",
        )
    return members


def check_ties(function: Callable[..., Any], members: Any, /, **options: Any) -> Any:
    """Call `min`, `max` or `sorted`. Raises NondeterminismError if the order of a set decides between members with equal keys."""
    __tracebackhide__ = True
    key = options.get("key")
    if key is not None and function in (min, max, sorted) and (kind := _unordered(members)) is not None:
        keys = sorted(map(key, members), reverse=function is max)
        if any(one == other for one, other in pairwise(keys if function is sorted else keys[:2])):
            does = f"takes members with equal keys in the order of a set of {kind}"
            _report(does, "let the key tell them apart: key=lambda one: (..., one)")
    return function(members, **options)


def _report(does: str, instead: str) -> None:
    __tracebackhide__ = True
    report(sys._getframe(2), does, "the order of a set", instead)


def _unordered(members: object) -> str | None:
    """Return the name of the members' type if `members` is a set whose order could make replicas differ, or None."""
    if not isinstance(members, (set, frozenset)) or len(members) < 2 or current_loop() is None:
        return None
    if is_run_once():
        return None
    if type(members).__iter__ not in (set.__iter__, frozenset.__iter__):
        # A subclass of `set` with its own `__iter__` defines its own order.
        return None
    return type(next(iter(members))).__qualname__


# -- where checks are inserted


class _CheckInserter(ast.NodeTransformer):
    """Inserts the checks, from the outside in: outer expressions determine whether the order of the inner ones matters."""

    def __init__(self) -> None:
        self._free: set[ast.AST] = set()
        """The nodes of the syntax tree in which the order of a set does not matter, and which so need no check."""

    def visit(self, node: ast.AST) -> Any:
        # Assertions get no checks, because the order of a set affects only their message.
        if isinstance(node, ast.Assert):
            return node
        if node in self._free or _has_no_order(node):
            self._free.update(_sources(node))
        else:
            _check_iteration(node)
        match node:
            case ast.Call(func=ast.Name(id="max" | "min" | "sorted"), args=[members], keywords=[_, *_]):
                node.func, node.args = _placeholder(check_ties, node.func), [node.func, members]
            case _:
                pass
        return self.generic_visit(node)


def _called(node: ast.Call) -> str:
    match node.func:
        case ast.Name(id=name):
            return name
        case ast.Attribute(attr=name):
            return f".{name}"
        case _:
            return ""


def _has_no_order(node: ast.AST) -> bool:
    match node:
        case ast.Set() | ast.SetComp() | ast.Compare(ops=[ast.In() | ast.NotIn()]):
            return True
        case ast.Call():
            return _called(node) in ANY_ORDER
        case _:
            return False


def _sources(node: ast.AST) -> list[Any]:
    """Return the syntax nodes that supply the members of this one.

    If its order does not matter, neither does theirs.
    """
    match node:
        case ast.ListComp() | ast.SetComp() | ast.GeneratorExp() | ast.DictComp():
            return node.generators
        case ast.comprehension():
            return [node.iter]
        case ast.List() | ast.Tuple() | ast.Set():
            return [one for one in node.elts if isinstance(one, ast.Starred)]
        case ast.Starred():
            return [node.value]
        case ast.Call() if _called(node) in ANY_ORDER or _called(node) in IN_ORDER:
            return node.args
        case ast.Compare():
            return node.comparators
        case ast.BinOp():
            return [node.left, node.right]
        case ast.IfExp():
            return [node.body, node.orelse]
        case _:
            return []


def _check_iteration(node: ast.AST) -> None:
    match node:
        case ast.For() | ast.comprehension():
            node.iter = _checked(node.iter)
        case (
            ast.YieldFrom()
            | ast.Starred(ctx=ast.Load())
            | ast.Assign(targets=[ast.Tuple() | ast.List()])
            | ast.AugAssign(op=ast.Add())
        ):
            node.value = _checked(node.value)
        case ast.Call(func=ast.Attribute(attr="pop") as method, args=[]):
            method.value = _checked(method.value)
        case ast.Call() if _called(node) in IN_ORDER:
            node.args = list(map(_checked, node.args))
        case _:
            pass


def _checked(node: ast.expr) -> ast.expr:
    if isinstance(node, NO_SET):
        return node
    return ast.copy_location(ast.Call(_placeholder(check_order, node), [node], []), node)


# -- code with checks

_CHECKS: Final[dict[object, Callable[..., Any]]] = {
    f"<totora: {check.__name__}>": check for check in (check_order, check_ties)
}


def _placeholder(check: Callable[..., Any], where: ast.expr) -> ast.expr:
    """Return a constant that stands for the function `check` in a syntax tree, until `_filled` replaces it.

    The tree cannot contain the function itself, and a name would have to be added to the user's module.
    """
    return ast.copy_location(ast.Constant(f"<totora: {check.__name__}>"), where)


def _filled(code: CodeType) -> CodeType:
    def fill(constant: object) -> object:
        if isinstance(constant, CodeType):
            return _filled(constant)
        return _CHECKS.get(constant, constant) if isinstance(constant, str) else constant

    return code.replace(co_consts=tuple(map(fill, code.co_consts)))


def compile_with_checks(
    text: str, file: str, finish: Callable[[ast.Module], object] = lambda tree: None
) -> dict[CodeType, CodeType]:
    """Map the code of each function of a module to the same code with checks. Line numbers do not change.

    finish: a function that makes further changes to the tree before it is compiled.

    Raises SyntaxError and ValueError, as `compile` does.
    """
    with warnings.catch_warnings():
        # Ignore the compiler's warnings. The import of the module has already shown its own, and each call of a
        # `_placeholder` constant would add one.
        warnings.simplefilter("ignore")
        plain, checked = ast.parse(text), _CheckInserter().visit(ast.parse(text))
        finish(plain)
        finish(checked)
        one, other = (compile(tree, file, "exec", dont_inherit=True) for tree in (plain, checked))
    return {one: other for one, other in _pairs(one, _filled(other)) if one != other}


def _pairs(one: CodeType, other: CodeType) -> Iterator[tuple[CodeType, CodeType]]:
    yield one, other
    inner = (
        [constant for constant in code.co_consts if isinstance(constant, CodeType)] for code in (one, other)
    )
    for pair in zip(*inner, strict=True):
        yield from _pairs(*pair)
