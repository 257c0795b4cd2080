"""The code of the user that runs when a value is decoded: `__post_init__`, and the validators of attrs classes."""

import inspect
import re
import zlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cached_property, lru_cache
from tokenize import TokenError
from traceback import walk_tb
from types import (
    BuiltinFunctionType,
    CodeType,
    FunctionType,
    MemberDescriptorType,
    ModuleType,
    SimpleNamespace,
)
from typing import Any, Final

from ....schema.models import is_model
from ....schema.type_info import HOOKS, classes_in, fields_of
from ....state.fingerprint.program import describe, fingerprint_of, globals_named, is_of_user
from ....state.fingerprint.references import (
    each_once,
    enclosed_in,
    loaded_by,
    module_of,
    names_in,
    wrapped_by,
)

_USED_VALUES_MAX: Final = 10_000
"""The number of values and elements that `DecodingCode.fingerprint` describes one by one."""


class DecodingCode:
    """The code of the user that runs when values of one annotation are decoded.

    The validators of pydantic models are not included.

    classes: the classes that have such code.
    checksum: the same for the same source, in every process and version of Python, or 0 if there is no code. It leaves
        out constants, because it must equal that of earlier releases.
    """

    def __init__(self, hint: Any) -> None:
        found = {kind: _functions_of(kind) for kind in classes_in(hint) if not is_model(kind)}
        self._kinds: Final = list(found)
        self.classes: Final = [kind for kind, functions in found.items() if functions]
        self._owners: Final = {each.__code__: kind for kind in self.classes for each in found[kind]}
        texts = sorted({f"{kind.__name__} {_text_of(each)}" for kind in self.classes for each in found[kind]})
        self.checksum: Final = zlib.crc32(ascii(texts).encode()) if texts else 0

    @cached_property
    def fingerprint(self) -> int:
        """A checksum of the code and of the constants and helpers that it uses, or 0 if there is no code.

        If it uses anything else of the program, the fingerprint of the whole modules counts too.
        """
        if not self.classes:
            return 0
        facts = list(_facts_about(self.classes, self._kinds))
        modules = fingerprint_of(self._kinds) if None in facts else 0
        return zlib.crc32(ascii((self.checksum, modules, facts)).encode()) | 1

    @cached_property
    def settings(self) -> list[str | None]:
        """Describe the values that the code uses, including decimals, times and the attributes of settings objects.

        The environment can change those three without any edit of the source.

        `fingerprint` leaves them out, because it must equal that of earlier releases.
        """
        names = sorted({name for code in self._owners for name in names_in(code)})
        return list(_facts_about(self.classes, self._kinds, names))

    def rejection_in(self, error: BaseException | None) -> tuple[type, BaseException] | None:
        """Find the class whose code has caused an error of a decoder, and return it with the error that it raised.

        Returns None if no such code is the cause, so that the value has a wrong type.
        """
        for _ in range(10):  # The error is wrapped by msgspec, and by each model around the class.
            if error is None:
                break
            codes: Iterator[CodeType] = (frame.f_code for frame, _ in walk_tb(error.__traceback__))
            if kind := next(filter(None, map(self._owners.get, codes)), None):
                return kind, error
            error = error.__cause__ or error.__context__
        return None


def _functions_of(kind: type) -> list[FunctionType]:
    """Return the hooks and validators of a class, and the methods and functions of the user that they name."""
    validators = (field.validator for field in getattr(kind, "__attrs_attrs__", ()) if field.validator)
    waiting: list[Any] = [each if inspect.isfunction(each) else type(each).__call__ for each in validators]
    waiting += (vars(base).get(name) for base in kind.__mro__ for name in HOOKS)
    found: list[FunctionType] = []
    for member in each_once(waiting):
        waiting += wrapped_by(member)
        if type(member) is FunctionType:
            found.append(member)
            names = set(names_in(member.__code__))
            waiting += (vars(base).get(name) for base in kind.__mro__ for name in names)
            waiting += _functions_named(member, names)
    return [each for each in found if each.__name__ not in ("__init__", "__setattr__", "__eq__")]


