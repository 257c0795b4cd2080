"""Reads the code of a query, to find out what it may do (docs/design/slow-calls.md). Nothing is executed."""

from __future__ import annotations

import ast
import builtins
import enum
import inspect
import linecache
import textwrap
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import date, timedelta
from decimal import Decimal
from functools import cache, partial
from itertools import islice
from types import (
    BuiltinFunctionType,
    CodeType,
    FunctionType,
    GetSetDescriptorType,
    MemberDescriptorType,
    MethodDescriptorType,
    MethodType,
    ModuleType,
    NoneType,
    WrapperDescriptorType,
)
from typing import Any, Final

from ...errors import NotYet
from ...machines.bytecode import instructions
from ...machines.call_types import CallType
from ...machines.context import Context
from ...machines.encoding.state import declarations_of, state_of
from ...machines.indexes.declaration import declarations_in, table_of
from ...machines.replicated import Call, Replicated
from ...machines.tables.store import stores_of
from ...machines.waiting import not_yet
from ...schema.models import is_model
from ...schema.type_info import classes_in, fields_of
from .program import Walk, default_factories, is_library, is_of_user, is_reserved, names_in, wrapped_by

METHODS_MAX: Final = 8
"""A short query calls at most this many methods of its object."""

VALUES_MAX: Final = 20_000
"""A query that refers to more values is assumed to use plain objects."""

ITEMS_MAX: Final = 256
"""The items of a container that are searched for objects."""

_GLOBAL_LOADS: Final = frozenset(("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS", "IMPORT_FROM"))
_CONSTANTS: Final = (NoneType, bool, int, float, str, bytes, Decimal, date, timedelta)
_FUNCTIONS: Final = (
    *(abs, all, any, bool, dict, divmod, float, frozenset, int, isinstance, len, list, max, min),
    *(round, set, sorted, str, sum, tuple, Decimal, NotYet),
)
_FORMATTING: Final = ("format", "format_map")
"""These methods look up attributes that only a text names."""
_WRAPPERS: Final = (property, classmethod, staticmethod, enum.property)
_BUILT_IN_MEMBERS: Final = (
    *(MemberDescriptorType, GetSetDescriptorType, MethodDescriptorType, WrapperDescriptorType),
    type(vars(inspect.Attribute)["name"]),
)
"""Slots, fields of named tuples, and methods of built-in types."""
_STATEMENTS: Final = (
    ast.Return,
    ast.If,
    ast.Raise,
    ast.Assign,
    ast.AugAssign,
    ast.Expr,
    ast.Assert,
    ast.Pass,
)
_EXPRESSIONS: Final = (
    *(ast.BinOp, ast.BoolOp, ast.UnaryOp, ast.IfExp, ast.NamedExpr, ast.Compare, ast.Call, ast.keyword),
    *(ast.Constant, ast.JoinedStr, ast.FormattedValue, ast.Tuple, ast.List, ast.Set, ast.Dict),
    *(ast.Subscript, ast.Slice, ast.Attribute, ast.Try, ast.ExceptHandler),
    *(ast.expr_context, ast.operator, ast.boolop, ast.unaryop, ast.cmpop),
)


# -- short queries


def is_short(kind: CallType) -> bool:
    """Whether the query only looks up single rows or attributes, and runs no code that could loop or wait. False if in doubt.

    It may still spend time in built-in functions on those rows. They hold the interpreter's lock, so a thread would not help.
    """
    code = _ShortCode(kind.replica)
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


class _ShortCode:
    """Accepts a small part of Python: no loops, no functions as values, and no table as a value.

    So all values are data from rows, arguments and constants. Their classes must not bring in code of the user.
    """

    def __init__(self, replica: Replicated) -> None:
        self._replica: Final = replica
        self._functions = 0
        self._classes: Final[set[type]] = set()
        self._attributes: Final[set[str]] = set()
        """The names that the code looks up in values."""

    def add_types(self, *hints: Any) -> None:
        self._classes.update(each for hint in hints for each in classes_in(hint))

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
            case ast.Subscript(value, key, ast.Load()) if table(value):
                return (key,)
            case ast.Compare(key, [ast.In() | ast.NotIn()], [value]) if table(value):
                return (key,)
            case ast.Call(ast.Attribute(value, "get"), arguments, []) if table(value):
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
            case ast.Attribute(ast.Name(name), attribute, ast.Load()) if name == own:
                self._add_attribute(attribute)
            case ast.Call(ast.Name(name), arguments, keywords):
                if (called := _global(function, name)) is not_yet:
                    return (*arguments[1:], *keywords)
                _require(any(called is each for each in _FUNCTIONS) or self._is_data(called))
                return (*arguments, *keywords)
            case ast.Call(called) if not isinstance(called, ast.Attribute):
                raise _MayBeSlow
            case ast.Name(name):
                is_local = name in function.__code__.co_varnames
                _require(name != own and (is_local or self._is_data(_global(function, name))))
            case ast.Pow() | ast.LShift():  # A small operand can make them take hours.
                raise _MayBeSlow
            case ast.AnnAssign(target, _, value):
                return (target,) if value is None else (target, value)
            case _:
                _require(isinstance(node, _STATEMENTS + _EXPRESSIONS))
                if isinstance(node, ast.Attribute):
                    _require(node.attr not in _FORMATTING)
                    self._attributes.add(node.attr)
                return ast.iter_child_nodes(node)
        return ()

    def _is_table(self, function: FunctionType, node: ast.AST) -> bool:
        match node:
            case ast.Attribute(ast.Name(name), attribute) if name == function.__code__.co_varnames[0]:
                store = stores_of(self._replica).get(attribute)
                if store is not None and store.keys is not None:
                    self.add_types(state_of(type(self._replica)).attributes[attribute].hint)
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
            _require(self._is_data(inspect.getattr_static(self._replica, name, self)))

    def _is_data(self, value: object) -> bool:
        """Whether this is a constant, or the class of an error, a record or an enum."""
        if isinstance(value, type) and (
            issubclass(value, Exception) or fields_of(value) or classes_in(value)
        ):
            self._classes.add(value)
            self.add_types(*(() if issubclass(value, Exception) else (value,)))
            return True
        return type(value) in _CONSTANTS

    def require_passive_classes(self) -> None:
        """Special methods, validators, factories and descriptors of fields are called implicitly.

        Other code runs if the query names it.
        """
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
            return member in self._classes or member in (*_FUNCTIONS, *_CONSTANTS, object)
        if issubclass(kind, enum.Enum):
            return kind in self._classes and self._is_passive_member(member._value_)
        return kind in _CONSTANTS or kind in _BUILT_IN_MEMBERS

    def _is_passive_factory(self, factory: object) -> bool:
        """The classes of the fields are checked by themselves."""
        return factory is None or any(factory is each for each in (*_FUNCTIONS, *_CONSTANTS, *self._classes))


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
    value = _variables(function).get(name, function.__globals__.get(name, getattr(builtins, name, function)))
    _require(value is not function)
    return value


