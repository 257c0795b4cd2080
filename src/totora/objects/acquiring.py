"""`Acquisition`: gets a lock, a job or the like, and gives it back if its caller is gone by then."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Final, cast

from ..errors import LeaseLost, NotAppended, NotYet, OutcomeUnknown, Unavailable
from ..facade.cleanups import start_cleanup
from ..ports import Clock
from ..raft.api.futures import new_future, settle
from ..raft.api.owners import Owner, current_owner
from ..raft.session.requests import timeout_ns_of
from ..state.methods.call import Call
from ..state.methods.wrapper import Options
from ..types import FAR_NS
from .holding import OUTAGE_S, PAUSE_NS, End, Held, LeaseKeeper, alarm, pause
from .interruptions import Handover
from .requests import Request, _Method

UNDO_NS: Final = 250_000_000
"""How long a call that timed out or was cancelled waits for its lease to be given back, as the process may exit."""

CLAIM_NS: Final = 1_000_000_000
"""The minimum timeout for claiming a job that a waiting worker was offered. It may exceed the caller's timeout."""


class GivenBack(Exception):
    """Raised by `Acquisition.convert` after it has ended a lease whose result the caller cannot use.

    The acquisition then sends its request again.
    """


class _OwnedOptions(Options, total=False):
    """The options of a call, with the thread or task that made it."""

    caller: Owner


