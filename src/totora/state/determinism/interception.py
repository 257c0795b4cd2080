"""Intercepts the functions that read a real clock or draw random numbers without a seed, for tests and development.

    with intercepted(listener):
        ...

During the block, each call of such a function in any thread is first passed to the listener. The functions are replaced where
modules, classes and functions keep them: under any name, as default arguments, in closures and as default factories. References
in other objects and in containers are not found.
"""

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
from contextlib import ExitStack, contextmanager, suppress
from functools import partial, wraps
from types import BuiltinFunctionType, CellType, FrameType, FunctionType, MethodType, ModuleType
from typing import Any, Final, NamedTuple

from ...schema.models import is_model
from .callers import EXEMPT

# This flag makes `caller_of` skip the frames of this module when it looks for the user's code.
__totora_transparent__ = True

CLOCKS: Final = (
    "time", "time_ns", "monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns", "process_time", "process_time_ns",
    "thread_time", "thread_time_ns", "clock_gettime", "clock_gettime_ns",
)  # fmt: skip
CLOCKS_WITHOUT_ARGUMENT: Final = {"localtime": 0, "gmtime": 0, "ctime": 0, "asctime": 0, "strftime": 1}
"""Functions of `time` that read the clock unless they are given a time, each with its number of other arguments."""


class Source(NamedTuple):
    """A function whose result is different in each run.

    is_clock: whether it reads a clock. Otherwise it draws random numbers.
    arguments_max: a call with more positional arguments supplies its own time, and is not intercepted.
    """

    name: str
    is_clock: bool
    arguments_max: int = sys.maxsize


Report = Callable[[], None]


class Replacement(NamedTuple):
    """The answer by which a `Listener` allows an intercepted call, but has another function called instead.

    of: gets the real function, and returns the one to call.
    """

    of: Callable[[Callable[..., Any]], Callable[..., Any]]


type Listener = Callable[[Source, FrameType], Report | Replacement | None]
"""A function that judges each call of a clock or a random function, given its `Source` and the current frame.

It returns None to allow the call, a `Replacement` to redirect it, or a callback that reports it as a mistake.

The callback runs at once. For a `Random` without a seed it runs at the first use, unless that is seeded before.
"""


# -- the functions and their replacements


def _sources() -> dict[Any, Source]:
    table: dict[Any, Source] = {}

    def add(module: ModuleType, names: Iterable[str]) -> None:
        for name in names:
            if (real := getattr(module, name, None)) is not None:
                most = CLOCKS_WITHOUT_ARGUMENT.get(name, sys.maxsize)
                table[real] = Source(f"{module.__name__}.{name}", module is time, most)

    add(time, (*CLOCKS, *CLOCKS_WITHOUT_ARGUMENT))
    hidden = random.random.__self__  # type: ignore[attr-defined]  # the shared generator
    shared = [name for name, value in vars(random).items() if getattr(value, "__self__", None) is hidden]
    add(random, (name for name in shared if name not in ("getstate", "setstate")))
    add(os, ("urandom", "getrandom"))
    add(uuid, ("uuid1", "uuid4", "uuid6", "uuid7"))
    add(secrets, ("token_bytes", "token_hex", "token_urlsafe", "randbelow", "randbits", "choice"))
    return table


_SOURCES: Final = _sources()
_DATE_SOURCES: Final = {
    name: Source(f"datetime.{kind}.{name}", True)
    for kind, name in (("datetime", "now"), ("datetime", "utcnow"), ("date", "today"))
}


def _ask(source: Source, frame: FrameType, real: Any) -> tuple[list[Report], Any]:
    """Ask the listeners about an intercepted call.

    Returns their callbacks that report it as a mistake, and the function to call: `real` or a replacement.
    """
    reports: list[Report] = []
    function = real
    for listener in dict.fromkeys(_listeners.copy()):
        if isinstance(answer := listener(source, frame), Replacement):
            function = answer.of(real)
        elif answer is not None:
            reports.append(answer)
    return reports, function


