"""What a call returns until it is awaited. It reveals a forgotten `await` or `.wait`, which Python would accept."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Coroutine, Generator
from types import CoroutineType, FrameType
from typing import Any, TypeVar, cast

from ...errors import ConfigurationError
from ...machines.classes.discarded_calls import discards_call
from ..system.log_messages import log_event
from ..system.running_loop import current_loop

R = TypeVar("R")


def _refuse_condition(_: object) -> bool:
    """Raises ConfigurationError."""
    asker = str(sys._getframe(1).f_globals.get("__name__"))
    if asker.startswith("asyncio."):  # From Python 3.12 on, the `repr` of a task tests its coroutine.
        return True
    raise ConfigurationError(
        "the result of this call is pending, so it is neither true nor false: `await` the call, or use "
        "`.wait(...)` in synchronous code; to test for a future, write `is not None`"
    )


class CallFuture(asyncio.Future[R]):
    """The future of a request. asyncio logs its error if nobody awaits it."""

    __slots__ = ()

    __bool__ = _refuse_condition


class CallCoroutine:
    """A proxy for the coroutine of a call, which logs an event if it is dropped without any use.

    Python's own warning appears only once for each line, and never for a coroutine that has started at the call.
    """

    __slots__ = ("__weakref__", "_is_used", "_name", "coroutine")

    # For frameworks that await a result only if `inspect.iscoroutine` accepts it.
    __class__: Any = CoroutineType

    __bool__ = _refuse_condition

    def __init__(self, coroutine: Coroutine[Any, Any, Any], name: str) -> None:
        self.coroutine = coroutine
        self._name = name
        self._is_used = False

    def __await__(self) -> Generator[Any, None, Any]:
        self._is_used = True
        return self.coroutine.__await__()

    __iter__ = __await__

    def send(self, value: None = None) -> Any:
        self._is_used = True
        return self.coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        self._is_used = True
        return self.coroutine.throw(*error)

    def close(self) -> None:
        self._is_used = True
        self.coroutine.close()

    def __getattr__(self, name: str) -> Any:
        # A plain read would call this method again if an interrupt has ended the constructor.
        return getattr(object.__getattribute__(self, "coroutine"), name)

    def __repr__(self) -> str:
        return f"<call of {self._name}, which needs `await` or `.wait(...)`>"

    def __del__(self) -> None:
        if not getattr(self, "_is_used", True):
            log_event(logging.ERROR, "call_dropped", {"call": self._name})


def checked_coroutine(
    coroutine: Coroutine[Any, Any, R], name: str, instead: str = ".wait(...)"
) -> Coroutine[Any, Any, R]:
    """The result of a call for its caller. Raises ConfigurationError if synchronous code discards it.

    Other synchronous code may pass it to an event loop, as in `asyncio.run(mails.put("a"))`.

    instead: how synchronous code makes this call.
    """
    if current_loop() is None and _is_discarded(sys._getframe(1)):
        coroutine.close()
        raise ConfigurationError(
            f"no event loop runs in this thread, so {name} would do nothing: call it with `{instead}`"
        )
    return cast("Coroutine[Any, Any, R]", CallCoroutine(coroutine, name))


def _is_discarded(frame: FrameType | None) -> bool:
    """Whether the call that has reached this frame of totora is a statement of its own."""
    while frame is not None and _is_call_of_wrapper(frame):
        frame = frame.f_back
    return frame is not None and discards_call(frame)


def _is_call_of_wrapper(frame: FrameType) -> bool:
    return frame.f_code.co_name == "__call__" and str(frame.f_globals.get("__name__")).startswith("totora.")
