"""Checks that a node touches its stored machine only in the jobs of the machine's thread.

The simulator has one thread, so neither the machine nor its database could notice such a mistake.
"""

import sys
from collections.abc import Callable
from functools import cache
from typing import Any, Final

from ...state.stored.data import StoredData
from .machine_thread import VirtualMachineThread

_WAYS: Final = ("_machine", "_target", "_hooks")
"""The attributes of a `StoredData` through which a node can reach the user's machine."""


def watch_access(data: StoredData, thread: VirtualMachineThread, fail: Callable[[Exception], None]) -> None:
    """From now on, call `fail` with an error whenever the machine is used outside of a job of `thread`.

    Queries that run in threads of their own are exempt.
    """

    def check(user: str) -> None:
        is_parallel_query = user in ("run_query", "stops_query") and data.query_threads is not None
        only_inspects = user == "reads_lazily"
        if not (thread.is_in_job or is_parallel_query or only_inspects):
            fail(AssertionError(f"{user} has touched a stored machine outside of the jobs of its thread"))

    vars(data)["_check_access"] = check
    kind: type = type(data)
    data.__class__ = _watched(kind)


@cache
def _watched(kind: type) -> type[Any]:
    return type(kind.__name__, (kind,), {name: _checked(name) for name in _WAYS})


def _checked(name: str) -> property:
    def get(data: StoredData) -> Any:
        vars(data)["_check_access"](sys._getframe(1).f_code.co_name)
        return vars(data)[name]

    return property(get)
