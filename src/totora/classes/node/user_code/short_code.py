"""Reads the code of a call, to find out whether it may run on the event loop (docs/appendix/design/execution.md).

Nothing is executed.
"""

import ast
import builtins
import inspect
from collections.abc import Iterable
from decimal import Decimal
from enum import Enum
from functools import partial
from types import FunctionType
from typing import Any, Final, get_args

from msgspec import inspect as mi

from ....errors import NotYet
from ....schema.type_info import RecordInfo, children, fields_of, type_info
from ....state.fingerprint.references import variables_of
from ....state.machine.waking import not_yet
from ...declaring.call_types import CallType
from ...declaring.context import Context
from ...declaring.replicated import Replicated
from ...declaring.tables.store import stores_of
from ...transactions.indexes.declaration import declarations_in, table_of
from ...values.attributes import declarations_of, state_of
from .core_schemas import Unproven
from .loaded_source import definition_of
from .passive import CONSTANTS, SCALAR_TYPES, Proof, require

METHODS_MAX: Final = 8
"""A call may run on the event loop only if it uses at most this many methods of its object."""

_FUNCTIONS: Final = (
    *(abs, all, any, bool, dict, divmod, float, frozenset, int, isinstance, len, list, max, min),
    *(round, set, sorted, str, sum, tuple, Decimal, NotYet),
)
_INDIRECT: Final = ("format", "format_map", "encode", "decode", "strptime")
"""The methods that a call must not use if it is to run on the event loop.

They look up attributes that only a text names, or run codecs and parsers that are written in Python.
"""
_COMMAND_METHODS: Final = (
    *(
        "lower",
        "upper",
        "casefold",
        "strip",
        "startswith",
        "endswith",
        "removeprefix",
        "removesuffix",
        "replace",
    ),
    *("date", "isoformat", "timestamp", "total_seconds", "quantize", "_replace"),
)
"""The only methods of values that a command may call if it is to run on the event loop.

A command has no time limit on the event loop, so any doubtful one must get a thread.
"""
_ACCESS_HOOKS: Final = ("__getattribute__", "__setattr__", "__delattr__")
_FIXED_TYPES: Final = (*SCALAR_TYPES, mi.UnionType, mi.TupleType, mi.Metadata)
_STATEMENTS: Final = (
    ast.Return,
    ast.If,
    ast.Raise,
    ast.Assign,
    ast.AugAssign,
    ast.Expr,
    ast.Assert,
    ast.Pass,
    ast.Delete,
)
_EXPRESSIONS: Final = (
    *(ast.BinOp, ast.BoolOp, ast.UnaryOp, ast.IfExp, ast.NamedExpr, ast.Compare, ast.Call, ast.keyword),
    *(ast.Constant, ast.JoinedStr, ast.FormattedValue, ast.Tuple, ast.List, ast.Set, ast.Dict),
    *(ast.Subscript, ast.Slice, ast.Attribute, ast.Try, ast.ExceptHandler),
    *(ast.expr_context, ast.operator, ast.boolop, ast.unaryop, ast.cmpop),
)


def is_short(kind: CallType) -> bool:
    """Whether the call only uses single rows or attributes, and runs no code that could loop or wait.

    False if in doubt.

    It may still spend time in built-in functions on those rows. They hold the interpreter's lock, so a thread would not
    help.
    """
    code = _ShortCode(kind.replica, writes=kind.method.changes)
    try:
        code.add_types(kind.message, kind.returns)
        code.add_function(kind.method.function)
    except Exception:  # Besides `Unproven`, a look at unusual code or objects may raise anything.
        return False
    return code.proof.holds()


def _has_fixed_shape(info: mi.Type, outer: tuple[mi.Type, ...] = ()) -> bool:
    """Whether the type limits the number of values inside one of its values."""
    if not isinstance(info, (*_FIXED_TYPES, RecordInfo)) or any(info is each for each in outer):
        return False
    return all(_has_fixed_shape(inner, (*outer, info)) for inner in children(info))


