"""Sends requests of users to the state machine, so that they and their results need a limited amount of memory.

The size of a result is not known in advance. So a request first reserves little memory. If that is not enough, the
store changes nothing and answers with the size, and the request is sent again when that much is free.
"""

import asyncio
import secrets
import sys
from collections.abc import Awaitable, Callable, Generator
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, NamedTuple

from ...errors import NodeStopped, Overloaded
from ...http.buffers import LARGE_BYTES, Account
from ...raft.api.futures import new_future, settle
from ...raft.session.requests import Leased, Stale
from ...state.methods.call import Call
from ..store import Answer, Store
from ..store.answers import requests_too_many
from ..store.limits import KEY_READS_MAX, RESERVE_MORE, SMALL_BYTES, with_limits
from ..wire.status import Code, EtcdError
from .admission import Admission

Outcome = Answer | Awaitable[Answer]

REQUEST_BYTES_MAX: Final = 3 << 19
"""The limit of etcd for a request: 1.5 MiB."""

PART_BYTES: Final = 900_000
"""The size of the parts in which a large request is sent, because an entry of the log holds at most 1 MiB."""

IN_FLIGHT_BYTES_MAX: Final = 8 << 20
"""The memory for running requests and their results in each queue of a `Sender`. Small requests get twice as much."""

WAIT_S: Final = 30.0
ATTEMPTS_MAX: Final = 8
"""How often a request is sent without effect before it fails with 'too many requests'.

It also fails that way if it waits for memory longer than `WAIT_S`.
"""

CLIENT: Final[ContextVar[Account | None]] = ContextVar("client", default=None)
"""The connection that gets the results of the current task, or None if this process gets them."""

type Deliver = Callable[[Answer | Exception], None]

type _Send = Callable[[bytes], Awaitable[Answer]]
"""Passes an encoded request to a method of the store."""


class User(NamedTuple):
    """The user that makes a request.

    name: empty if the client did not say it.
    login: identifies the check of the password; 0: the user was identified in another way.
    """

    name: str = ""
    login: int = 0


ANYBODY: Final = User()
"""The user of a request that names none. The state machine refuses it while users are enabled."""


class Sender:
    """Sends requests to the state machine. Methods are called as in `Store`.

    quota_bytes: the store refuses writes that would make it larger.
    keeps_order: send each request that fits into one entry at once. The node or client limits them.
    """

    def __init__(self, store: Store, quota_bytes: int, *, keeps_order: bool = False) -> None:
        self._store = store
        self.quota_bytes = quota_bytes
        self.small_bytes_max: Final = PART_BYTES if keeps_order else SMALL_BYTES
        self.small: Final = Admission(sys.maxsize if keeps_order else 2 * IN_FLIGHT_BYTES_MAX, SMALL_BYTES)
        # Serializable reads have their own queue, so that they do not wait behind requests that need a majority.
        self.serializable: Final = Admission(IN_FLIGHT_BYTES_MAX, SMALL_BYTES)
        self.uploads: Final = Admission(IN_FLIGHT_BYTES_MAX, SMALL_BYTES)
        # These two queues hold requests that are sent again because their result needs more memory. They are separate
        # so that results up to LARGE_BYTES never wait behind larger ones.
        self.medium: Final = Admission(IN_FLIGHT_BYTES_MAX, LARGE_BYTES)
        self.large: Final = Admission(IN_FLIGHT_BYTES_MAX, LARGE_BYTES + 1)
        self._key_reads: list[_KeyRead] = []
        self._plain: Final[dict[str, Call[[bytes], Answer]]] = {
            method.__name__: method
            for method in (
                store.put,
                store.delete_range,
                store.txn,
                store.compact,
                store.grant,
                store.revoke,
                store.keep_alive,
                store.range,
                store.txn_reads,
                store.time_to_live,
                store.leases,
            )
        }

    def query(
        self,
        method: str,
        request: bytes,
        user: User,
        read: Stale | Leased | None = None,
        timeout_s: float | None = None,
    ) -> Pending:
        """Prepare a query of the store. It is linearizable unless `read` allows an older state."""
        send: _Send
        if user is ANYBODY and method in self._plain:
            send = self._plain[method].using(read=read, timeout_s=timeout_s)
        else:
            send = partial(self._store.read_as_user.using(read=read, timeout_s=timeout_s), *user, method)
        return Pending(self, send, request, self.serializable if isinstance(read, Stale) else self.small)

    def command(self, method: str, request: bytes, user: User, timeout_s: float | None = None) -> Pending:
        """Prepare a command of the store. Raises EtcdError if the request is too large."""
        send: _Send
        if len(request) > REQUEST_BYTES_MAX:
            raise EtcdError(Code.INVALID_ARGUMENT, "etcdserver: request is too large")
        if len(request) > PART_BYTES:
            send = partial(self._in_parts, method, user, timeout_s)
        elif user is ANYBODY and timeout_s is None and method in self._plain:
            send = self._plain[method]
        else:
            send = partial(self._store.as_user.using(timeout_s=timeout_s), *user, method)
        return Pending(self, send, request, self.small)

    async def _in_parts(self, method: str, user: User, timeout_s: float | None, request: bytes) -> Answer:
        """Send a request in several entries, and again if the uploads of other senders have displaced a part."""
        *parts, rest = (request[at : at + PART_BYTES] for at in range(0, len(request), PART_BYTES))
        displaced = requests_too_many()
        for _ in range(ATTEMPTS_MAX):
            upload = secrets.randbits(62) + 1
            for part in parts:
                await self._store.stage.using(timeout_s=timeout_s)(upload, part)
            answer = await self._store.as_user.using(timeout_s=timeout_s)(*user, method, rest, upload)
            if answer.code != displaced.code or answer.body != displaced.text.encode():
                return answer
        raise displaced

    # -- reads of single keys

    def read_key(self, request: bytes, user: User) -> Pending:
        """Prepare the read of a single key, which is faster than `query` because such reads are batched."""
        read = _KeyRead(self, partial(self._store.read_as_user, *user, "range"), request, self.small)
        read.arguments = user.name, user.login, request
        return read

    def add_to_batch(self, read: _KeyRead) -> None:
        """Add a read to the one query that serves all reads of this iteration of the event loop.

        The query begins after all of them have arrived, so each is linearizable.
        """
        if not self._key_reads:
            asyncio.get_running_loop().call_soon(self._send_batches)
        self._key_reads.append(read)

    def _send_batches(self) -> None:
        reads, self._key_reads = self._key_reads, []
        for at in range(0, len(reads), KEY_READS_MAX):
            batch = reads[at : at + KEY_READS_MAX]
            _ = when_done(
                self._store.read_keys([each.arguments for each in batch]), partial(_finish_all, batch)
            )


