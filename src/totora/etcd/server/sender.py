"""Sends requests of users to the state machine, so that they and their results need a limited amount of memory.

The size of a result is not known in advance. So a request first reserves little memory. If that is not enough, the
store changes nothing and answers with the size, and the request is sent again when that much is free.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import partial
from typing import Final, NamedTuple, TypeAlias

from ...aio.api.futures import new_future, settle
from ...errors import Overloaded
from ...http.buffers import LARGE_BYTES, Account
from ...machines.replicated import Call
from ...session.requests import Leased, Stale
from ..store import Answer, Store
from ..store.answers import requests_too_many
from ..store.limits import RESERVE_MORE, with_limits
from ..wire.status import Code, EtcdError
from .admission import Admission

__all__ = ["ANYBODY", "CLIENT", "REQUEST_BYTES_MAX", "Outcome", "Sender", "User", "future_of"]

Outcome: TypeAlias = Answer | Awaitable[Answer]

REQUEST_BYTES_MAX: Final = 3 << 19
"""The limit of etcd for a request: 1.5 MiB."""

PART_BYTES: Final = 900_000
"""A larger request is sent in parts, because an entry of the log holds at most 1 MiB."""

SMALL_BYTES: Final = 16 << 10
"""The memory that a request first reserves for its result."""

IN_FLIGHT_BYTES_MAX: Final = 8 << 20
"""Maximum size of the requests and results of each class. Small requests have twice as much."""

WAIT_S: Final = 30.0
ATTEMPTS_MAX: Final = 8
"""A request fails with 'too many requests' if it waits longer for memory, or is sent more often without effect."""

CLIENT: Final[ContextVar[Account | None]] = ContextVar("client", default=None)
"""The connection that gets the results of the current call; None: this process."""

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


def future_of(answer: Awaitable[Answer]) -> asyncio.Future[Answer]:
    """A faster `asyncio.ensure_future`."""
    return answer if isinstance(answer, asyncio.Future) else asyncio.ensure_future(answer)


class Sender:
    """Sends requests to the state machine. Methods are called as in `Store`.

    quota_bytes: the store refuses writes that would make it larger.
    """

    def __init__(self, store: Store, quota_bytes: int) -> None:
        self._store = store
        self.quota_bytes = quota_bytes
        self._small = Admission(2 * IN_FLIGHT_BYTES_MAX, SMALL_BYTES)
        # Serializable reads must not wait behind requests that need a majority.
        self._serializable = Admission(IN_FLIGHT_BYTES_MAX, SMALL_BYTES)
        self._uploads = Admission(IN_FLIGHT_BYTES_MAX, SMALL_BYTES)
        self._results = _Results(
            Admission(IN_FLIGHT_BYTES_MAX, LARGE_BYTES), Admission(IN_FLIGHT_BYTES_MAX, LARGE_BYTES + 1)
        )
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
    ) -> Awaitable[Answer]:
        """Read the state. read: how old it may be; None: it is the latest."""
        send = partial(self._query, method, request, user, read, timeout_s)
        return self._begin(send, len(request), self._serializable if isinstance(read, Stale) else self._small)

    def command(
        self, method: str, request: bytes, user: User, timeout_s: float | None = None
    ) -> Awaitable[Answer]:
        """Change the state. Raises EtcdError if the request is too large."""
        if len(request) > REQUEST_BYTES_MAX:
            raise EtcdError(Code.INVALID_ARGUMENT, "etcdserver: request is too large")
        return self._begin(
            partial(self._command, method, request, user, timeout_s), len(request), self._small
        )

    # -- memory

    def _begin(self, send: _Send, request_bytes: int, if_small: Admission) -> Awaitable[Answer]:
        request = _Request(send, request_bytes, self._results)
        request.attempt(if_small if request_bytes <= SMALL_BYTES else self._uploads, SMALL_BYTES)
        return request.answer

    # -- calls of the store

    def _query(
        self,
        method: str,
        request: bytes,
        user: User,
        read: Stale | Leased | None,
        timeout_s: float | None,
        reserved_bytes: int,
    ) -> Awaitable[Answer]:
        request = with_limits(request, reserved_bytes, self.quota_bytes)
        plain = self._plain.get(method)
        if user is ANYBODY and plain is not None:
            return plain.using(read=read, timeout_s=timeout_s)(request)
        return self._store.read_as_user.using(read=read, timeout_s=timeout_s)(*user, method, request)

    def _command(
        self, method: str, request: bytes, user: User, timeout_s: float | None, reserved_bytes: int
    ) -> Awaitable[Answer]:
        request = with_limits(request, reserved_bytes, self.quota_bytes)
        if len(request) > PART_BYTES:
            return self._in_parts(method, request, user, timeout_s)
        plain = self._plain.get(method)
        if user is ANYBODY and plain is not None:
            return plain.using(timeout_s=timeout_s)(request)
        return self._store.as_user.using(timeout_s=timeout_s)(*user, method, request)

    async def _in_parts(self, method: str, request: bytes, user: User, timeout_s: float | None) -> Answer:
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


class _Results(NamedTuple):
    """Where requests wait that are sent again. Results up to LARGE_BYTES never wait behind larger ones."""

    medium: Admission
    large: Admission


class _Request:
    """A request until its answer. Once it is sent, its memory stays reserved even if the caller has gone."""

    _admission: Admission
    _reserved_bytes: int
    _size_bytes: int

    def __init__(self, send: _Send, request_bytes: int, results: _Results) -> None:
        self.answer: Final[asyncio.Future[Answer]] = new_future()
        self._send, self._request_bytes, self._results = send, request_bytes, results
        self._client = CLIENT.get()
        self._attempts = 0

    def attempt(self, admission: Admission, reserved_bytes: int) -> None:
        """Send the request as soon as there is memory for it, and for a result of this size."""
        self._attempts += 1
        self._admission, self._reserved_bytes = admission, reserved_bytes
        # A request is in memory twice: as it arrived, and as an entry.
        self._size_bytes = 2 * self._request_bytes + reserved_bytes
        if admission.try_acquire(self._client, self._size_bytes):
            self._start()
        else:
            self._wait()

    def _wait(self) -> None:
        def start() -> None:
            timer.cancel()
            self._start()

        def forget(_: object) -> None:
            timer.cancel()
            self._admission.cancel(self._client, start)

        timer = self.answer.get_loop().call_later(WAIT_S, settle, self.answer, requests_too_many())
        self.answer.add_done_callback(forget)
        try:
            self._admission.wait(self._client, self._size_bytes, start)
        except Overloaded as error:
            settle(self.answer, error)

    def _start(self) -> None:
        if not self.answer.done():  # A request that was refused must not take effect.
            try:
                future_of(self._send(self._reserved_bytes)).add_done_callback(self._done)
                return
            except Exception as error:
                settle(self.answer, error)
        self.answer.get_loop().call_soon(self._admission.release, self._size_bytes)

    def _done(self, sent: asyncio.Future[Answer]) -> None:
        release, size_bytes, is_small = self._admission.release, self._size_bytes, self._attempts == 1
        if sent.cancelled():
            self.answer.cancel()
        elif isinstance(error := sent.exception(), Exception):
            settle(self.answer, error)
        elif (answer := sent.result()).code != RESERVE_MORE:
            settle(self.answer, answer)
        else:
            self._repeat(int(answer.body))
        if is_small:
            release(size_bytes)
        else:
            # The response must count in the buffers first. Through a task, that takes two iterations of the loop.
            call_soon = sent.get_loop().call_soon
            call_soon(lambda: call_soon(release, size_bytes))

    def _repeat(self, result_bytes: int) -> None:
        if self._attempts >= ATTEMPTS_MAX:
            settle(self.answer, requests_too_many())
            return
        admission = self._results.medium if result_bytes <= LARGE_BYTES else self._results.large
        self.attempt(
            admission, result_bytes + result_bytes // 4 + SMALL_BYTES
        )  # The result can grow meanwhile.
