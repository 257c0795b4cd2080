"""Refuses to give the same state machine in memory to a second node, which would apply the whole log again."""

import gc
import sys
from typing import Final
from weakref import WeakValueDictionary

from ..errors import ConfigurationError

HELD_MAX: Final = 64
"""The most machines without weak references that are remembered as used. Beyond it, the oldest is forgotten.

Without a limit, machines that refer to themselves would stay there for ever.
"""

_used: Final[WeakValueDictionary[int, object]] = WeakValueDictionary()
"""The machines that were passed to a node. The key is their `id`, because they may be unhashable, or equal."""

_held: Final[dict[int, object]] = {}
"""The used machines that allow no weak references, such as dataclasses with slots and the structs of msgspec."""


def claim_machine(machine: object) -> None:
    """Record that a node gets this machine. Raises ConfigurationError if another node got it before."""
    if id(machine) in _used or id(machine) in _held:
        name = type(machine).__name__
        raise ConfigurationError(
            f"another node already got this {name}, so it would execute commands twice: give each node a new "
            f"{name}, also for a restart"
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
            # Two references always exist: the one in `_held`, and the argument of `getrefcount`.
            if sys.getrefcount(_held.get(key)) <= 2:
                _held.pop(key, None)
