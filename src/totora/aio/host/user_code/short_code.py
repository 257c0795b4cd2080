"""Reads the code of a call, to find out whether it may run on the event loop (docs/design/slow-calls.md). Nothing is executed."""

from __future__ import annotations

import ast
import builtins
import enum
import inspect
import linecache
import textwrap
from collections.abc import Iterable
from datetime import date, timedelta
from decimal import Decimal
from functools import partial
from types import (
    BuiltinFunctionType,
    FunctionType,
    GetSetDescriptorType,
    MemberDescriptorType,
    MethodDescriptorType,
    NoneType,
    WrapperDescriptorType,
)
from typing import Any, Final, get_args

from msgspec import inspect as mi

from ....errors import NotYet
from ....machines.classes.call_types import CallType
from ....machines.classes.context import Context
from ....machines.classes.replicated import Replicated
from ....machines.classes.tables.store import stores_of
from ....machines.classes.waiting import not_yet
from ....machines.transactions.indexes.declaration import declarations_in, table_of
from ....machines.values.attributes import declarations_of, state_of
from ....schema.models import is_model
from ....schema.type_info import RecordInfo, children, classes_in, fields_of, type_info
from .program import Walk, default_factories, is_library, is_reserved
from .references import names_in, variables_of, wrapped_by

METHODS_MAX: Final = 8
"""A short call uses at most this many methods of its object."""

CONSTANTS: Final = (NoneType, bool, int, float, str, bytes, Decimal, date, timedelta)
_FUNCTIONS: Final = (
    *(abs, all, any, bool, dict, divmod, float, frozenset, int, isinstance, len, list, max, min),
    *(round, set, sorted, str, sum, tuple, Decimal, NotYet),
)
_INDIRECT: Final = ("format", "format_map", "encode", "decode", "strptime")
"""These methods look up attributes that only a text names, or run codecs and parsers that are written in Python."""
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
"""The only methods of values that a command may call. It has no time limit on the event loop, so doubt must mean a thread."""
_ACCESS_HOOKS: Final = ("__getattribute__", "__setattr__", "__delattr__")
_WRAPPERS: Final = (property, classmethod, staticmethod, enum.property)
_BUILT_IN_MEMBERS: Final = (
    *(MemberDescriptorType, GetSetDescriptorType, MethodDescriptorType, WrapperDescriptorType),
    type(vars(inspect.Attribute)["name"]),
)
"""Slots, fields of named tuples, and methods of built-in types."""
_FIXED_TYPES: Final = (
    *(
        mi.NoneType,
        mi.BoolType,
        mi.IntType,
        mi.FloatType,
        mi.StrType,
        mi.BytesType,
        mi.DecimalType,
        mi.UUIDType,
    ),
    *(mi.DateTimeType, mi.DateType, mi.TimeType, mi.TimeDeltaType, mi.EnumType, mi.LiteralType),
    *(mi.UnionType, mi.TupleType, mi.Metadata),
)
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
    """Whether the call only uses single rows or attributes, and runs no code that could loop or wait. False if in doubt.

    It may still spend time in built-in functions on those rows. They hold the interpreter's lock, so a thread would not help.
    """
    code = _ShortCode(kind.replica, writes=kind.method.changes)
    try:
        code.add_types(kind.message, kind.returns)
        code.add_function(kind.method.function)
        code.require_passive_classes()
    except Exception:  # Besides `_MayBeSlow`, a look at unusual code or objects may raise anything.
        return False
    return True


class _MayBeSlow(Exception):
    pass


def _require(holds: object) -> None:
    if not holds:
        raise _MayBeSlow


def _has_fixed_shape(info: mi.Type, outer: tuple[mi.Type, ...] = ()) -> bool:
    """Whether the type limits the number of values inside one of its values."""
    if not isinstance(info, (*_FIXED_TYPES, RecordInfo)) or any(info is each for each in outer):
        return False
    return all(_has_fixed_shape(inner, (*outer, info)) for inner in children(info))


