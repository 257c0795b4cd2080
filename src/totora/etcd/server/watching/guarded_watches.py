"""`GuardedWatches`: a stream of watches that lasts only while its user has the rights, and its member keeps up."""

import asyncio
import sys
from collections.abc import Callable
from typing import Final

from ....errors import RaftError
from ....http.exchange import Exchange
from ....raft.system.dialling import task_of
from ...store import Store
from ...store.guard import denied
from ...wire.kv import WatchCreateRequest, WatchRequest
from ...wire.protobuf import decode, encode
from ...wire.status import Code, EtcdError
from ..auth.authorizer import Authorizer
from ..methods import BY_NAME
from ..readiness import End, Readiness
from ..sender import User
from .watches import Watches

HELD_BYTES_MAX: Final = 8 << 20
"""Maximum memory for the requests of all streams that wait until the member has caught up."""

_RIGHT: Final = BY_NAME["Watch"].right

_BEHIND: Final = "etcdserver: the member has not caught up yet"
_CHANGED: Final = "etcdserver: the login or the rights of this stream have changed"
"""The error that ends a stream whose rights have changed.

It is sent with UNAVAILABLE, so that clients open another stream and continue the watches that are still permitted.
"""


class GuardedWatches:
    """Wraps a `WatchStream`, and ends it when its user loses the rights or this member falls behind.

    send: sends an encoded WatchResponse.
    end: ends the response. Nothing is sent afterwards.
    """

    def __init__(
        self,
        store: Store,
        watches: Watches,
        readiness: Readiness,
        authorizer: Authorizer,
        exchange: Exchange,
        send: Callable[[bytes], None],
        end: End,
    ) -> None:
        self._store, self._readiness, self._authorizer = store, readiness, authorizer
        self._origin, self._send_response, self._end_response = exchange.request, send, end
        self._stream = watches.open(self._send, exchange.has_room, self._refusal)
        self._user: User | None = None
        """The user that created the watches, or None if there were none yet."""
        self._access = store.access
        """The users and roles under which all watches of this stream were last found to be permitted."""
        self._held: list[bytes] = []
        self._starting: asyncio.Task[None] | None = None
        self._ending: asyncio.Handle | None = None
        self._is_open = True
        readiness.add_stream(self._end, self._origin)
        if authorizer.try_now(_RIGHT, self._origin) is None:
            self._starting = task_of(self._start())

    async def _start(self) -> None:
        try:
            await self._authorizer.prepare_stream(_RIGHT, self._origin)
        except (RaftError, EtcdError) as error:
            # A RaftError gets a text of its own, because etcd's Go client would give up the watch after the text "no
            # leader".
            self._end(error if isinstance(error, EtcdError) else EtcdError(Code.UNAVAILABLE, _BEHIND))
            return
        self._starting = None
        for request in self._take_held():
            self.receive(decode(WatchRequest, request))

    def _take_held(self) -> list[bytes]:
        held, self._held = self._held, []
        self._readiness.held_bytes -= sum(map(sys.getsizeof, held))
        return held

    def receive(self, request: WatchRequest) -> None:
        """Create or cancel a watch, or report the progress of all."""
        if not self._is_open:
            return
        if self._starting is None:
            self._stream.receive(request)
            return
        self._held.append(data := encode(request))
        self._readiness.held_bytes += sys.getsizeof(data)
        if self._readiness.held_bytes > HELD_BYTES_MAX:
            self._end(EtcdError(Code.UNAVAILABLE, _BEHIND))

    def drained(self) -> None:
        """Continue sending, because the client has read enough to get more."""
        self._stream.drained()

    def close(self) -> None:
        """Remove all watches of the stream, because it has ended. This may be called twice."""
        self._is_open = False
        for pending in self._starting, self._ending:
            if pending is not None:
                pending.cancel()
        self._take_held()
        self._readiness.remove_stream(self._end)
        self._stream.close()

    def _refusal(self, request: WatchCreateRequest) -> str:
        """Return the reason why a watch is not created, or empty if there is none."""
        try:
            user = self._authorizer.check(_RIGHT, self._origin)
        except EtcdError as error:
            if self._user is not None:
                # The token has become invalid. End the stream, because a client cannot replace the token of an open
                # one.
                self._end(EtcdError(Code.UNAVAILABLE, _CHANGED))
            return _reason(error)
        if not self._store.access.may(user.name, request):
            return _reason(denied())
        self._user = user
        return ""

    def _send(self, response: bytes) -> None:
        if self._access is not self._store.access:
            self._access = self._store.access
            if not self._is_permitted():
                self._end(EtcdError(Code.UNAVAILABLE, _CHANGED))
        if self._is_open:
            self._send_response(response)

    def _is_permitted(self) -> bool:
        access, user = self._access, self._user
        if user is None or not access.rights.is_enabled:
            return True
        return not access.is_revoked(*user) and all(
            access.may(user.name, WatchCreateRequest(key=watch.key, range_end=watch.end))
            for watch in self._stream.watches.values()
        )

    def _end(self, error: EtcdError) -> None:
        """Send nothing more. The watches are removed later, because the caller may be iterating over them."""
        if self._is_open:
            self._is_open = False
            self._ending = asyncio.get_running_loop().call_soon(self._finish, error)

    def _finish(self, error: EtcdError) -> None:
        self._ending = None
        self.close()
        self._end_response(error)


def _reason(error: EtcdError) -> str:
    """Format an error as Go's gRPC does. Clients compare this text."""
    return f"rpc error: code = {Code(error.code).name.title().replace('_', '')} desc = {error.text}"