def _notify(source: Source, real: Any = None) -> Any:
    """Let the listeners report an intercepted call as a mistake. Returns `real`, or their replacement for it."""
    # pytest hides this frame, so that a traceback ends with the user's line.
    __tracebackhide__ = True
    reports, function = _ask(source, sys._getframe(1), real)
    for report in reports:
        report()
    return function


class _Watched:
    """Wraps a clock or a random function, and tells the listeners of its calls.

    Like a built-in function, it does not become a method in a class.
    """

    __slots__ = ("real", "source")

    def __init__(self, real: Any, source: Source) -> None:
        self.real, self.source = real, source

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        if len(args) > self.source.arguments_max:
            return self.real(*args, **kwargs)
        real: Any = self.real
        if type(self.real) is partial:
            real, args, kwargs = real.func, (*real.args, *args), real.keywords | kwargs
        return _notify(self.source, real)(*args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.real, self.source)


_KINDS: Final = frozenset(map(id, (BuiltinFunctionType, FunctionType, MethodType, partial, _Watched)))


def _source_of(value: Any) -> Source | None:
    """Return the `Source` if a value is a clock or a random function, or else None.

    This avoids `isinstance`, which would make a lazy proxy load its target.
    """
    kind: type = type(value)
    if kind is _Watched:
        return _source_of(value.real)
    if kind is partial:
        source = _source_of(value.func)
        return source and source._replace(arguments_max=source.arguments_max - len(value.args))
    if kind is BuiltinFunctionType and _is_class(value.__self__) and issubclass(value.__self__, dt.date):
        return _DATE_SOURCES.get(value.__name__)
    # A method that wraps another kind of callable may not be hashable, so it cannot be looked up in `_SOURCES`.
    if kind is MethodType and type(value.__func__) is not FunctionType:
        return None
    return _SOURCES.get(value) if id(kind) in _KINDS else None


def _is_class(value: object) -> bool:
    return issubclass(type(value), type)


# -- the places that refer to clocks and random functions


class _Place(NamedTuple):
    """A reference to a clock or a random function, which can be replaced and restored."""

    read: Callable[[], Any]
    write: Callable[[Any], None]
    real: Any
    watched: Any

    def replace(self) -> bool:
        # The wrapper may be here already, if other code has saved it and put it back after `intercepted` ended.
        value = self.read()
        if is_known := value is self.real or value is self.watched:
            self.write(self.watched)
        return is_known

    def restore(self) -> None:
        # If other code has stored another value in this place meanwhile, that value stays.
        if self.read() is self.watched:
            self.write(self.real)


def _place(read: Callable[[], Any], write: Callable[[Any], None]) -> Iterator[_Place]:
    """Yield a `_Place` for this reference if it holds a clock or a random function.

    It may already hold a `_Watched` wrapper, which an import in an earlier `intercepted` block has stored.
    """
    value = read()
    if type(value) is _Watched:
        yield _Place(read, write, value.real, value)
    elif source := _source_of(value):
        yield _Place(read, write, value, _Watched(value, source))
    elif type(value) is staticmethod and (source := _source_of(value.__func__)):
        yield _Place(read, write, value, _Watched(value.__func__, source))


def _attribute(owner: object, name: str) -> tuple[Callable[[], Any], Callable[[Any], None]]:
    return partial(getattr, owner, name, None), partial(setattr, owner, name)


def _member(kind: type, name: str) -> tuple[Callable[[], Any], Callable[[Any], None]]:
    """Return functions that read and write a member of a class. None stands for a member that it does not define."""

    def write(value: Any) -> None:
        if value is None:
            type.__delattr__(kind, name)
        else:
            type.__setattr__(kind, name, value)

    return partial(vars(kind).get, name), write


def _in_names(names: dict[str, Any]) -> Iterator[_Place]:
    for name, value in list(names.items()):
        if id(type(value)) in _KINDS:
            yield from _place(partial(names.get, name), partial(names.__setitem__, name))