class _ShortCode:
    """Checks that a method is quick enough for the event loop.

    It accepts a small part of Python: no loops, no functions as values, and no table as a value.

    So all values are data from rows, arguments and constants. `proof` collects them, because using them must run no
    code of the user.

    writes: it is a command. Its commit goes through each value in Python, so its types must not contain collections.
    """

    def __init__(self, replica: Replicated, *, writes: bool) -> None:
        self._replica: Final = replica
        self._writes: Final = writes
        self._functions = 0
        self.proof: Final = Proof()
        for base in type(replica).__mro__:
            self.proof.members.extend(vars(base)[name] for name in _ACCESS_HOOKS if name in vars(base))

    def add_types(self, *hints: Any) -> None:
        self.proof.hints.extend(hints)
        if self._writes:
            require(all(_has_fixed_shape(type_info(hint)) for hint in hints))

    def add_function(self, function: object) -> None:
        self._functions += 1
        if type(function) is not FunctionType or self._functions > METHODS_MAX:
            raise Unproven
        definition = definition_of(function)
        defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
        require(function.__code__.co_argcount and all(map(self._is_data, defaults)))
        for statement in definition.body:
            self._visit(statement, function)

    def _visit(self, node: ast.AST, function: FunctionType) -> None:
        for child in self._children(node, function):
            self._visit(child, function)

    def _children(self, node: ast.AST, function: FunctionType) -> Iterable[ast.AST]:
        """Check a node of the syntax tree, and return its unchecked children.

        Raises Unproven if it may loop or wait.
        """
        own, table = function.__code__.co_varnames[0], partial(self._is_table, function)
        match node:
            case ast.Subscript(value, key, use) if self._allows(use) and table(value):
                return (key,)
            case ast.Compare(key, [ast.In() | ast.NotIn()], [value]) if table(value):
                return (key,)
            case ast.Call(ast.Attribute(value, "get" | "pop" | "setdefault"), arguments, []) if table(value):
                return arguments
            case ast.Call(
                ast.Attribute(ast.Call(ast.Attribute(value, "where"), arguments, []), "one"), [], []
            ) if self._is_index(function, value):
                return arguments
            case ast.Call(ast.Name("len" as name), [value], []) if table(value):
                require(_global(function, name) is len)
            case ast.Call(ast.Attribute(ast.Name(name), method), arguments, keywords) if name == own:
                self.add_function(inspect.getattr_static(self._replica, method, None))
                return (*arguments, *keywords)
            case ast.Attribute(ast.Attribute(ast.Name(name), events), "position") if name == own and (
                events in declarations_of(type(self._replica))
            ):
                pass
            case ast.Attribute(ast.Call(ast.Name(kind), [ast.Name(name)], []), "now") if name == own:
                require(_global(function, kind) is Context)
            case ast.Attribute(ast.Name(name), attribute, use) if name == own and self._allows(use):
                self._add_attribute(attribute)
            case ast.Call(ast.Name(name), arguments, keywords):
                if (called := _global(function, name)) is not_yet:
                    # `self` may be passed as a value only as the first argument of `not_yet`. Any other expression
                    # there could run code.
                    require(arguments and isinstance(arguments[0], ast.Name) and arguments[0].id == own)
                    return (*arguments[1:], *keywords)
                require(any(called is each for each in _FUNCTIONS) or self._is_class(called))
                # A second argument of `str` names a codec, which could run any code.
                require(called is not str or len(arguments) + len(keywords) < 2)
                return (*arguments, *keywords)
            case ast.Call(called) if not isinstance(called, ast.Attribute):
                raise Unproven
            case ast.Call(ast.Attribute(_, method)) if self._writes and method not in _COMMAND_METHODS:
                raise Unproven
            case ast.Name(name):
                is_local = name in function.__code__.co_varnames
                require(name != own and (is_local or self._is_settled(_global(function, name))))
            # `**` and `<<` can take hours even with small operands.
            case ast.Pow() | ast.LShift():
                raise Unproven
            case ast.keyword(None):  # `**` may hide any arguments.
                raise Unproven
            case ast.List() | ast.Set() | ast.Dict() if self._writes:
                raise Unproven
            # After `except ... as self`, that name would no longer mean the replicated object.
            case ast.ExceptHandler(name=name) if name == own:
                raise Unproven
            case ast.AnnAssign(target, _, value):  # A function does not evaluate the annotation.
                return (target,) if value is None else (target, value)
            case _:
                require(isinstance(node, _STATEMENTS + _EXPRESSIONS))
                if isinstance(node, ast.Attribute):
                    # A special attribute leads from a value to its class, and from there to any object.
                    require(node.attr not in _INDIRECT and not node.attr.startswith("__"))
                    self.proof.names.add(node.attr)
                return ast.iter_child_nodes(node)
        return ()

    def _allows(self, use: ast.expr_context) -> bool:
        return self._writes or isinstance(use, ast.Load)

    def _is_table(self, function: FunctionType, node: ast.AST) -> bool:
        match node:
            case ast.Attribute(ast.Name(name), attribute) if name == function.__code__.co_varnames[0]:
                store = stores_of(self._replica).get(attribute)
                if store is not None and store.keys is not None:
                    self.add_types(*get_args(state_of(type(self._replica)).attributes[attribute].hint))
                    return True
            case _:
                pass
        return False

    def _is_index(self, function: FunctionType, node: ast.AST) -> bool:
        kind = type(self._replica)
        match node:
            case ast.Attribute(owner, name) if name in (declared := declarations_in(kind)):
                return self._is_table(function, ast.Attribute(owner, table_of(kind, name, declared[name])))
            case _:
                return False

    def _add_attribute(self, name: str) -> None:
        if (store := stores_of(self._replica).get(name)) is not None:
            require(store.keys is None)
            self.add_types(state_of(type(self._replica)).attributes[name].hint)
        elif not self._replica.__totora_transactional__ and name in (
            state := state_of(type(self._replica)).attributes
        ):
            self.add_types(state[name].hint)
        elif name not in ("program_version", "log_age_ns"):
            require(self._is_settled(inspect.getattr_static(self._replica, name, self)))

    def _is_settled(self, value: object) -> bool:
        """Whether a variable's value is plain data, and can be expected to stay so.

        None does not count, because the program may later replace it with a client or a function.
        """
        return value is not None and self._is_data(value)

    def _is_data(self, value: object) -> bool:
        return type(value) in CONSTANTS or self._is_class(value)

    def _is_class(self, value: object) -> bool:
        """Whether this is the class of an error, a record or an enum."""
        if not isinstance(value, type) or not (issubclass(value, Exception | Enum) or fields_of(value)):
            return False
        self.proof.values.append(value)
        if not issubclass(value, Exception):
            self.add_types(value)
        return True


def _global(function: FunctionType, name: str) -> object:
    """Return the value of a name that is no local variable."""
    require(name not in function.__code__.co_varnames)
    value = variables_of(function).get(
        name, function.__globals__.get(name, getattr(builtins, name, function))
    )
    require(value is not function)
    return value