class Pending:
    """A request to the store that has no answer yet. It is sent by `await`, or by `start`, which is faster.

    Once it is sent, its memory stays reserved even if the caller has gone.
    """

    _client: Account | None
    _size_bytes: int

    def __init__(self, sender: Sender, send: _Send, request: bytes, if_small: Admission) -> None:
        self._sender, self._send, self._request = sender, send, request
        self._admission = if_small if len(request) <= sender.small_bytes_max else sender.uploads
        self._reserved_bytes, self._attempts = SMALL_BYTES, 0
        self._deliver: Deliver | None = None
        self._timer: asyncio.TimerHandle | None = None

    def __await__(self) -> Generator[Any, None, Answer]:
        answer: asyncio.Future[Answer] = new_future()
        self.start(CLIENT.get(), partial(settle, answer))
        try:
            return (yield from answer)
        finally:
            self.cancel()

    def start(self, client: Account | None, deliver: Deliver) -> None:
        """Send the request as soon as there is memory for it and its result. `deliver` is called once."""
        self._client, self._deliver = client, deliver
        self._attempts += 1
        # A request is in memory twice: as it arrived, and as an entry.
        self._size_bytes = 2 * len(self._request) + self._reserved_bytes
        if self._admission.try_acquire(client, self._size_bytes):
            self._submit()
            return
        try:
            self._admission.wait(client, self._size_bytes, self._admitted)
        except Overloaded as error:
            deliver(error)
        else:
            self._timer = asyncio.get_running_loop().call_later(WAIT_S, self._expire, deliver)

    def cancel(self) -> None:
        """Give up the request, because its caller has gone. If it still waits for memory, it takes no effect."""
        self._deliver = None
        self._stop_waiting()

    def _stop_waiting(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._admission.cancel(self._client, self._admitted)

    def _expire(self, deliver: Deliver) -> None:
        self.cancel()
        deliver(requests_too_many())

    def _admitted(self) -> None:
        self._stop_waiting()
        self._submit()

    def _submit(self) -> None:
        try:
            sent = self._send(with_limits(self._request, self._reserved_bytes, self._sender.quota_bytes))
        except Exception as error:
            asyncio.get_running_loop().call_soon(self.finish, error)
        else:
            _ = when_done(sent, self.finish)

    def finish(self, outcome: Answer | Exception) -> None:
        """Deliver the outcome of an attempt, or begin another one."""
        if self._attempts == 1:
            self._admission.release(self._size_bytes)
        else:
            # This request was repeated for a large result. Keep its memory reserved until the response counts towards
            # the limit of the server's buffers.
            # If a task delivers the response, that takes two iterations of the event loop.
            _call_after(3, partial(self._admission.release, self._size_bytes))
        if (deliver := self._deliver) is None:
            return
        if not isinstance(outcome, Answer) or outcome.code != RESERVE_MORE:
            deliver(outcome)
        elif self._attempts >= ATTEMPTS_MAX:
            deliver(requests_too_many())
        else:
            size_bytes = int(outcome.body)
            self._admission = self._sender.medium if size_bytes <= LARGE_BYTES else self._sender.large
            # Reserve more than the reported size, because the result can grow before the next attempt.
            self._reserved_bytes = size_bytes + size_bytes // 4 + SMALL_BYTES
            self.start(self._client, deliver)


class _KeyRead(Pending):
    """A request for a single key, whose first attempt shares one query with other such requests."""

    arguments: tuple[str, int, bytes]

    def _submit(self) -> None:
        if self._attempts == 1:
            self._sender.add_to_batch(self)
        else:
            super()._submit()


def _finish_all(batch: list[_KeyRead], answers: list[Answer] | Exception) -> None:
    for index, read in enumerate(batch):
        read.finish(answers[index] if isinstance(answers, list) else answers)


def _call_after(iterations: int, function: Callable[[], None]) -> None:
    if iterations:
        asyncio.get_running_loop().call_soon(_call_after, iterations - 1, function)
    else:
        function()


def when_done[T](work: Awaitable[T], deliver: Callable[[T | Exception], None]) -> asyncio.Future[T]:
    """Pass the result or the error of a future or coroutine to `deliver`."""
    future = work if isinstance(work, asyncio.Future) else asyncio.ensure_future(work)
    future.add_done_callback(partial(_pass_outcome, deliver))
    return future


def _pass_outcome[T](deliver: Callable[[T | Exception], None], future: asyncio.Future[T]) -> None:
    if future.cancelled():
        deliver(NodeStopped(None))
    elif (error := future.exception()) is None:
        deliver(future.result())
    elif isinstance(error, Exception):
        deliver(error)