class _Taking[**P, A: Awaitable[Any]](Request[P, A]):
    """A request that takes a lease. Its coroutine may run in another task than the call, as with `asyncio.gather`."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> A:
        return called_by(current_owner(), self)(*args, **kwargs)

    def wait(self, *args: P.args, **kwargs: P.kwargs) -> Any:
        handover = Handover(self._owner._replica)
        try:
            return handover.wait(self.__name__, self._prepared(args, kwargs))
        except BaseException:
            handover.give_back()
            raise


def called_by[**P, A: Awaitable[Any]](caller: Owner, request: Request[P, A]) -> Request[P, A]:
    """Return a copy of the request whose lease will belong to `caller`, a thread or task."""
    options = _OwnedOptions(**request._options, caller=caller)
    return Request(cast("_Method[P, A]", request._method), request._owner, options)


def takes_lease[**P, A: Awaitable[Any]](method: _Method[P, A]) -> _Method[P, A]:
    """Mark a method that passes its options to an `Acquisition`, and returns the handle."""
    method.request_type = _Taking
    return method


@dataclass(slots=True, kw_only=True)
class Acquisition[H]:
    """The requests with which one call of `acquire`, `take` or the like gets its lease.

    The last argument of `request`, `claim` and `decline` is a timeout in seconds.

    options: the options that the caller gave to `using`.
    what: the name of the lock or the like, for messages.
    request: sends the command that returns a lease, and a result that is false if the caller must wait.
    result_of: the query that waits for the result of a lease. A false one means that the lease has ended.
    handle: makes the result of the call from the lease and that result. The call must return it without another step,
        because the lease would stay renewed after an exception in that step.
    convert: gets the lease and that result, and returns what `handle` gets in its place.
    claim: if given, confirms a result that was waited for, and returns whether the lease is still valid.
    decline: ends a lease whose caller is gone. Default: `Leases.end`.
    retries: whether to try again if the cluster does not answer, or the lease is lost while it waits.
    is_reversible: whether the end of the lease undoes the request. Then the request may outlive its caller.
    """

    keeper: LeaseKeeper
    options: Options
    what: str
    ttl_ns: int
    request: Callable[[float], Awaitable[tuple[int, Any]]]
    result_of: Call[[int], Any]
    handle: Callable[[Held, Any], H]
    convert: Callable[[int, Any], Awaitable[Any]] | None = None
    claim: Callable[[int, float], Awaitable[bool]] | None = None
    decline: End | None = None
    retries: bool
    is_reversible: bool = True

    async def run(self, timeout_s: float | None) -> H | None:
        """Get the lease, and return its handle.

        Returns None if the lock or job is not available and `request` does not wait for it.

        timeout_s: the maximum time to wait; None: no limit.

        Raises NotYet after the timeout, and the errors of `request`.
        """
        clock = self.keeper.replica.caller.clock
        deadline_ns = FAR_NS if timeout_s is None else clock.now_ns() + timeout_ns_of(timeout_s)
        while True:
            try:
                return await self._attempt(clock, deadline_ns)
            except GivenBack:
                if deadline_ns - clock.now_ns() <= PAUSE_NS:
                    raise NotYet(f"{self.what} that this release can read was not found in time") from None
                continue
            except NotAppended, OutcomeUnknown, LeaseLost:
                if not self.retries or deadline_ns - clock.now_ns() <= PAUSE_NS:
                    raise
            await pause(clock)

    async def _attempt(self, clock: Clock, deadline_ns: int) -> H | None:
        since_ns = clock.now_ns()
        until_ns = deadline_ns if self.retries else min(deadline_ns, since_ns + self.ttl_ns)
        timeout_s = self.ttl_ns / 1e9 + OUTAGE_S if self.is_reversible else (until_ns - since_ns) / 1e9
        held = None
        sent = asyncio.ensure_future(self.request(timeout_s))
        try:
            await _wait(clock, sent, until_ns if self.is_reversible else FAR_NS)
            if not sent.done():
                # This query is sent only for its error, which says why the cluster does not answer.
                await self.result_of.using(timeout_s=0)(0)
                raise Unavailable(f"the request for {self.what} got no answer in time")
            lease, result = sent.result()
            if not lease:
                return None
            # After a slow answer, the lease is renewed at once, because this process cannot tell when it began. The
            # request may have waited behind a slow command.
            if (now_ns := clock.now_ns()) - since_ns > self.ttl_ns // 2:
                since_ns = now_ns if await self.keeper.confirm(lease, self.ttl_ns) else since_ns
            held = Held(self.keeper, clock, lease, self.ttl_ns, since_ns, self.what)
            held._lease.decline = self.decline
            self.keeper.keep(held._lease)
            result = await self._result(clock, held, result, deadline_ns)
            if self.convert is not None:
                result = await self.convert(lease, result)
            held._lease.owners = current_owner(), cast(_OwnedOptions, self.options).get("caller")
            return self.handle(held, result)
        except BaseException as error:
            # The lease is also given back after GeneratorExit, which is raised if nobody awaits this call any longer.
            if not sent.get_loop().is_closed():
                if held is not None:
                    self.keeper.forget(held._lease)
                undone = start_cleanup(sent.get_loop(), self._undo(clock, sent))
                if isinstance(error, NotYet | asyncio.CancelledError):
                    await _wait(clock, undone, clock.now_ns() + UNDO_NS)
            raise

    async def _result(self, clock: Clock, held: Held, result: Any, deadline_ns: int) -> Any:
        """Wait until the lock or job is granted, unless `result` has it. Raises LeaseLost if the lease ends first."""
        result = result or await self._wait_in_queue(clock, held, deadline_ns)
        if not result:
            held.lose()
        held.check()
        return result

    async def _wait_in_queue(self, clock: Clock, held: Held, deadline_ns: int) -> Any:
        result = await _repeat(
            clock,
            held,
            deadline_ns,
            lambda lease, timeout_s: self.result_of.using(timeout_s=timeout_s)(lease),
        )
        if not result or self.claim is None:
            return result
        is_claimed = await _repeat(clock, held, max(deadline_ns, clock.now_ns() + CLAIM_NS), self.claim)
        return result if is_claimed else None

    async def _undo(self, clock: Clock, sent: asyncio.Future[tuple[int, Any]]) -> None:
        """Wait for the request `sent`, whose caller has failed or given up, and give back any lease that it has got.

        If that fails, the lease expires by itself.
        """
        lease, _ = await sent
        if lease:
            await self.keeper.give_back(clock, lease, self.ttl_ns, self.decline)


async def _repeat(
    clock: Clock, held: Held, deadline_ns: int, send: Callable[[int, float], Awaitable[Any]]
) -> Any:
    """Repeat a request about a lease until it has an answer. Returns None if the lease is lost first."""
    while held.is_held:
        left_ns = deadline_ns - clock.now_ns()
        # The last two requests share their time, because an election would fail a short last one, and with it the call.
        timeout_ns = left_ns if left_ns <= held.ttl_ns else min(held.ttl_ns, left_ns // 2)
        try:
            return await send(held.token, timeout_ns / 1e9)
        except (NotYet, NotAppended) as error:
            if deadline_ns - clock.now_ns() <= PAUSE_NS:
                raise
            if isinstance(error, NotAppended):
                await pause(clock)
    return None


async def _wait(clock: Clock, future: asyncio.Future[Any], until_ns: int) -> None:
    """Wait until the future is done or the time is reached. The future is never cancelled."""
    over: asyncio.Future[None] = new_future() if until_ns == FAR_NS else alarm(clock, until_ns)
    future.add_done_callback(lambda _: settle(over, None))
    await over