def _in_module(module: ModuleType) -> Iterator[_Place]:
    yield from _in_names(names := vars(module))
    name = str(names.get("__name__"))
    if name.partition(".")[0] not in EXEMPT:
        for value in list(names.values()):
            if _is_class(value) and vars(value).get("__module__") == name:
                yield from _in_class(value)
            elif type(value) is FunctionType:
                yield from _in_function(value)


def _in_class(kind: type) -> Iterator[_Place]:
    for name, member in list(vars(kind).items()):
        function = member.__func__ if issubclass(type(member), classmethod | staticmethod) else member
        if _source_of(function):
            yield from _place(*_member(kind, name))
        elif type(function) is FunctionType:
            yield from _in_function(function)
    if is_model(kind):
        yield from _in_model(kind)


def _in_function(function: FunctionType) -> Iterator[_Place]:
    """Yield the references to clocks and random functions in the defaults and the closure of a function.

    The `__init__` of a dataclass has the default factories in its closure, and that of attrs in its globals.
    """
    if any(map(_source_of, defaults := function.__defaults__ or ())):
        watched = tuple(_Watched(each, source) if (source := _source_of(each)) else each for each in defaults)
        yield _Place(*_attribute(function, "__defaults__"), defaults, watched)
    if any(map(_source_of, (named := function.__kwdefaults__ or {}).values())):
        yield from _in_names(named)
    for cell in function.__closure__ or ():
        yield from _place(partial(_content, cell), partial(setattr, cell, "cell_contents"))
    if function.__code__.co_filename.startswith("<attrs") and function.__name__ == "__init__":
        yield from _in_names(function.__globals__)


def _content(cell: CellType) -> object:
    # Reading a cell raises ValueError if its variable has no value.
    with suppress(ValueError):
        return cell.cell_contents
    return None


def _in_model(kind: Any) -> Iterator[_Place]:
    """Yield a replacement for `__init__` of a pydantic model whose default factories are clocks or random functions.

    pydantic compiles the factories into its validator, so the replacement asks each new model which ones were called.
    """
    factories = {name: _source_of(field.default_factory) for name, field in kind.model_fields.items()}
    if sources := {name: source for name, source in factories.items() if source}:
        real = kind.__init__

        @wraps(real)
        def init(self: Any, /, *args: Any, **kwargs: Any) -> None:
            __tracebackhide__ = True
            real(self, *args, **kwargs)
            for name, source in sources.items():
                if type(self) is kind and name not in self.model_fields_set:
                    _notify(source)

        yield _Place(*_member(kind, "__init__"), vars(kind).get("__init__"), init)


def _in_dates() -> Iterator[_Place]:
    """Yield a replaceable reference (`_Place`) to each of `datetime.now`, `datetime.utcnow` and `date.today`.

    The attributes of types that are written in C cannot be set, so this changes their dictionaries.

    A replacement of the class would break code that compares types, such as msgspec. The places must never be freed, because the
    attribute cache of a type holds no references to its values.
    """

    def write(kind: type, name: str, value: object) -> None:
        _dictionary_of(kind)[name] = value
        ctypes.pythonapi.PyType_Modified(ctypes.py_object(kind))  # Clear the attribute cache.

    def watched(real: Any, source: Source) -> Any:
        def call(cls: type, *args: Any, **kwargs: Any) -> Any:
            __tracebackhide__ = True
            return _notify(source, real.__get__(None, cls))(*args, **kwargs)

        return classmethod(call)

    for kind in dt.datetime, dt.date:
        # If the dictionary of the class cannot be reached, fail here, before any of its functions is replaced.
        _dictionary_of(kind)
        for name, source in _DATE_SOURCES.items():
            if (real := vars(kind).get(name)) is not None:
                yield _Place(
                    partial(vars(kind).get, name), partial(write, kind, name), real, watched(real, source)
                )


