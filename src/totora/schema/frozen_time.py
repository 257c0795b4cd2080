"""Treats the subclasses with which freezegun replaces `datetime` and `date` in all modules as the real classes."""

import datetime as dt
import sys
from types import SimpleNamespace
from typing import Any, Final, cast

import msgspec.inspect

_REAL_MODULE: Final = SimpleNamespace(**vars(dt))
_REAL: Final[dict[str, Any]] = {"FakeDatetime": dt.datetime, "FakeDate": dt.date}


def real_class(kind: type) -> type:
    """Return `datetime` or `date` for freezegun's replacement of it, and any other class unchanged."""
    real: type = _REAL.get(kind.__name__, kind)
    return real if real in kind.__mro__ else kind


def real_time(value: Any) -> Any:
    """Convert a date or datetime of freezegun to an instance of the real class. Returns None for any other value."""
    real: Any = real_class(type(value))
    return None if real is type(value) else real(*real.__reduce_ex__(value, 4)[1])


def allow_frozen_annotations() -> None:
    """Let msgspec read annotations with freezegun's subclasses of `datetime` and `date`.

    Call this before annotations are read. It does nothing unless freezegun is loaded.

    An annotation in quotes may give the subclass, which msgspec then reads like a `NewType`. And `msgspec.inspect`
    looks up the classes in their module each time, so it gets a copy of that with the real ones.
    """
    if (freezegun := sys.modules.get("freezegun.api")) is None:
        return
    cast(Any, msgspec.inspect).datetime = _REAL_MODULE
    for name, real in _REAL.items():
        if (fake := getattr(freezegun, name, real)) is not real:
            fake.__supertype__ = real
