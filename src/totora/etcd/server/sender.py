"""Sends requests of users to the state machine, so that they and their results need a limited amount of memory.

The size of a result is not known in advance. So a request first reserves little memory. If that is not enough, the
store changes nothing and answers with the size, and the request is sent again when that much is free.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, NamedTuple, TypeAlias

from ...aio.api.futures import new_future, settle
from ...errors import Overloaded
from ...machines.replicated import Call
from ...session.requests import Stale
from ..store import Answer, Store
from ..store.answers import requests_too_many
from ..store.limits import RESERVE_MORE, with_limits
from ..wire.status import Code, EtcdError
from .admission import Admission

__all__ = ["ANYBODY", "REQUEST_BYTES_MAX", "Outcome", "Sender", "User"]

Outcome: TypeAlias = Answer | Awaitable[Answer]

REQUEST_BYTES_MAX: Final = 3 << 19
"""The limit of etcd for a request: 1.5 MiB."""

PART_BYTES: Final = 900_000
"""A larger request is sent in parts, because an entry of the log holds at most 1 MiB."""

SMALL_BYTES: Final = 16 << 10
"""The memory that a request first reserves for its result."""

LARGE_BYTES: Final = 4 << 20
"""Smaller results never wait behind larger ones."""

IN_FLIGHT_BYTES_MAX: Final = 8 << 20
"""Maximum size of the requests and results of each class. Small requests have twice as much."""

WAIT_S: Final = 30.0
ATTEMPTS_MAX: Final = 8
"""A request fails with 'too many requests' if it waits longer for memory, or is sent more often without effect."""

_Send: TypeAlias = Callable[[int], Awaitable[Answer]]
"""Sends a request. Takes the number of bytes that are reserved for its result."""


class User(NamedTuple):
    """The user that makes a request.

    name: empty if the client did not say it.
    login: identifies the check of the password; 0: the user was identified in another way.
    """

    name: str = ""
    login: int = 0


ANYBODY: Final = User()
"""A request without a user. The state machine refuses it if requests need a user."""


class Sender:
    """Sends requests to the state machine. Methods are called as in `Store`.

    quota_bytes: the store refuses writes that would make it larger.
    drain: waits until clients have read enough of earlier results.
    """

    def __init__(
        self, store: Store, quota_bytes: int, drain: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        self._store, self._drain = store, drain
        self.quota_bytes = quota_bytes
        self._small = Admission(2 * IN_FLIGHT_BYTES_MAX)
        # Serializable reads must not wait behind requests that need a majority.
        self._serializable = Admission(IN_FLIGHT_BYTES_MAX)
        self._uploads = Admission(IN_FLIGHT_BYTES_MAX)
        self._results = Admission(IN_FLIGHT_BYTES_MAX)
        self._large_results = Admission(IN_FLIGHT_BYTES_MAX)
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

    def query(self, method: str, request: bytes, user: User, read: Stale | None = None) -> Awaitable[Answer]:
        """Read the state. read: how old it may be; None: it is the latest."""
        send = partial(self._query, method, request, user, read)
        return self._begin(send, len(request), self._small if read is None else self._serializable)

    def command(self, method: str, request: bytes, user: User) -> Awaitable[Answer]:
        """Change the state. Raises EtcdError if the request is too large."""
        if len(request) > REQUEST_BYTES_MAX:
            raise EtcdError(Code.INVALID_ARGUMENT, "etcdserver: request is too large")
        return self._begin(partial(self._command, method, request, user), len(request), self._small)

    # -- memory

    def _begin(self, send: _Send, request_bytes: int, if_small: Admission) -> Awaitable[Answer]:
        request = _Request(partial(self._repeat, send, request_bytes))
        admission = if_small if request_bytes <= SMALL_BYTES else self._uploads
        # A request is in memory twice: as it arrived, and as an entry.
        request.attempt(admission, 2 * request_bytes + SMALL_BYTES, partial(send, SMALL_BYTES))
        return request.answer

    def _repeat(self, send: _Send, request_bytes: int, request: _Request, result_bytes: int) -> None:
        async def send_later() -> Answer:
            if self._drain is not None:
                await self._drain()
            if request.answer.done():
                raise asyncio.CancelledError
            return await send(reserved_bytes)

        reserved_bytes = result_bytes + result_bytes // 4 + SMALL_BYTES  # The result can grow meanwhile.
        admission = self._results if result_bytes <= LARGE_BYTES else self._large_results
        request.attempt(admission, 2 * request_bytes + reserved_bytes, send_later)

    # -- calls of the store

    def _query(
        self, method: str, request: bytes, user: User, read: Stale | None, reserved_bytes: int
    ) -> Awaitable[Answer]:
        request = with_limits(request, reserved_bytes, self.quota_bytes)
        plain = self._plain.get(method)
        if user is ANYBODY and plain is not None:
            return plain(request) if read is None else plain.using(read=read)(request)
        ask = self._store.read_as_user if read is None else self._store.read_as_user.using(read=read)
        return ask(*user, method, request)

    def _command(self, method: str, request: bytes, user: User, reserved_bytes: int) -> Awaitable[Answer]:
        request = with_limits(request, reserved_bytes, self.quota_bytes)
        if len(request) > PART_BYTES:
            return self._in_parts(method, request, user)
        plain = self._plain.get(method)
        if user is ANYBODY and plain is not None:
            return plain(request)
        return self._store.as_user(*user, method, request)

    async def _in_parts(self, method: str, request: bytes, user: User) -> Answer:
        """Send a request in several entries, and again if the uploads of other senders have displaced a part."""
        *parts, rest = (request[at : at + PART_BYTES] for at in range(0, len(request), PART_BYTES))
        displaced = requests_too_many()
        for _ in range(ATTEMPTS_MAX):
            upload = secrets.randbits(62) + 1
            for part in parts:
                await self._store.stage(upload, part)
            answer = await self._store.as_user(*user, method, rest, upload)
            if answer.code != displaced.code or answer.body != displaced.text.encode():
                return answer
        raise displaced


class _Request:
    """A request until its answer. Once it is sent, its memory stays reserved even if the caller has gone.

    repeat: makes the next attempt, for a result of the given size.
    """

    def __init__(self, repeat: Callable[[_Request, int], None]) -> None:
        self.answer: Final[asyncio.Future[Answer]] = new_future()
        self._repeat = repeat
        self._attempts = 0

    def attempt(self, admission: Admission, size_bytes: int, send: Callable[[], Awaitable[Answer]]) -> None:
        """Call `send` as soon as the memory is free."""
        self._attempts += 1
        if admission.try_acquire(size_bytes):
            self._send(admission, size_bytes, send)
        else:
            self._wait(admission, size_bytes, send)

    def _wait(self, admission: Admission, size_bytes: int, send: Callable[[], Awaitable[Answer]]) -> None:
        def start() -> None:
            timer.cancel()
            self._send(admission, size_bytes, send)

        def forget(_: object) -> None:
            timer.cancel()
            admission.cancel(start)

        timer = self.answer.get_loop().call_later(WAIT_S, settle, self.answer, requests_too_many())
        self.answer.add_done_callback(forget)
        try:
            admission.wait(size_bytes, start)
        except Overloaded as error:
            settle(self.answer, error)

    def _send(self, admission: Admission, size_bytes: int, send: Callable[[], Awaitable[Answer]]) -> None:
        if not self.answer.done():  # A request that was refused must not take effect.
            try:
                asyncio.ensure_future(send()).add_done_callback(partial(self._done, admission, size_bytes))
                return
            except Exception as error:
                settle(self.answer, error)
        self.answer.get_loop().call_soon(admission.release, size_bytes)

    def _done(self, admission: Admission, size_bytes: int, sent: asyncio.Future[Answer]) -> None:
        if sent.cancelled():
            self.answer.cancel()
        elif isinstance(error := sent.exception(), Exception):
            settle(self.answer, error)
        elif (answer := sent.result()).code != RESERVE_MORE:
            settle(self.answer, answer)
        elif self._attempts < ATTEMPTS_MAX:
            self._repeat(self, int(answer.body))
        else:
            settle(self.answer, requests_too_many())
        admission.release(size_bytes)
