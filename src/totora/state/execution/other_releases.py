"""A call of another release is converted, sent to a node that understands it, or refused (docs/design/schemas.md).

Before a call is refused, it waits up to 3 seconds for a member that is not connected, or a version that is due.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache, partial
from typing import Final, TypeAlias

from msgspec.structs import replace

from ...errors import InvalidRequest, RaftError, Unavailable
from ...raft.core.events import Proposed
from ...raft.core.messages import Propose
from ...raft.core.state import State
from ...raft.wire.handshake import Hello
from ...raft.wire.object_entries import name_of_call
from ...raft.wire.results import EncodedAnswer, encode_answer, listed
from ...schema.interface import CallMatch, Interface
from ...schema.matching import Matching, Mismatch
from ...types import NodeId
from .releases import Releases

INTERFACES_MAX: Final = 64
MATCHES_MAX: Final = 256
"""How many decoded interfaces of other releases, and how many comparisons of their calls, are cached."""

Route: TypeAlias = Callable[[list[NodeId]], bool]
"""A function that takes the peers that understand a call, and returns whether one of them will serve it."""


class CallConverter:
    """Gives the calls of other releases the form of this one.

    match: compares the call with this name in the interfaces of a caller and of a node. It raises Mismatch.
    """

    def __init__(
        self, raft: State, releases: Releases, match: Callable[[str, Interface, Interface], CallMatch]
    ) -> None:
        self._raft, self._releases, self._match = raft, releases, match
        self.decoded: Final = lru_cache(INTERFACES_MAX)(Interface.decode)

    def interface_of(self, described: bytes) -> Interface | None:
        """Decode a client's description of the calls that it knows. Raises ProtocolError if that is malformed.

        Returns None if the client has this release, perhaps without some objects.
        """
        own = self._releases.own
        theirs = self.decoded(described) if described else own
        self._releases.on_values(theirs.values)
        is_part = theirs.calls.items() <= own.calls.items() and theirs.values.items() <= own.values.items()
        return None if is_part else theirs

    def understood(
        self, name: str, call: bytes, caller: Interface, route: Route, remaining_ns: int
    ) -> tuple[bytes, CallMatch]:
        """Convert a call of another release to the form of this one, and return it with its `CallMatch`.

        Raises Unavailable if another node will serve the call, and InvalidRequest if none can.
        """
        here = self._read_by(self._releases.own, name, call, caller)
        if not isinstance(here, Mismatch):
            return here
        peers = [
            id
            for id, interface in self._releases.others.items()
            if not isinstance(self._read_by(interface, name, call, caller), Mismatch)
        ]
        usable = [id for id in peers if id not in self._raft.unusable]
        text = f"node {self._raft.id} has another release than the caller of {name[:200]}: {here}"
        if route(usable) or self._releases.awaits_member(remaining_ns):
            raise Unavailable(text)
        if usable:
            rest = f"node {min(usable)} may not lead now"
        elif peers:
            rest = f"node {min(peers)} understands the call, but cannot use the stored data"
        else:
            rest = "no connected member understands the call"
        raise InvalidRequest(f"{text}; {rest}, so it had no effect")

    def _read_by(
        self, node: Interface, name: str, call: bytes, caller: Interface
    ) -> tuple[bytes, CallMatch] | Mismatch:
        try:
            match = self._match(name, caller, node)
            return call if match.arguments is None else match.arguments(call), match
        except Mismatch as mismatch:
            return mismatch


class QueryAdmission:
    """Admits the calls of other releases to a machine with methods, and converts their queries.

    Commands need no conversion, because each edit of them needs a new version.
    """

    def __init__(self, raft: State, releases: Releases) -> None:
        self._converter: Final = CallConverter(raft, releases, lru_cache(MATCHES_MAX)(CallMatch))

    def interface_of(self, hello: Hello, described: bytes) -> Interface | None:
        """Return the interface of a client with another release, or None.

        A client of release 0.8.0 describes nothing, so its arguments are read by position.
        """
        return self._converter.interface_of(described)

    def query(
        self, query: bytes, caller: Interface, remaining_ns: int, respond: Callable[[object], None]
    ) -> tuple[bytes, Callable[[object], None]]:
        if not (name := name_of(query)):
            return query, respond
        query, match = self._converter.understood(name, query, caller, leave_to_client, remaining_ns)
        return query, respond if match.result is None else partial(answer_with, name, match.result, respond)

    def from_other_release(self, message: Propose, caller: Interface) -> Propose:
        return message

    def for_leader(self, message: Propose) -> Propose:
        return message

    def admit(self, message: Propose, proposal: Proposed) -> bool:
        return True


def leave_to_client(peers: list[NodeId]) -> bool:
    """Return whether a peer understands a call. As a `Route`, this leaves it to the client to try other nodes."""
    return bool(peers)


def answer_with(name: str, convert: Matching, respond: Callable[[object], None], answer: object) -> None:
    """Respond with the answer of a query, converted to the types of the caller's release."""
    if not isinstance(answer, RaftError) and not (results := encode_answer(answer)).raised:
        try:
            answer = EncodedAnswer(replace(results, values=listed([convert(results.values[1:])])))
        except Mismatch as mismatch:
            answer = InvalidRequest(f"the release of the caller cannot read the answer of {name}: {mismatch}")
    respond(answer)


def name_of(call: bytes) -> str:
    """Return the name of the method in an encoded call, or "" if it is no call of a method."""
    try:
        return name_of_call(call)
    except (ValueError, RecursionError):
        return ""
