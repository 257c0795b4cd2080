"""`eager`: runs a coroutine up to its first suspension, like an eager task of asyncio."""

from collections.abc import Coroutine
from types import CoroutineType
from typing import Any, Self, cast

from ...raft.api.pending import CallCoroutine


def eager[R](coroutine: Coroutine[Any, Any, R]) -> Coroutine[Any, Any, R]:
    """Start a coroutine now. Returns a coroutine for the rest, which also raises the errors of the start.

    Another task may await the rest, so the start must not depend on the current task.
    """
    return cast("Coroutine[Any, Any, R]", _Started(coroutine))


def error_of_start(coroutine: object) -> Exception | None:
    """Return the error that a result of `eager` raises when it is awaited, if its start has failed."""
    if isinstance(coroutine, CallCoroutine):
        coroutine = coroutine.coroutine
    first = coroutine._first if isinstance(coroutine, _Started) else None
    return first if isinstance(first, Exception) and not isinstance(first, StopIteration) else None


class _Started:
    """A proxy for a coroutine, whose first step repeats the outcome of the start.

    An `async def` would not pass on a cancellation that arrives before its own first step.
    """

    __slots__ = ("_coroutine", "_first")

    # The proxy poses as a coroutine, because some frameworks await only what `inspect.iscoroutine` accepts.
    __class__: Any = CoroutineType

    def __init__(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        self._coroutine = coroutine
        try:
            self._first = coroutine.send(None)
        except Exception as ended:
            # A coroutine that returns at once raises StopIteration, which carries its result.
            self._first = ended

    def __await__(self) -> Self:
        return self

    def send(self, value: None = None) -> Any:
        first, self._first = self._first, None
        if isinstance(first, Exception):
            raise first
        return self._coroutine.send(value) if first is None else first

    __iter__, __next__ = __await__, send

    def throw(self, error: BaseException, *rest: Any) -> Any:
        first, self._first = self._first, None
        if isinstance(first, Exception):
            raise error
        if first is not None:
            # Cancel the future that the coroutine waits for, as a cancelled asyncio task would.
            first.cancel()
        return self._coroutine.throw(error, *rest)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._coroutine, name)
