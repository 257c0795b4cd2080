"""Warns when a second node gets a state machine in memory, because each node applies the whole log to its machine."""

from __future__ import annotations

import gc
import sys
from typing import Final
from weakref import WeakValueDictionary

from ..raft.api.lines import warn_at_users_line

HELD_MAX: Final = 64
"""Beyond this number, the oldest machine in `_held` is forgotten. One that refers to itself would stay for ever."""

_used: Final[WeakValueDictionary[int, object]] = WeakValueDictionary()
"""By `id`, because a machine may be unhashable, or equal to another one."""

_held: Final[dict[int, object]] = {}
"""The machines that allow no weak references, such as dataclasses with slots and the structs of msgspec."""


def note_machine(machine: object) -> None:
    """A node gets this machine. A second use is no error, because a program may have reset it."""
    if id(machine) in _used or id(machine) in _held:
        name = type(machine).__name__
        warn_at_users_line(
            f"another node already got this {name}, so it will execute commands twice unless you have reset it: "
            f"give each node a new {name}, also for a restart"
        )
    try:
        _used[id(machine)] = machine
    except TypeError:
        _hold(machine)


def _hold(machine: object) -> None:
    if _release_unused not in gc.callbacks:
        gc.callbacks.append(_release_unused)
    _held[id(machine)] = machine
    for key in list(_held)[:-HELD_MAX]:
        _held.pop(key, None)


def _release_unused(phase: str, _: dict[str, int]) -> None:
    """Free the machines that the program has dropped, at each run of the garbage collector."""
    if phase == "stop":
        for key in list(_held):
            if sys.getrefcount(_held.get(key)) <= 2:  # The dictionary and the argument.
                _held.pop(key, None)
