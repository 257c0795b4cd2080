"""Reports uses of an object's state in a process that does not have the state.

A class has the check only while one of its objects is guarded, so it costs nothing on a node.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from .encoding.state import state_of
from .own import is_ready_made
from .replicated import Replicated
from .running import running_here

__all__ = ["checked_setattr", "guard", "unguard"]

_guarded: Final = Counter[type]()
"""The number of guarded objects of each class."""


def guard(replica: Replicated, report: Callable[[str], None]) -> None:
    """Call `report` with a message at each read or assignment of the state outside of commands and queries."""
    kind: Any = type(replica)
    if is_ready_made(kind) or kind.__getattribute__ not in (object.__getattribute__, _checked_getattribute):
        return
    own = replica.__totora__
    if not own.guards:
        _guarded[kind] += 1
    own.guards = dict.fromkeys((*state_of(kind).attributes, *own.derived), report)
    kind.__getattribute__ = _checked_getattribute
    if kind.__setattr__ in (object.__setattr__, checked_setattr):
        kind.__setattr__ = checked_setattr


def unguard(replica: Replicated) -> None:
    kind, own = type(replica), replica.__totora__
    if own.guards:
        own.guards = {}
        _guarded[kind] -= 1
        if not _guarded[kind]:
            del _guarded[kind], kind.__getattribute__
            if vars(kind).get("__setattr__") is checked_setattr:
                del kind.__setattr__


def _checked_getattribute(replica: Replicated, name: str) -> Any:
    own = object.__getattribute__(replica, "__dict__").get("__totora__")
    if own is not None and (report := own.guards.get(name)) and running_here() is None:
        report(f"{own.name}.{name} is on the nodes, not in this process: read it in a method with @query")
    return object.__getattribute__(replica, name)


def checked_setattr(replica: Replicated, name: str, value: object) -> None:
    """The `__setattr__` of a class that has guarded objects."""
    own = object.__getattribute__(replica, "__dict__").get("__totora__")
    if own is not None and (report := own.guards.get(name)) and running_here() is None:
        report(f"{own.name}.{name} is on the nodes, not in this process: set it in a method with @command")
    object.__setattr__(replica, name, value)
