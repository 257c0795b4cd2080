"""`PythonCalls`: sends the requests of `Etcd` the same way as those of gRPC and JSON, with the same limits."""

from __future__ import annotations

import asyncio
from typing import Final

from ...aio.node import Node
from ...errors import RaftError
from ...machines.wrapper import Options
from ..store import Answer, Store
from ..store.methods import QUERIES
from ..store.rights import ROOT
from ..wire.cluster import StatusResponse
from ..wire.protobuf import decode
from .sender import Sender, User

__all__ = ["PythonCalls"]

QUOTA_AGE_NS: Final = 10_000_000_000
"""How long a client reuses the quota of the nodes. It can change when they restart."""


class PythonCalls:
    """The requests of a store through one node or client, which is `caller`."""

    def __init__(self, store: Store, user: str) -> None:
        self.caller: Final = store.caller
        self._store, self._user = store, User(user)
        self._is_client = not isinstance(self.caller, Node)
        self._sender = Sender(store, store.quota_bytes)
        self._reading: asyncio.Task[RaftError | None] | None = None
        self._read_again_ns = 0

    async def call(self, method: str, request: bytes, options: Options) -> Answer:
        """Call a method of `store.methods`. Raises EtcdError, RaftError."""
        if method in QUERIES:
            return await self._sender.query(method, request, self._user, **options)
        if self._is_client and self.caller.clock.now_ns() >= self._read_again_ns:
            await self._await_quota()
        return await self._sender.command(method, request, self._user, options.get("timeout_s"))

    async def _await_quota(self) -> None:
        """Concurrent requests wait for the same answer, so they keep their order."""
        if self._reading is None or self._reading.done():
            self._reading = asyncio.create_task(self._read_quota())
        if error := await asyncio.shield(self._reading):
            raise error
        self._read_again_ns = self.caller.clock.now_ns() + QUOTA_AGE_NS

    async def _read_quota(self) -> RaftError | None:
        """Ask a node for its quota. An error is returned, because all callers may have gone."""
        try:
            answer = await self._store.read_as_user(ROOT, 0, "quota", b"")
        except RaftError as error:
            return error
        if not answer.code:  # Release 23565f5 does not know this query.
            self._sender.quota_bytes = decode(StatusResponse, answer.body).db_size_quota
        return None
