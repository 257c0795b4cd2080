"""Hides the keys and chunks of tables from the garbage collector (docs/appendix/design/transactions.md#garbage-collections).

A full collection stops all threads while it visits each tracked object and each item of one. Python tracks every `UUID`, and
every list. But those in `Rows` are never part of a cycle, so their reference counts alone free them, tracked or not.
"""

from collections.abc import Callable
from gc import is_tracked
from typing import Final
from uuid import UUID


def untrack_key(key: object, is_inner: bool = False) -> None:
    """Hide a key from the garbage collector if it cannot be part of a reference cycle.

    That is known only for a `UUID`, and for a tuple whose items are all untracked.
    """
    if type(key) is tuple:
        if not is_inner and {int, str}.issuperset(map(type, key)):
            # The next garbage collection untracks such a tuple by itself, which is faster than `ctypes`.
            return
        for item in filter(is_tracked, key):
            untrack_key(item, is_inner=True)
        if not any(map(is_tracked, key)):
            untrack(key)
    elif type(key) is UUID:
        untrack(key)


def untrack(value: object) -> None:
    """Hide a value from the garbage collector.

    The caller guarantees that the value is never part of a reference cycle, which could not be collected.
    """
    if is_tracked(value):  # The interpreter's function must only be called for a tracked object.
        _UNTRACK(value)


def _interpreter_function() -> Callable[[object], object]:
    """Return `PyObject_GC_UnTrack` from CPython's stable interface.

    If it cannot be loaded, return a function without an effect, so that objects stay tracked.
    """
    try:
        # `ctypes` is imported here, because some builds of Python lack it.
        import ctypes

        return ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))
    except Exception:  # Loading a library can fail in many ways, and rows work without it.
        return id


_UNTRACK: Final = _interpreter_function()
"""The function that hides an object from the garbage collector.

It is loaded with this module, because a later import would open files, and could fail in the middle of a change of the
state.
"""