def _dictionary_of(kind: type) -> dict[str, object]:
    """Return the writable dictionary behind the read-only `vars(kind)`. Raises RuntimeError if it is not found."""
    for found in gc.get_referents(vars(kind)):
        if type(found) is dict and found == vars(kind):
            return found
    raise RuntimeError(
        f"totora cannot watch {kind.__name__} for reads of the clock in Python {sys.version.split()[0]}: "
        "upgrade totora, or use an earlier Python"
    )


def _in_generators() -> Iterator[_Place]:
    """Yield a replacement for `Random.seed`, to notice generators that take their seed from the operating system."""
    real = random.Random.seed

    def seed(self: random.Random, a: Any = None, version: int = 2) -> None:
        _Unseeded.forget(self)
        if a is not None:
            real(self, a, version)
            return
        reports, seed_again = _ask(Source("random.Random", False), sys._getframe(), partial(real, self))
        seed_again()
        if reports:
            _Unseeded(self, reports).watch()

    yield _Place(*_member(random.Random, "seed"), real, seed)


class _Unseeded:
    """Reports a random generator that is used before it gets a seed or a state, even after `intercepted` has ended.

    Attributes of this one generator hide its methods until then, so that other generators are not slowed down.
    """

    USES: Final = ("random", "getrandbits", "getstate")
    NAMES: Final = (*USES, "seed", "setstate")

    def __init__(self, generator: random.Random, reports: list[Report]) -> None:
        self._generator, self._reports = generator, reports

    def watch(self) -> None:
        for name in self.NAMES:
            vars(self._generator).setdefault(name, partial(_Unseeded._call, self, name))

    @classmethod
    def forget(cls, generator: random.Random) -> list[Report]:
        """Stop watching a random generator. Returns the callbacks that would report its use, if it was watched."""
        reports: list[Report] = []
        for name in cls.NAMES:
            method = vars(generator).get(name)
            if type(method) is partial and method.func is cls._call:
                del vars(generator)[name]
                reports = method.args[0]._reports
        return reports

    def _call(self, name: str, /, *args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        for report in self.forget(self._generator):
            if name in self.USES:
                report()
        return getattr(self._generator, name)(*args, **kwargs)


_FIXED: Final = [*_in_dates(), *_in_generators()]

_known: Final[dict[str, tuple[ModuleType, int, list[_Place]]]] = {}
"""A cache of the references to clocks and random functions in each module.

A module is searched again when its number of names changes.
"""


def _in_all_modules() -> list[_Place]:
    places = _FIXED.copy()
    for key, module in sys.modules.copy().items():
        if type(module) is ModuleType and key != __name__:
            known = _known.get(key)
            if known is None or known[0] is not module or known[1] != len(module.__dict__):
                known = _known[key] = module, len(module.__dict__), list(_in_module(module))
            places += known[2]
    return places


# -- installing and removing the replacements

_listeners: Final[list[Listener]] = []
_undo: Final = ExitStack()
_lock: Final = threading.Lock()
"""Guards the replacements, because `intercepted` blocks may run in several threads at once.

The first block replaces the functions, and the last one restores them.
"""


@contextmanager
def intercepted(listener: Listener, owners: Iterable[object] = ()) -> Generator[ExitStack]:
    """Tell the listener of each call of a clock or a random function in this process, until the block ends.

    owners: further classes, and objects with a `__dict__`, to search for references to such functions.

    Blocks can be nested. Yields a stack of callbacks that run when the last open block of any thread ends.
    """
    with _lock:
        places = [] if _listeners else _in_all_modules()
        for owner in owners:
            places += _in_class(owner) if isinstance(owner, type) else _in_names(vars(owner))
        _undo.callback(_restore, [place for place in places if place.replace()])
        _listeners.append(listener)
    try:
        yield _undo
    finally:
        with _lock:
            _listeners.remove(listener)
            if not _listeners:
                _undo.close()


def _restore(places: list[_Place]) -> None:
    for place in reversed(places):
        place.restore()
