"""`next_change`: lets a call of the server wait for a change of keys."""

import asyncio
from collections.abc import Iterable
from functools import partial
from typing import Final

from ....http.exchange import Request
from ....raft.api.futures import new_future, settle
from ...wire.kv import WatchCreateRequest, WatchRequest, WatchResponse
from ...wire.protobuf import decode
from ...wire.status import Code, EtcdError
from ..readiness import Readiness
from .watches import Watches

_ORIGIN: Final = Request("POST", "", "", {})
"""The request on whose behalf `next_change` waits. It has no header `hasleader`, so the wait outlasts an election."""


async def next_change(watches: Watches, readiness: Readiness, wanted: Iterable[WatchCreateRequest]) -> int:
    """Wait for the first change that one of these watches reports, and return its revision.

    Returns 0 if the start of a watch is compacted. No rights are checked.

    Raises EtcdError if there are too many watches, or if this member does not keep up with the cluster.
    """
    revision: asyncio.Future[int] = new_future()
    end = partial(settle, revision)

    def receive(data: bytes) -> None:
        response = decode(WatchResponse, data)
        if response.events and (pair := response.events[0].kv) is not None:
            end(pair.mod_revision)
        elif response.compact_revision:
            end(0)
        elif response.canceled:
            end(EtcdError(Code.RESOURCE_EXHAUSTED, response.cancel_reason))

    stream = watches.open(receive, lambda _: not revision.done(), lambda _: "")
    readiness.add_stream(end, _ORIGIN)
    try:
        for request in wanted:
            stream.receive(WatchRequest(create_request=request))
        return await revision
    finally:
        readiness.remove_stream(end)
        stream.close()