def _facts_about(classes: list[type], kinds: list[type], names: Sequence[str] = ()) -> Iterator[str | None]:
    """Yield a text for each value that the hooks and validators of the classes use, or None if no text describes it.

    kinds: the classes whose methods and constants they can reach through fields.
    names: see `DecodingCode.settings`.
    """
    packages, seen = {kind.__module__.partition(".")[0] for kind in kinds}, dict[int, object]()
    waiting: list[Any] = [getattr(kind, name, None) for kind in classes for name in HOOKS]
    waiting += (field.validator for kind in classes for field in getattr(kind, "__attrs_attrs__", ()))
    for value in waiting:
        kind: Any = type(value)
        if len(waiting) > _USED_VALUES_MAX:
            yield None
            return
        if kind not in (tuple, frozenset) and (text := describe(value)):
            yield text
        elif id(value) in seen:
            continue
        elif kind is FunctionType:
            if is_of_user(module_of(value), packages):
                yield None if loaded_by(value.__code__, ("IMPORT_NAME",)) else _text_of(value)
                waiting += _used_by(value, kinds, packages)
            waiting += (*wrapped_by(value), *enclosed_in(value))
        elif kind in (tuple, list, dict):
            yield f"{len(value)} elements"
            waiting += value.items() if kind is dict else value
        elif kind in (set, frozenset):
            yield describe(frozenset(value)) if all(type(each) in (int, str) for each in value) else None
        elif kind is re.Pattern:
            waiting += value.pattern, value.flags
        elif names and kind in (Decimal, date, datetime, time, timedelta):
            yield str(value)
        elif names and _may_be_settings(value, packages):
            waiting += (*wrapped_by(value), *(_attribute(value, name) for name in names))
        elif issubclass(kind, type):
            is_neutral = issubclass(value, BaseException) or not is_of_user(value.__module__, packages)
            yield value.__name__ if is_neutral else None
        elif kind in (ModuleType, BuiltinFunctionType):
            yield value.__name__ if type(getattr(value, "__self__", inspect)) is ModuleType else None
        elif inner := [*wrapped_by(value), *enclosed_in(value)]:
            waiting += inner
        elif hasattr(kind, "__attrs_attrs__") and not is_of_user(kind.__module__, packages):
            # The value is an attrs instance from a library, such as a validator. Its class and fields describe it.
            waiting += kind, *(getattr(value, field.name) for field in value.__attrs_attrs__)
        else:
            yield None
        seen[id(value)] = value


def _may_be_settings(value: Any, packages: set[str]) -> bool:
    kind: type = value if issubclass(type(value), type) else type(value)
    return kind is SimpleNamespace or is_of_user(kind.__module__, packages)


def _attribute(owner: object, name: str) -> object:
    """Read an attribute without running code of the user. Returns None if it does not exist."""
    found = inspect.getattr_static(owner, name, None)
    with suppress(AttributeError, TypeError):
        return found.__get__(owner) if type(found) is MemberDescriptorType else found
    return None


def _used_by(function: FunctionType, kinds: list[type], packages: set[str]) -> Iterator[object]:
    """Yield the globals of a function, and what its names may mean in these classes and in the modules of the user."""
    scope, names = function.__globals__, list(dict.fromkeys(names_in(function.__code__)))
    used = list(globals_named(loaded_by(function.__code__), scope).values())
    modules: list[ModuleType] = []
    for value in used:
        yield value
        if type(value) is ModuleType and value not in modules and is_of_user(value.__name__, packages):
            modules.append(value)
            used += globals_named(names, vars(value)).values()
    for kind in kinds:
        for base in kind.__mro__:
            if is_of_user(base.__module__, packages):
                yield from (
                    vars(base)[name] for name in names if name in vars(base) and name not in fields_of(kind)
                )


def _functions_named(caller: FunctionType, names: set[str]) -> Iterator[FunctionType]:
    """Yield the functions of the user with these names in the globals of the caller, or in the modules among those."""
    packages = {module_of(caller).partition(".")[0]}
    waiting: list[Any] = [*globals_named(names, caller.__globals__).values(), *enclosed_in(caller)]
    for value in each_once(waiting):
        waiting += (*wrapped_by(value), *enclosed_in(value))
        if type(value) is ModuleType and is_of_user(value.__name__, packages):
            waiting += globals_named(names, vars(value)).values()
        elif type(value) is FunctionType and is_of_user(module_of(value), packages):
            yield value


@lru_cache(maxsize=1_024)
def _text_of(function: FunctionType) -> str:
    """Return the source of a function without indentation and comment lines.

    If there is no source, this describes the bytecode, which depends on the version of Python.
    """
    if not function.__code__.co_filename.startswith("<"):
        with suppress(OSError, SyntaxError, TokenError):
            lines = map(str.strip, inspect.getsourcelines(function.__code__)[0])
            return "\n".join(line for line in lines if line and not line.startswith("#"))
    return describe(function.__code__)
