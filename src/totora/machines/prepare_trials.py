"""Finds the annotated attributes whose stored values `prepare()` discards, such as an index that it builds again.

The first object of a class calls `prepare()` once for each attribute, with a marker in place of its value. So it
does not matter how the code reaches the attribute: through `self`, an alias or another function. The first use of
the marker ends the call, so no invented items get anywhere.

The trials follow an ordinary call, as the call after a restore does. So code that runs only once, for example to
add first data, is not repeated.
"""

from __future__ import annotations

import weakref
from collections.abc import Set
from copy import deepcopy
from itertools import repeat
from typing import Any, Final, NamedTuple, NoReturn

from .containers.buckets import Buckets
from .encoding.state import state_of

__all__ = ["Discarded", "discarded_by", "try_prepare"]


class Discarded(NamedTuple):
    """names: the attributes. are_computed: `prepare()` reads other attributes; otherwise it only resets these."""

    names: frozenset[str] = frozenset()
    are_computed: bool = False


_FOUND: Final[dict[type, Discarded]] = {}

_FILLED_READS: Final = 16
"""How often an empty collection looks filled in one trial. Without a limit, `while self.items:` would not end."""


class _Read(BaseException):
    """`prepare()` has used a marker. Its `except Exception` must not catch this."""


class _Cleared(BaseException):
    """`prepare()` has removed all items of a marker."""


class _Marker:
    def _read(self, *_: object) -> NoReturn:
        raise _Read

    __getitem__ = __iter__ = __len__ = __bool__ = __eq__ = __hash__ = __repr__ = __index__ = _read

    def __getattribute__(self, name: str) -> NoReturn:
        """`isinstance` and `copy` also ask for an attribute."""
        raise _Cleared if name == "clear" else _Read

    def __setitem__(self, key: object, *_: object) -> NoReturn:
        raise _Cleared if key == slice(None) else _Read

    __delitem__ = __setitem__


def discarded_by(kind: type) -> Discarded:
    """The outcome of `try_prepare` for this class."""
    return _FOUND.get(kind, Discarded())


def try_prepare(replica: Any) -> None:
    """Examine the class of a new object that was prepared, unless that was done."""
    kind: type = type(replica)
    if kind not in _FOUND:
        attributes = state_of(kind).attributes.keys()
        names = frozenset(name for name in attributes if _is_discarded(replica, name))
        _FOUND[kind] = Discarded(names, bool(names) and _trial(replica, attributes - names).is_read)
        _prepare_again(replica)


def _prepare_again(replica: Any) -> None:
    """Reset the object, because a trial may have passed its values to other objects. Data that only the first call of
    `prepare()` adds is kept.
    """
    first, filled = dict(vars(replica)), _filled(replica)
    replica.forget()
    if filled - _filled(replica):
        vars(replica).update(first)


def _filled(replica: Any) -> set[str]:
    """The attributes that do not have their initial value."""
    attributes = state_of(type(replica)).attributes
    return {name for name, each in attributes.items() if not each.is_at_beginning(getattr(replica, name))}


def _is_discarded(replica: Any, name: str) -> bool:
    return any(_trial(replica, {name}, looks_filled=each).is_discarded for each in (False, True))


class _Outcome(NamedTuple):
    is_read: bool
    is_discarded: bool


def _trial(replica: Any, marked: Set[str], *, looks_filled: bool = False) -> _Outcome:
    """Call `prepare()` with a marker in these attributes, and copies of their values in the others.

    looks_filled: empty collections have the length 1, so that the code after `if self.items:` runs.
    """
    before, marker = dict(vars(replica)), _Marker()
    reference = weakref.ref(marker)
    try:
        for name in state_of(type(replica)).attributes:
            setattr(replica, name, marker if name in marked else _copy(getattr(replica, name), looks_filled))
        del marker
        replica.prepare()
        return _Outcome(is_read=False, is_discarded=reference() is None)
    except _Cleared:
        return _Outcome(is_read=False, is_discarded=True)
    except (_Read, Exception, SystemExit):  # Such as `heap[0]` of an empty list, or a failed check.
        return _Outcome(is_read=True, is_discarded=reference() is None)
    finally:
        vars(replica).clear()
        vars(replica).update(before)


def _copy(value: object, looks_filled: bool) -> object:
    kind: type = type(value)
    if looks_filled and kind in (list, set, dict, Buckets) and not value:
        lengths = repeat(1, _FILLED_READS)
        return type(kind.__name__, (kind,), {"__len__": lambda _: next(lengths, 0)})()
    return deepcopy(value)