def _variables(function: FunctionType) -> dict[str, object]:
    """The variables of a closure."""
    found: dict[str, object] = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # The cell is empty.
            found[name] = cell.cell_contents
    return found


# -- queries that use objects without rows


def may_use_plain_objects(kind: CallType) -> bool:
    """Whether the query refers to a plain or ready-made object, through any of the names in the code that it refers to."""
    try:
        return _refers_to_plain_object(kind)
    except Exception:  # A look at an unusual object may raise anything.
        return True


def _refers_to_plain_object(kind: CallType) -> bool:
    is_own = cache(
        partial(
            is_of_user, packages={each.__module__.partition(".")[0] for each in type(kind.replica).__mro__}
        )
    )
    names: set[str] = set()
    owners: dict[int, object] = {}
    seen: dict[int, object] = {}
    waiting: list[object] = [kind.replica, kind.method.function]
    while waiting:
        while waiting:
            value = waiting.pop()
            if type(value) in _CONSTANTS or id(value) in seen:
                continue
            seen[id(value)] = value
            if len(seen) > VALUES_MAX or _is_plain(value):
                return True
            if type(value) is FunctionType:
                waiting += _used_by(value, names, is_own)
            else:
                waiting += _parts_of(value)
                owners[id(value)] = value
        members = (each for owner in owners.values() for each in _members(owner, names, is_own))
        waiting = [each for each in members if type(each) not in _CONSTANTS and id(each) not in seen]
    return False


def _is_plain(value: Any) -> bool:
    """`isinstance` would make a lazy proxy load its target."""
    kind: type = type(value)
    if issubclass(kind, Replicated):
        return not kind.__totora_transactional__
    return kind.__module__.startswith("totora.objects.") and hasattr(kind, "replicated")


def _used_by(function: FunctionType, names: set[str], is_own: Callable[[str], bool]) -> Iterator[object]:
    yield from _variables(function).values()
    if is_own(str(function.__globals__.get("__name__"))):
        names.update(names_in(function.__code__))
        yield from map(function.__globals__.get, _globals_in(function.__code__))
        yield from (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())


def _globals_in(code: CodeType) -> Iterator[str]:
    """The names that the code loads from its module, or imports. An attribute with the same name is something else."""
    yield from (each.argval for each in instructions(code) if each.opname in _GLOBAL_LOADS)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _globals_in(constant)


def _parts_of(value: Any) -> Iterable[object]:
    kind: type = type(value)
    if issubclass(kind, dict | list | tuple | set | frozenset):
        return list(islice(dict.values(value) if issubclass(kind, dict) else value, ITEMS_MAX))
    if issubclass(kind, Call):
        return value._owner, value._method.function
    if kind is MethodType:
        return value.__self__, value.__func__
    if kind is partial:
        return value.func, value.args, value.keywords
    return list(wrapped_by(value))


def _members(owner: Any, names: set[str], is_own: Callable[[str], bool]) -> Iterator[object]:
    """The attributes with these names, and the special methods that Python may call."""
    kind: type = owner if issubclass(type(owner), type) else type(owner)
    scopes: list[Mapping[str, object]] = [vars(each) for each in kind.__mro__ if is_own(str(each.__module__))]
    if not issubclass(kind, Replicated):
        yield from (each for scope in scopes for name, each in scope.items() if _is_special(name, each))
    if kind is not owner and (kind is not ModuleType or is_own(owner.__name__)):
        with suppress(AttributeError):
            scopes.append(object.__getattribute__(owner, "__dict__"))
        for name in names.intersection(getattr(kind, "__slots__", ())):
            with suppress(AttributeError):
                yield object.__getattribute__(owner, name)
    yield from (scope[name] for scope in scopes for name in names if name in scope)


def _is_special(name: str, member: object) -> bool:
    return is_reserved(name) and type(member) is FunctionType
