"""Detect real clocks and unseeded random numbers, which make replicas or two runs with the same seed differ.

    with guarded():
        world.run(scenario)

While a virtual loop runs in this thread, totora, user code and the code that they call must not read a real clock or draw random
numbers without a seed. If they do, `NondeterminismError` names the line and what to do instead. The error ends the run even if
the code catches it. Calls that the standard library (asyncio, logging) and test tools make for their own purposes are allowed.

The guard does not detect a clock function that was stored before the guard started, for example in a class attribute or a
`default_factory`. The comparison of replicas detects its effects. `set_order` checks the order of sets.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import datetime as dt
import gc
import os
import random
import secrets
import sys
import threading
import time
import uuid
from collections.abc import Callable, Generator, Iterable, Iterator
from types import BuiltinFunctionType, FrameType, FunctionType, MethodType, ModuleType
from typing import Any, Final, NoReturn, TypeAlias

from ..env.clock import VirtualLoop

__all__ = ["EXEMPT", "NondeterminismError", "current_loop", "guarded", "report"]

CLOCK_ADVICE: Final = (
    "read the clock where the command is proposed, and put the time into the command "
    "(a node asks its port Clock)"
)
RANDOM_ADVICE: Final = (
    "pass the value as an argument of the command, or use random.Random with a seed from it "
    "(a node asks its port Random)"
)

CLOCKS: Final = (
    "time", "time_ns", "monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns", "process_time", "process_time_ns",
    "thread_time", "thread_time_ns", "clock_gettime", "clock_gettime_ns",
)  # fmt: skip
CLOCKS_WITHOUT_ARGUMENT: Final = {"localtime": 0, "gmtime": 0, "ctime": 0, "asctime": 0, "strftime": 1}
"""These functions read the clock only if they get at most this number of arguments."""

TRANSPARENT: Final = frozenset(("random", "secrets", "uuid", "datetime", "_strptime", "tempfile"))
"""Standard modules that return times or random numbers to their callers. The guard checks the caller instead."""

TOOLS: Final = frozenset(
    (
        "_pytest",
        "pytest",
        "pluggy",
        "pytest_timeout",
        "xdist",
        "execnet",
        "hypothesis",
        "coverage",
        "IPython",
        "ipykernel",
    )
)
"""Test tools. They may interrupt a run to read the time."""

EXEMPT: Final = frozenset(sys.stdlib_module_names - {"__main__"}) | TOOLS
"""Packages that may read clocks and draw random numbers for their own purposes."""


class NondeterminismError(AssertionError):
    """The code depends on a value that is different in each run.

    what: the function that was called, or "the order of a set".
    file, line: the position in the code.
    instead: what to do instead.
    """

    def __init__(self, told: str, what: str, file: str, line: int, instead: str) -> None:
        super().__init__(
            f"{file}:{line}: {told}, which is different on every replica and in every run: {instead}"
        )
        self.what = what
        self.file = file
        self.line = line
        self.instead = instead


def current_loop() -> VirtualLoop | None:
    """Return the virtual loop that runs in this thread. None: calls in this thread are not checked."""
    loop = asyncio._get_running_loop()
    return loop if isinstance(loop, VirtualLoop) else None


def report(frame: FrameType, does: str, what: str, instead: str) -> NoReturn:
    """End the run with an error that names the current line of `frame`.

    does: what the function does, as a part of the error message.
    """
    __tracebackhide__ = True  # pytest shows the user's line last
    code = frame.f_code
    error = NondeterminismError(f"{code.co_qualname} {does}", what, code.co_filename, frame.f_lineno, instead)
    if (loop := current_loop()) is not None:
        loop.abort(error)
    raise error


def _check_caller(what: str, instead: str) -> None:
    """Raise NondeterminismError if a virtual loop runs in this thread, and the caller is not exempt."""
    __tracebackhide__ = True
    if current_loop() is None:
        return
    frame: FrameType | None = sys._getframe(2)
    while frame is not None and frame.f_globals.get("__name__", "") in TRANSPARENT:
        frame = frame.f_back
    if frame is None or frame.f_code.co_name == "<module>":  # an import, which happens once
        return
    if str(frame.f_globals.get("__name__", "")).partition(".")[0] in EXEMPT:
        return
    report(frame, f"calls {what}()", what, instead)


def _watched(
    real: Callable[..., Any], what: str, instead: str, arguments_max: int | None = None
) -> Callable[..., Any]:
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        if arguments_max is None or len(args) <= arguments_max:
            _check_caller(what, instead)
        return real(*args, **kwargs)

    wrapper.__name__ = wrapper.__qualname__ = getattr(real, "__name__", what)
    wrapper.__doc__ = real.__doc__
    return wrapper


def _functions() -> dict[Any, Callable[..., Any]]:
    """Map each guarded function to its replacement."""
    table: dict[Any, Callable[..., Any]] = {}

    def add(module: ModuleType, names: Iterable[str], instead: str) -> None:
        for name in names:
            if (real := getattr(module, name, None)) is not None:
                most = CLOCKS_WITHOUT_ARGUMENT.get(name) if module is time else None
                table[real] = _watched(real, f"{module.__name__}.{name}", instead, most)

    add(time, (*CLOCKS, *CLOCKS_WITHOUT_ARGUMENT), CLOCK_ADVICE)
    hidden = random.random.__self__  # type: ignore[attr-defined]  # the shared generator
    shared = [name for name, value in vars(random).items() if getattr(value, "__self__", None) is hidden]
    add(random, (name for name in shared if name not in ("getstate", "setstate")), RANDOM_ADVICE)
    add(os, ("urandom", "getrandom"), RANDOM_ADVICE)
    add(uuid, ("uuid1", "uuid4"), RANDOM_ADVICE)
    add(
        secrets,
        ("token_bytes", "token_hex", "token_urlsafe", "randbelow", "randbits", "choice"),
        RANDOM_ADVICE,
    )
    return table


def _methods() -> list[tuple[type, str, Any, Any]]:
    """Return the guarded class methods, as tuples of type, name, original and replacement.

    They must never be freed, because the attribute cache of a type holds no references to its values.
    """

    def watched(kind: type, name: str, real: Any) -> Any:
        def wrapper(cls: type, *args: Any, **kwargs: Any) -> Any:
            __tracebackhide__ = True
            _check_caller(f"datetime.{kind.__name__}.{name}", CLOCK_ADVICE)
            return real.__get__(None, cls)(*args, **kwargs)

        return classmethod(wrapper)

    references = ((dt.datetime, "now"), (dt.datetime, "utcnow"), (dt.date, "today"))
    held = [(kind, name, vars(kind)[name]) for kind, name in references if name in vars(kind)]
    return [(kind, name, real, watched(kind, name, real)) for kind, name, real in held]


_FUNCTIONS: Final = _functions()
_METHODS: Final = _methods()
_KINDS: Final = (BuiltinFunctionType, FunctionType, MethodType)


# -- replacement of functions


_depth = 0
_undo = contextlib.ExitStack()
_lock = threading.Lock()
"""Simulations may run in several threads at once: the first one starts the guard, and the last one ends it."""


@contextlib.contextmanager
def guarded() -> Generator[contextlib.ExitStack]:
    """Guard the functions in all modules of this process until the block ends. Calls can be nested.

    Yields a stack of callbacks that run when the outermost block ends.
    """
    global _depth
    with _lock:
        if _depth == 0:
            _watch_all(_undo)
        _depth += 1
    try:
        yield _undo
    finally:
        with _lock:
            _depth -= 1
            if _depth == 0:
                _undo.close()


def _watch_all(undo: contextlib.ExitStack) -> None:
    for key, module in list(sys.modules.items()):
        if type(module) is ModuleType and key != __name__:
            for names, name, real in _references(key, module):
                watched = _FUNCTIONS[real]
                # Other code may have saved the replacement, and restored it after the last guard had ended.
                if names.get(name) in (real, watched):
                    _replace(names, name, real, watched, undo)
    for function in _with_defaults:
        _watch_defaults(function, undo)
    _watch_seed(undo)
    for kind, name, real, watched in _METHODS:
        _watch_method(kind, name, real, watched, undo)


def _replace(names: dict[str, Any], name: str, real: Any, watched: Any, undo: contextlib.ExitStack) -> None:
    names[name] = watched

    def restore() -> None:
        if names.get(name) is watched:  # unless other code has replaced it since
            names[name] = real

    undo.callback(restore)


_Reference: TypeAlias = tuple[dict[str, Any], str, Any]
_known: Final[dict[str, tuple[ModuleType, int, list[_Reference]]]] = {}
_with_defaults: Final[dict[FunctionType, None]] = {}


def _references(key: str, module: ModuleType) -> list[_Reference]:
    """Return the places where a module refers to guarded functions. They are cached until its number of names changes."""
    names = vars(module)
    known = _known.get(key)
    if known is not None and known[0] is module and known[1] == len(names):
        return known[2]
    held = [(name, value) for name, value in list(names.items()) if type(value) in _KINDS]
    references = [(names, name, value) for name, value in held if value in _FUNCTIONS]
    _known[key] = module, len(names), references
    if module.__name__.partition(".")[0] not in EXEMPT:
        _with_defaults.update(dict.fromkeys(filter(_has_watched_default, _functions_of(module))))
    return references


def _functions_of(module: ModuleType) -> Iterator[FunctionType]:
    """Yield the functions of a module, and the methods of its classes."""
    for value in list(vars(module).values()):
        own = isinstance(value, type) and value.__module__ == module.__name__
        for member in list(vars(value).values()) if own else [value]:
            function = member.__func__ if isinstance(member, (classmethod, staticmethod)) else member
            if isinstance(function, FunctionType):
                yield function


def _has_watched_default(function: FunctionType) -> bool:
    """Whether a default argument is a guarded function: `def __init__(self, clock=time.time)`."""
    defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
    return any(type(value) in _KINDS and value in _FUNCTIONS for value in defaults)


def _watch_defaults(function: FunctionType, undo: contextlib.ExitStack) -> None:
    def watched(value: Any) -> Any:
        return _FUNCTIONS.get(value, value) if type(value) in _KINDS else value

    for name in ("__defaults__", "__kwdefaults__"):
        before = getattr(function, name)
        if before is not None:
            after = (
                {k: watched(v) for k, v in before.items()}
                if isinstance(before, dict)
                else tuple(map(watched, before))
            )
            setattr(function, name, after)
            undo.callback(setattr, function, name, before)


def _watch_seed(undo: contextlib.ExitStack) -> None:
    """Guard random generators that are created without a seed. They take it from the operating system."""
    real = random.Random.seed

    def seed(self: random.Random, a: Any = None, version: int = 2) -> None:
        if a is None:
            _check_caller("random.Random", RANDOM_ADVICE)
        real(self, a, version)

    random.Random.seed = seed  # type: ignore[method-assign]
    undo.callback(setattr, random.Random, "seed", real)


def _watch_method(kind: type, name: str, real: Any, watched: Any, undo: contextlib.ExitStack) -> None:
    """Replace a class method of a type that is written in C. Its attributes cannot be set, so this changes its dictionary.

    A replacement of the class would break code that compares types, such as msgspec.
    """
    members = gc.get_referents(vars(kind))[0]

    def forget() -> None:
        """Clear the attribute cache of the type."""
        ctypes.pythonapi.PyType_Modified(ctypes.py_object(kind))

    undo.callback(forget)
    _replace(members, name, real, watched, undo)
    forget()
