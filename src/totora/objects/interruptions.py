"""Keeps an exception within totora's own code from leaving a lease renewed.

A signal handler can raise an exception between any two steps of the main thread, also before the first line of a function.
See docs/design/timers.md#leases-for-locks-elections-and-jobs.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import weakref
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import lru_cache, partial, wraps
from inspect import iscoroutinefunction
from types import MethodType
from typing import Any, Concatenate, Final, ParamSpec, Protocol, TypeVar, cast

from ..classes.caller.eager import error_of_start
from ..classes.declaring.replicated import Replicated
from ..raft.api.portal import Abandonable
from ..state.methods.wrapper import Options
from .requests import Request, _Method, wait_for, writes

P = ParamSpec("P")
R = TypeVar("R")
F = TypeVar("F", bound=Callable[..., Any])
A_co = TypeVar("A_co", bound=Awaitable[Any], covariant=True)


class Interruptible(Protocol):
    """The handle of a lease."""

    def _interrupted(self, error: BaseException, *, may_repeat: bool = False) -> None:
        """Give the lease back, from any thread. may_repeat: the caller may try its call again before that."""

    def _note(self, error: BaseException | None) -> None:
        """From any thread: the lease is about to end, while the program handles this error."""


def guarded(method: F) -> F:
    """Mark a method of an `Interruptible` after whose failure the program would not release the lease."""

    def call(self: Interruptible, *args: Any) -> Any:
        try:
            return method(self, *args)
        except BaseException as error:
            self._interrupted(error)
            raise

    async def run(self: Interruptible, *args: Any) -> Any:
        try:
            return await method(self, *args)
        except BaseException as error:
            self._interrupted(error)
            raise

    return cast(F, wraps(method)(run if iscoroutinefunction(method) else call))


class _Ending(Request[P, A_co]):
    """A request that ends a lease."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> A_co:
        try:
            cast(Interruptible, self._owner)._note(sys.exception())
            started = super().__call__(*args, **kwargs)
            self._failed(error_of_start(started))
            return started
        except BaseException as error:
            self._failed(error)
            raise

    def wait(self, *args: P.args, **kwargs: P.kwargs) -> Any:
        try:
            cast(Interruptible, self._owner)._note(sys.exception())
            return super().wait(*args, **kwargs)
        except BaseException as error:
            self._failed(error)
            raise

    def _failed(self, error: BaseException | None) -> None:
        if error is not None and not isinstance(
            error, TypeError
        ):  # A call with wrong arguments has no effect.
            cast(Interruptible, self._owner)._interrupted(error, may_repeat=True)


def ends_lease(body: Callable[Concatenate[Any, Options, P], A_co]) -> _Method[P, A_co]:
    """Like `writes`, for a method of an `Interruptible` that ends its lease."""
    method = writes(body)
    method.request_type = _Ending
    return method


class Handover:
    """A thread's call that takes a lease, until the program has its handle.

    A signal handler can raise just after a function has returned the handle, and before its caller has stored it. So the
    event loop keeps the outcome here, and the outermost function of the call gives it back.
    """

    def __init__(self, replica: Replicated) -> None:
        self._replica: Final = replica
        self._outcome: asyncio.Future[Any] | None = None

    def wait(self, name: str, ask: Callable[[], Awaitable[R]]) -> R:
        """Like `wait_for`."""
        return wait_for(self._replica, name, partial(self._start, ask))

    def _start(self, ask: Callable[[], Awaitable[R]]) -> asyncio.Future[R]:
        outcome = self._outcome = asyncio.ensure_future(ask())
        return outcome

    def give_back(self) -> None:
        """The portal cancels a call that has no outcome yet, so this concerns only one that has."""
        outcome = self._outcome
        if outcome is None or not outcome.done() or outcome.cancelled() or outcome.exception() is not None:
            return
        if isinstance(handle := outcome.result(), Abandonable):
            with suppress(RuntimeError):  # The loop is closed.
                outcome.get_loop().call_soon_threadsafe(handle._abandon)


class Block:
    """One `with` or `async with` statement.

    No `try` covers the start of `__exit__`. So the statement calls it through a wrapper that is written in C and counts its
    calls, which a signal handler cannot prevent. A cache without entries is such a wrapper.
    """

    def __init__(self, counted: Any) -> None:
        self._counted: Final = counted

    @property
    def has_ended(self) -> bool:
        """Whether the statement has called its `__exit__` or `__aexit__`."""
        return bool(self._counted.cache_info().misses)


_local: Final = threading.local()


class _Exit:
    """Gives each statement its own wrapper. Python looks it up immediately before it calls `__enter__`."""

    def __init__(self, method: Callable[..., Any]) -> None:
        self._method: Final = method

    def __get__(self, manager: object, kind: type | None = None) -> Callable[..., Any]:
        if manager is None:
            return self._method
        counted = lru_cache(maxsize=0)(MethodType(self._method, manager))
        _local.exit = weakref.ref(counted)
        return counted


def ends_block(method: F) -> F:
    """Mark an `__exit__` or `__aexit__` for `entering_block`."""
    return cast(F, _Exit(method))


def entering_block(manager: object) -> Block | None:
    """At the start of `__enter__` or `__aenter__`: the statement that calls it; None: it is another caller."""
    reference, _local.exit = getattr(_local, "exit", None), None
    counted = None if reference is None else reference()
    if counted is None or counted.__wrapped__.__self__ is not manager or counted.cache_info().misses:
        return None
    return Block(counted)
