"""Takes keys and chunks out of the sight of the garbage collector (docs/design/transactions.md#garbage-collections).

A full collection stops all threads while it visits each tracked object and each item of one. Python tracks every `UUID`, and
every list. But those in `Rows` are never part of a cycle, so their reference counts alone free them, tracked or not.
"""

from __future__ import annotations

from collections.abc import Callable
from gc import is_tracked
from typing import Final
from uuid import UUID


def untrack_key(key: object, is_inner: bool = False) -> None:
    """Only a `UUID`, or a tuple whose items are all untracked, is known to lead back to nothing."""
    if type(key) is tuple:
        if not is_inner and {int, str}.issuperset(map(type, key)):
            return  # The first collection that meets it untracks it, which is faster than `ctypes`.
        for item in filter(is_tracked, key):
            untrack_key(item, is_inner=True)
        if not any(map(is_tracked, key)):
            untrack(key)
    elif type(key) is UUID:
        untrack(key)


def untrack(value: object) -> None:
    """The caller guarantees that the value is never part of a cycle, which could not be collected."""
    if is_tracked(value):  # The function of the interpreter must get no other object.
        _UNTRACK(value)


def _interpreter_function() -> Callable[[object], object]:
    """It belongs to the stable interface of CPython. Without it, objects stay tracked."""
    try:
        import ctypes  # Imported here because some builds of Python lack it.

        return ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))
    except Exception:  # Loading a library can fail in many ways, and rows work without it.
        return id


_UNTRACK: Final = _interpreter_function()
"""It is loaded with this module, because an import opens files and could fail in the middle of a change of the state."""
