"""Detects attributes that commands change although no snapshot contains them. Their content would be lost at a restart.

The state consists of the annotated attributes of a class. An object may have other attributes, for example a logger, or
data that `prepare()` computes from the state. These are safe as long as no command changes them. So the first calls of
each command are checked after a start and after each snapshot.

That misses later calls, attributes of the class, and objects of other packages. So each snapshot also compares the
data that commands refer to with its first value. Other code may have changed it, so a difference is only a loss: it
prevents checkpoints, but the log is still compacted.
"""

import dis
import enum
import sys
from collections import deque
from collections.abc import Callable, Mapping, Sequence, Set
from contextlib import suppress
from functools import cached_property, partial
from inspect import getattr_static, unwrap
from itertools import chain, count, islice
from random import Random
from types import CodeType, FunctionType, UnionType
from typing import Any, Final, cast
from zlib import crc32

import msgspec

from ...errors import SnapshotFailed
from ...schema.bytecode import instructions
from ...state.methods.call import Call
from ...state.methods.method import Method, is_cached_call, methods_of
from ..declaring.metadata import saved_of
from ..declaring.replicated import Replicated
from ..transactions.running import running_here
from ..values.attributes import state_of

CALLS: Final = 16
"""How many calls of each command are checked for changes that no snapshot contains, after a start or snapshot."""

OBSERVED_MAX: Final = 1_000
"""The approximate limit on the values of one unsaved attribute that are compared before and after a command."""

_LIBRARIES: Final = sys.stdlib_module_names | {"totora"}

_NOT_SAVED: Final = (
    "no snapshot contains it: keep its data in an annotated attribute, or assign it in prepare() if a "
    "restart may reset it"
)


def _known(kind: type[Replicated]) -> frozenset[str]:
    """Return the names of attributes that are part of the state, or that `prepare()` sets."""
    prepares = [vars(base)["prepare"] for base in kind.__mro__ if "prepare" in vars(base)]
    steps = [step for prepare in prepares for step in instructions(prepare)]
    made = {step.argval for step in steps if step.opname == "STORE_ATTR"}
    return frozenset({"__totora__", *state_of(kind).attributes, *made})


def _is_access(step: dis.Instruction) -> bool:
    return "ATTR" in step.opname or "METHOD" in step.opname


def _used_by_commands(kind: type[Replicated]) -> dict[str, bool]:
    """Return the attribute names in the commands and in the methods that they call, and whether each is assigned."""
    used: dict[str, bool] = {}
    waiting: list[object] = [method for method in methods_of(kind) if method.changes]
    while waiting:
        code = _code_of(waiting.pop())
        for step in instructions(code) if code else ():
            if step.opcode not in dis.hasname:
                waiting.append(step.argval)  # A constant may be the code of an inner function.
            elif _is_access(step):
                if step.argval not in used:
                    waiting += (vars(base).get(step.argval) for base in kind.__mro__)
                used[step.argval] = used.get(step.argval, False) or step.opname == "STORE_ATTR"
    return used


def _code_of(member: object) -> CodeType | None:
    if isinstance(member, Method | FunctionType | classmethod):
        return getattr(unwrap(cast(Any, member)), "__code__", None)
    return member if isinstance(member, CodeType) else None


def _is_instance(value: object, kinds: type | UnionType) -> bool:
    """Like `isinstance`, but False if that fails, as it does for a weak proxy whose object is gone."""
    with suppress(Exception):
        return isinstance(value, kinds)
    return False


def _checksum(value: object) -> int | None:
    """Return the checksum of data.

    Returns None if it contains something else, such as a function, a logger or a connection.
    """
    try:
        return crc32(msgspec.msgpack.encode(value, enc_hook=partial(_as_data, set())))
    except Exception:  # The encoder may raise anything for an object of the user.
        return None


def _as_data(seen: set[int], value: Any) -> object:
    if id(value) in seen:
        return None
    seen.add(id(value))
    if isinstance(value, count):
        return repr(value)
    if isinstance(value, Random):
        return value.getstate()
    if isinstance(value, deque):
        return list(value)
    package = type(value).__module__.partition(".")[0]
    if callable(value) or isinstance(value, Replicated) or package in _LIBRARIES:
        raise TypeError("this is no data")
    return dict(vars(value))


def require_saved(replica: Replicated) -> None:
    """Check that no command has changed an attribute that snapshots lack. Raises SnapshotFailed if one has."""
    if unsaved := saved_of(replica).unsaved:
        name = next(iter(unsaved))
        raise SnapshotFailed(
            f"{type(replica).__name__}.{name} is changed by a command, and no snapshot contains it: annotate it in the class, "
            f"as in `{name}: dict[str, int]`, or assign it in prepare() if it follows from the state"
        )


