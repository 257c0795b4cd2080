"""The code of the user that runs when a value is decoded: `__post_init__`, and the validators of attrs classes."""

from __future__ import annotations

import inspect
import zlib
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache, partial
from tokenize import TokenError
from traceback import walk_tb
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

from ...schema.models import is_model
from ...schema.type_info import classes_in
from .program import describe, is_of_user, names_in, wrapped_by

_HOOKS: Final = ("__post_init__", "__attrs_post_init__")


class DecodingCode:
    """That code for one annotation. Models are decoded without theirs.

    classes: the classes that have such code.
    checksum: the same for the same source, in every process and version of Python; 0: there is no code.
    """

    def __init__(self, hint: Any) -> None:
        found = {kind: _functions_of(kind) for kind in classes_in(hint) if not is_model(kind)}
        self.classes: Final = [kind for kind, functions in found.items() if functions]
        self._owners: Final = {each.__code__: kind for kind in self.classes for each in found[kind]}
        texts = sorted({f"{kind.__name__} {_text_of(each)}" for kind in self.classes for each in found[kind]})
        self.checksum: Final = zlib.crc32(ascii(texts).encode()) if texts else 0

    def rejection_in(self, error: BaseException | None) -> tuple[type, BaseException] | None:
        """The class whose code has caused an error of a decoder, and its own error; None: the type is wrong."""
        for _ in range(10):  # The error is wrapped by msgspec, and by each model around the class.
            if error is None:
                break
            codes: Iterator[CodeType] = (frame.f_code for frame, _ in walk_tb(error.__traceback__))
            if kind := next(filter(None, map(self._owners.get, codes)), None):
                return kind, error
            error = error.__cause__ or error.__context__
        return None


def _functions_of(kind: type) -> list[FunctionType]:
    """The hooks and validators of a class, and the methods and functions of the user that they name."""
    validators = (field.validator for field in getattr(kind, "__attrs_attrs__", ()) if field.validator)
    waiting: list[Any] = [each if inspect.isfunction(each) else type(each).__call__ for each in validators]
    waiting += (vars(base).get(name) for base in kind.__mro__ for name in _HOOKS)
    found: dict[FunctionType, None] = {}
    while waiting:
        member = waiting.pop()
        waiting += wrapped_by(member)
        if type(member) is FunctionType and member not in found:
            found[member] = None
            names = set(names_in(member.__code__))
            waiting += (vars(base).get(name) for base in kind.__mro__ for name in names)
            waiting += _functions_named(member, names)
    return [each for each in found if each.__name__ not in ("__init__", "__setattr__", "__eq__")]


def _functions_named(caller: FunctionType, names: set[str]) -> Iterator[FunctionType]:
    """The functions of the user with these names in the globals of the caller, or in the modules among those."""
    packages, seen = {_module_of(caller).partition(".")[0]}, set[int]()
    waiting: list[Any] = [*map(caller.__globals__.get, names), *_enclosed_in(caller)]
    for value in waiting:
        if id(value) in seen:
            continue
        seen.add(id(value))
        waiting += (*wrapped_by(value), *_enclosed_in(value))
        if type(value) is ModuleType and is_of_user(value.__name__, packages):
            waiting += map(vars(value).get, names)
        elif type(value) is FunctionType and is_of_user(_module_of(value), packages):
            yield value


def _enclosed_in(value: Any) -> Iterator[object]:
    """What a `partial` or a function holds, such as the function that a decorator calls."""
    if type(value) is partial:
        yield from (value.func, *value.args, *value.keywords.values())
    elif type(value) is FunctionType:
        yield from (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values())
        for cell in value.__closure__ or ():
            with suppress(ValueError):  # The cell is empty.
                yield cell.cell_contents


def _module_of(function: FunctionType) -> str:
    return str(function.__globals__.get("__name__"))


@lru_cache(maxsize=1_024)
def _text_of(function: FunctionType) -> str:
    """The source without indentation and comment lines. Without one, the bytecode, which depends on Python."""
    if not function.__code__.co_filename.startswith("<"):
        with suppress(OSError, SyntaxError, TokenError):
            lines = map(str.strip, inspect.getsourcelines(function.__code__)[0])
            return "\n".join(line for line in lines if line and not line.startswith("#"))
    return describe(function.__code__)
