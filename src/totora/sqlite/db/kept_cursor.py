"""`KeptCursor`: a cursor that is created outside of calls, as by `self.cursor = self.db.cursor()` in a constructor."""

from collections.abc import Callable
from typing import Any, Self


class KeptCursor:
    """A cursor that was created outside of commands and queries. It forwards to a new real cursor in each call.

    One cursor for all calls would remember `lastrowid`, which a replica loses when it restarts.

    new: creates a cursor for the current call.
    of_call: returns the cursors that this call has got in this way, or None if no call runs in this thread.
    """

    __slots__ = ("_new", "_of_call", "_options")

    def __init__(self, new: Callable[[], Any], of_call: Callable[[], dict[object, Any] | None]) -> None:
        self._new = new
        self._of_call = of_call
        self._options: dict[str, object] = {}
        """The attributes that were set outside of calls, such as `row_factory`."""

    def _current(self) -> Any:
        cursors = self._of_call()
        if cursors is not None and self in cursors:
            return cursors[self]
        cursor = self._new()
        for name, value in self._options.items():
            setattr(cursor, name, value)
        if cursors is not None:
            cursors[self] = cursor
        return cursor

    def __getattr__(self, name: str) -> Any:
        # `copy` creates an object whose slots are still unset. Forwarding their lookup would recurse without end.
        if name in self.__slots__:
            raise AttributeError(name)
        return getattr(self._current(), name)

    def __setattr__(self, name: str, value: object) -> None:
        if name in self.__slots__:
            super().__setattr__(name, value)
            return
        setattr(self._current(), name, value)
        if self._of_call() is None:
            self._options[name] = value

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        return next(self._current())
