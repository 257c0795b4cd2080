"""Gives a lease back if an exception, such as KeyboardInterrupt, interrupts totora's own code for it.

Otherwise the lease would still be renewed, although nobody would release it.

A signal handler can raise an exception between any two steps of the main thread, also before the first line of a
function. See docs/appendix/design/timers.md#leases-for-locks-elections-and-jobs.
"""

import asyncio
import sys
import threading
import weakref
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import lru_cache, partial, wraps
from inspect import iscoroutinefunction
from types import MethodType
from typing import Any, Concatenate, Final, Protocol, cast

from ..classes.caller.eager import error_of_start
from ..classes.declaring.replicated import Replicated
from ..raft.api.portal import Abandonable
from ..state.methods.wrapper import Options
from .requests import Request, _Method, wait_for, writes


class Interruptible(Protocol):
    """The object through which a program holds a lease, such as a `Held` or a `Task`."""

    def _interrupted(self, error: BaseException, *, may_repeat: bool = False) -> None:
        """Give the lease back after an exception. Any thread may call this.

        may_repeat: whether the caller first gets some time to try its call again.
        """

    def _note(self, error: BaseException | None) -> None:
        """Remember the error that the program is handling as it ends the lease. Any thread may call this."""


def guarded[F: Callable[..., Any]](method: F) -> F:
    """Decorate a method of an `Interruptible` so that any exception in it is passed to `_interrupted`.

    This is for methods such as `__enter__`, after whose failure the program would not release the lease.
    """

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


class _Ending[**P, A: Awaitable[Any]](Request[P, A]):
    """A request that ends a lease."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> A:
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
        # A TypeError leaves the lease as it is, because a call with wrong arguments has no effect.
        if error is not None and not isinstance(error, TypeError):
            cast(Interruptible, self._owner)._interrupted(error, may_repeat=True)


def ends_lease[**P, A: Awaitable[Any]](body: Callable[Concatenate[Any, Options, P], A]) -> _Method[P, A]:
    """Mark a method of an `Interruptible` that sends the command to end its lease.

    It behaves as with `@writes`, but the lease is also given back if the call is interrupted.
    """
    method = writes(body)
    method.request_type = _Ending
    return method


class Handover:
    """Lets a thread take a lease, and give it back if the call is interrupted before the program has the handle.

    A signal handler can raise just after a function has returned the handle, and before its caller has stored it. So
    the event loop keeps the outcome here, and the outermost function of the call gives it back.
    """

    def __init__(self, replica: Replicated) -> None:
        self._replica: Final = replica
        self._outcome: asyncio.Future[Any] | None = None

    def wait[R](self, name: str, ask: Callable[[], Awaitable[R]]) -> R:
        """Call `ask` on the event loop and wait for its result in this thread, keeping the outcome for `give_back`."""
        return wait_for(self._replica, name, partial(self._start, ask))

    def _start[R](self, ask: Callable[[], Awaitable[R]]) -> asyncio.Future[R]:
        outcome = self._outcome = asyncio.ensure_future(ask())
        return outcome

    def give_back(self) -> None:
        """Give back the lease if the call has already acquired it.

        A call that has no outcome yet needs nothing here, because the portal to the event loop cancels it.
        """
        outcome = self._outcome
        if outcome is None or not outcome.done() or outcome.cancelled() or outcome.exception() is not None:
            return
        if isinstance(handle := outcome.result(), Abandonable):
            # If the event loop is already closed, nothing renews the lease, and it expires by itself.
            with suppress(RuntimeError):
                outcome.get_loop().call_soon_threadsafe(handle._abandon)


class Block:
    """Tells whether a `with` or `async with` statement has ended, even if its `__exit__` was interrupted.

    No `try` covers the start of `__exit__`. So the statement calls it through a wrapper that is written in C and counts
    its calls, which a signal handler cannot prevent. A cache without entries is such a wrapper.
    """

    def __init__(self, counted: Any) -> None:
        self._counted: Final = counted

    @property
    def has_ended(self) -> bool:
        """Whether the statement has called its `__exit__` or `__aexit__`."""
        return bool(self._counted.cache_info().misses)


_local: Final = threading.local()


class _Exit:
    """A descriptor for `__exit__` that gives each `with` statement its own counting wrapper, as `Block` needs.

    Python looks up `__exit__` immediately before it calls `__enter__`.
    """

    def __init__(self, method: Callable[..., Any]) -> None:
        self._method: Final = method

    def __get__(self, manager: object, kind: type | None = None) -> Callable[..., Any]:
        if manager is None:
            return self._method
        counted = lru_cache(maxsize=0)(MethodType(self._method, manager))
        _local.exit = weakref.ref(counted)
        return counted


def ends_block[F: Callable[..., Any]](method: F) -> F:
    """Decorate an `__exit__` or `__aexit__`, so that `entering_block` can track the statements that call it."""
    return cast(F, _Exit(method))


def entering_block(manager: object) -> Block | None:
    """Return the `with` statement that is entering `manager`, or None if the caller is no such statement.

    Call this at the start of `__enter__` or `__aenter__`.
    """
    reference, _local.exit = getattr(_local, "exit", None), None
    counted = None if reference is None else reference()
    if counted is None or counted.__wrapped__.__self__ is not manager or counted.cache_info().misses:
        return None
    return Block(counted)