class Watched:
    """Watches the commands of one object for changes of attributes that no snapshot contains.

    The classes of totora itself are not checked, because tests cover them.
    """

    def __init__(self, replica: Replicated) -> None:
        self._replica = replica
        self._kind = type(replica)
        self._known = _known(self._kind)
        self._package = self._kind.__module__.partition(".")[0]
        self._used = _used_by_commands(self._kind)
        self._first: dict[str, int | None] | None = None
        """The checksums of the unsaved attributes before the first command."""

    def losses(self) -> list[str]:
        """Describe each attribute that commands may have changed, and that a restart would reset."""
        if self._first is None:
            return []
        return [
            f"{self._kind.__name__}.{name} has changed, and {_NOT_SAVED}"
            for name, checksum in self._checksums().items()
            if checksum is not None and self._first.get(name) not in (None, checksum)
        ]

    def _checksums(self) -> dict[str, int | None]:
        """Return the checksums of the attributes that commands can change, and that a restart does not restore."""
        restored = self._known | saved_of(self._replica).derived
        names = sorted(self._used.keys() - restored)
        values = {
            name: getattr_static(self._replica, name, None) for name in names if not self._is_cached(name)
        }
        return {
            name: _checksum(value)
            for name, value in values.items()
            if self._used[name] or not _is_instance(value, int | float | str | bytes | None)
        }

    def watch[K](self, table: dict[K, Callable[..., Any]], key: K, run: Callable[..., Any]) -> None:
        """Set `table[key]` to a wrapper of the command `run` that detects changes of attributes outside the state.

        After `CALLS` calls, `run` itself replaces the wrapper.
        """
        left = CALLS

        def watched(*values: Any) -> Any:
            nonlocal left
            left -= 1
            if left <= 0:
                table[key] = run
            if self._first is None:
                self._first = self._checksums()
            before = self._observe()
            try:
                return run(*values)
            finally:
                self._compare(before)

        # Give the wrapper the command's name, because the simulator compares the replicas' functions by name.
        # One replica may still have the wrapper when another no longer does.
        watched.__qualname__ = run.__qualname__
        table[key] = watched

    def _observe(self) -> dict[str, list[object]]:
        """Return the content of all attributes that no snapshot contains.

        Other replicated objects are left out, because they are checked separately.
        """
        known, derived = self._known, saved_of(self._replica).derived
        return {
            name: observe(value, self._package)
            for name, value in vars(self._replica).copy().items()
            if name not in known and name not in derived and not _is_instance(value, Call | Replicated)
        }

    def _compare(self, before: Mapping[str, list[object]]) -> None:
        unsaved = saved_of(self._replica).unsaved
        for name, seen in self._observe().items():
            if name in unsaved or seen == before.get(name) or self._is_cached(name):
                continue
            unsaved[name] = None
            if (running := running_here()) is not None:
                running.unsaved(f"{self._kind.__name__}.{name}")

    def _is_cached(self, name: str) -> bool:
        """Whether the attribute is the stored value of a `cached_property`."""
        return isinstance(getattr_static(self._kind, name, None), cached_property)


def observe(value: Any, package: str) -> list[object]:
    """Return the data in a value, in a form that is equal before and after a call that does not change the value.

    package: only objects of this package are examined. Others, such as loggers and clients, may change at any time.
    """
    seen: list[object] = []
    waiting = [value]
    while waiting and len(seen) < OBSERVED_MAX:
        value = waiting.pop()
        # A collection of the user may raise anything, for example if another thread changes it. That must not become
        # the result of the command, because other replicas may not be watching it.
        with suppress(Exception):
            match value:
                case None | bool() | int() | float() | str() | bytes() | enum.Enum():
                    seen += type(value), value
                case Mapping():
                    seen += type(value), len(value)
                    waiting += chain.from_iterable(islice(value.items(), OBSERVED_MAX))
                case Sequence() | Set():
                    seen += type(value), len(value)
                    waiting += islice(value, OBSERVED_MAX)
                case msgspec.Struct():
                    seen.append(type(value))
                    waiting += msgspec.structs.astuple(value)
                case _ if type(value).__module__.partition(".")[0] == package and hasattr(value, "__dict__"):
                    seen.append(type(value))
                    members = dict(vars(value)).items()
                    waiting += [each for name, each in members if not is_cached_call(value, name, each)]
                case _:
                    seen.append(id(value))
    return seen
