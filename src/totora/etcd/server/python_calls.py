"""`PythonCalls`: sends the requests of `Etcd` in call order, with the size limits of gRPC and JSON."""

import asyncio
from functools import partial
from typing import Any, Final

from ...classes.caller.eager import eager
from ...errors import EntryTooLarge, RaftError
from ...facade.client import Client
from ...raft.api.futures import new_future, settle
from ...state.methods.wrapper import Options
from ..store import Answer, Store
from ..store.rights import ROOT
from ..store.store import QUERIES
from ..wire.cluster import StatusResponse
from ..wire.protobuf import decode
from .sender import REQUEST_BYTES_MAX, Sender, User

QUOTA_AGE_NS: Final = 10_000_000_000
"""How long a client reuses the quota of the nodes. It can change when they restart."""


class PythonCalls:
    """Sends requests to a store through one node or client, which is `caller`."""

    def __init__(self, store: Store, user: str) -> None:
        self.caller: Final = store.caller
        self._store, self._user = store, User(user)
        self._sender = Sender(store, store.quota_bytes, keeps_order=True)
        self._reading: asyncio.Task[None] | None = None
        self._read_again_ns = 0

    async def call(self, method: str, request: bytes, options: Options) -> Answer:
        """Call a method of the store, and return its answer, which may be a refusal.

        Raises EtcdError or RaftError if the request cannot be sent or gets no answer.
        """
        if method in QUERIES:
            return await self._sender.query(method, request, self._user, **options)
        if len(request) > REQUEST_BYTES_MAX:
            raise EntryTooLarge(len(request), REQUEST_BYTES_MAX, "a request")
        started: asyncio.Future[asyncio.Task[Answer]] = new_future()

        async def send(timeout_s: float | None) -> Answer:
            return await self._sender.command(method, request, self._user, timeout_s)

        def start(timeout_s: float | None) -> None:
            if started.done():
                return
            if isinstance(self.caller, Client) and self.caller.clock.now_ns() >= self._read_again_ns:
                if self._reading is None or self._reading.done():
                    self._reading = asyncio.create_task(self._read_quota(started, timeout_s))
                self.caller._delayed.add(
                    start, partial(settle, started), len(request), timeout_s, self._reading
                )
            else:
                # A task completes the command even if its caller awaits other things first.
                started.set_result(asyncio.create_task(eager(send(timeout_s))))

        start(options.get("timeout_s"))
        return await (await started)

    async def _read_quota(self, command: asyncio.Future[Any], timeout_s: float | None) -> None:
        """Ask a node for its quota. An error ends only this command, because others have their own timeouts."""
        try:
            answer = await self._store.read_as_user.using(timeout_s=timeout_s)(ROOT, 0, "quota", b"")
        except RaftError as error:
            settle(command, error)
            return
        self._sender.quota_bytes = decode(StatusResponse, answer.body).db_size_quota
        self._read_again_ns = self.caller.clock.now_ns() + QUOTA_AGE_NS