class _ShortCode:
    """Accepts a small part of Python: no loops, no functions as values, and no table as a value.

    So all values are data from rows, arguments and constants. Their classes must not bring in code of the user.

    writes: it is a command. Its commit goes through each value in Python, so its types must not contain collections.
    """

    def __init__(self, replica: Replicated, *, writes: bool) -> None:
        self._replica: Final = replica
        self._writes: Final = writes
        self._functions = 0
        self._classes: Final[set[type]] = set()
        self._attributes: Final[set[str]] = set()
        """The names that the code looks up in values."""

    def add_types(self, *hints: Any) -> None:
        self._classes.update(each for hint in hints for each in classes_in(hint))
        if self._writes:
            _require(all(_has_fixed_shape(type_info(hint)) for hint in hints))

    def add_function(self, function: object) -> None:
        self._functions += 1
        if type(function) is not FunctionType or self._functions > METHODS_MAX:
            raise _MayBeSlow
        # `inspect.getsource` would look at all modules. The file may have changed since it was imported.
        code = function.__code__
        lines = linecache.getlines(code.co_filename, function.__globals__)[code.co_firstlineno - 1 :]
        source = textwrap.dedent("".join(inspect.getblock(lines)))
        definition = ast.parse(source).body[0]
        if not isinstance(definition, ast.FunctionDef) or definition.name != code.co_name:
            raise _MayBeSlow
        _require(all(name in source for name in names_in(code)))
        defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
        _require(function.__code__.co_argcount and all(map(self._is_data, defaults)))
        for statement in definition.body:
            self._visit(statement, function)

    def _visit(self, node: ast.AST, function: FunctionType) -> None:
        for child in self._children(node, function):
            self._visit(child, function)

    def _children(self, node: ast.AST, function: FunctionType) -> Iterable[ast.AST]:
        """Check a node. Returns the parts of it that are still to be checked."""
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
                _require(_global(function, name) is len)
            case ast.Call(ast.Attribute(ast.Name(name), method), arguments, keywords) if name == own:
                self.add_function(inspect.getattr_static(self._replica, method, None))
                return (*arguments, *keywords)
            case ast.Attribute(ast.Attribute(ast.Name(name), events), "position") if name == own and (
                events in declarations_of(type(self._replica))
            ):
                pass
            case ast.Attribute(ast.Call(ast.Name(kind), [ast.Name(name)], []), "now") if name == own:
                _require(_global(function, kind) is Context)
            case ast.Attribute(ast.Name(name), attribute, use) if name == own and self._allows(use):
                self._add_attribute(attribute)
            case ast.Call(ast.Name(name), arguments, keywords):
                if (called := _global(function, name)) is not_yet:
                    return (*arguments[1:], *keywords)
                _require(any(called is each for each in _FUNCTIONS) or self._is_class(called))
                _require(called is not str or len(arguments) + len(keywords) < 2)  # The second is a codec.
                return (*arguments, *keywords)
            case ast.Call(called) if not isinstance(called, ast.Attribute):
                raise _MayBeSlow
            case ast.Call(ast.Attribute(_, method)) if self._writes and method not in _COMMAND_METHODS:
                raise _MayBeSlow
            case ast.Name(name):
                is_local = name in function.__code__.co_varnames
                _require(name != own and (is_local or self._is_settled(_global(function, name))))
            case ast.Pow() | ast.LShift():  # A small operand can make them take hours.
                raise _MayBeSlow
            case ast.keyword(None):  # It may hide any arguments.
                raise _MayBeSlow
            case ast.List() | ast.Set() | ast.Dict() if self._writes:
                raise _MayBeSlow
            case ast.AnnAssign(target, _, value):
                return (target,) if value is None else (target, value)
            case _:
                _require(isinstance(node, _STATEMENTS + _EXPRESSIONS))
                if isinstance(node, ast.Attribute):
                    _require(node.attr not in _INDIRECT)
                    self._attributes.add(node.attr)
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
            _require(store.keys is None)
            self.add_types(state_of(type(self._replica)).attributes[name].hint)
        elif not self._replica.__totora_transactional__ and name in (
            state := state_of(type(self._replica)).attributes
        ):
            self.add_types(state[name].hint)
        elif name not in ("program_version", "log_age_ns"):
            _require(self._is_settled(inspect.getattr_static(self._replica, name, self)))

    def _is_settled(self, value: object) -> bool:
        """Like `_is_data`, for a variable. One that is None may get a client or a function later."""
        return value is not None and self._is_data(value)

    def _is_data(self, value: object) -> bool:
        return type(value) in CONSTANTS or self._is_class(value)

    def _is_class(self, value: object) -> bool:
        """Whether this is the class of an error, a record or an enum."""
        if not isinstance(value, type) or not (
            issubclass(value, Exception) or fields_of(value) or classes_in(value)
        ):
            return False
        self._classes.add(value)
        self.add_types(*(() if issubclass(value, Exception) else (value,)))
        return True

    def require_passive_classes(self) -> None:
        """Special methods, validators, factories and descriptors of fields are called implicitly.

        Other code runs if the call names it.
        """
        for base in type(self._replica).__mro__:
            _require(
                all(self._is_passive_member(vars(base)[name]) for name in _ACCESS_HOOKS if name in vars(base))
            )
        for kind in self._classes:
            _require(not (is_model(kind) and Walk([kind]).functions))
            _require(all(map(self._is_passive_factory, default_factories(kind))))
            _require(self._attributes.isdisjoint(getattr(kind, "__private_attributes__", ())))
            fields = {name for base in kind.__mro__ for name in inspect.get_annotations(base)}
            metaclass: type = type(kind)
            for base in (
                each for each in (*kind.__mro__, *metaclass.__mro__) if not is_library(each.__module__)
            ):
                for name, member in vars(base).items():
                    is_descriptor = name in fields and hasattr(type(member), "__set__")
                    if is_descriptor or name in self._attributes or _is_special_method(name, member):
                        _require(self._is_passive_member(member))

    def _is_passive_member(self, member: Any) -> bool:
        """Whether this is known to bring in no code of the user, neither by itself nor through its attributes."""
        kind: type = type(member)
        if kind is FunctionType:
            return _is_library_code(member)
        if kind in (tuple, frozenset):
            return all(map(self._is_passive_member, member))
        if kind in _WRAPPERS:
            return all(map(self._is_passive_member, wrapped_by(member)))
        if (
            kind is BuiltinFunctionType
        ):  # Enums keep the `__new__` of their values. `time.sleep` has this type too.
            return bool(member.__name__ == "__new__")
        if issubclass(kind, type):
            return member in self._classes or member in (*_FUNCTIONS, *CONSTANTS, object)
        if issubclass(kind, enum.Enum):
            return kind in self._classes and self._is_passive_member(member._value_)
        return kind in CONSTANTS or kind in _BUILT_IN_MEMBERS

    def _is_passive_factory(self, factory: object) -> bool:
        """The classes of the fields are checked by themselves."""
        return factory is None or any(factory is each for each in (*_FUNCTIONS, *CONSTANTS, *self._classes))


def _is_special_method(name: str, member: object) -> bool:
    """Whether Python could run this implicitly. Other reserved names hold data, and only `inspect` reads a signature."""
    return (
        is_reserved(name)
        and name != "__signature__"
        and (callable(member) or hasattr(type(member), "__get__"))
    )


def _is_library_code(function: FunctionType) -> bool:
    """A decorator of a library, such as `contextmanager`, may wrap code of the user."""
    is_generated = function.__code__.co_filename.startswith("<") or function.__name__.startswith("__annotate")
    package = str(function.__globals__.get("__name__")).partition(".")[0]
    wrapped = vars(function).get("__wrapped__")
    return (is_generated or is_library(package) or package == "pydantic") and (
        type(wrapped) is not FunctionType or _is_library_code(wrapped)
    )


def _global(function: FunctionType, name: str) -> object:
    """The value of a name that is no local variable."""
    _require(name not in function.__code__.co_varnames)
    value = variables_of(function).get(
        name, function.__globals__.get(name, getattr(builtins, name, function))
    )
    _require(value is not function)
    return value
