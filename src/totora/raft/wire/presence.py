"""Discovery messages: a new node asks other nodes for their identity and for the state of the cluster's creation.

    new node -> Hello("discover") -> other node -> Present | Refusal -> new node

Answering does not change the state of a node. Each message is one frame of the handshake.
"""

import hashlib
from collections.abc import Iterable
from typing import Final, Literal

import msgspec

from ...config import check_member
from ...errors import ConfigurationError, ProtocolError
from ...schema.entry_types import NodeTypes
from ...types import NodeId, Number
from ..core.configuration import Member
from .frames import frame
from .handshake import (
    MAGIC,
    VERSION_MAX,
    VERSION_MIN,
    Hello,
    Local,
    Name,
    Refusal,
    certificate_refusal,
    type_refusal,
    version_refusal,
)

type MemberMatch = Literal["absent", "unmet", "same", "another"]
"""Whether a member list contains the node that has sent a discovery request, and with which data directory.

absent: the list does not contain its ID. unmet: the list contains the ID without a data directory. same: the list contains the ID
with the same data directory. another: the list contains the ID with another data directory.
"""


class Present(msgspec.Struct, frozen=True, array_like=True, tag=67):
    """The answer of a node to a `Hello` with the role "discover".

    expect: the number of nodes with which it wants to create a cluster; 0: it does not create one any more.
    seen: the digest of all nodes that it sees, if their number is `expect`; b"": it sees more or fewer.
    promised: the digest of the member list for which it has voted durably; b"": it has not voted.
    founders: the digest of the member list with which it was started; b"": it has none, or waits to be added.
    cluster_id: the ID of its cluster; None: not known yet.
    you: how its member list or its cluster contains the node that asks.
    """

    version: int
    node_id: NodeId
    store_id: Name
    host: str
    port: int
    expect: Number = 0
    seen: Name = b""
    promised: Name = b""
    founders: Name = b""
    cluster_id: Name | None = None
    you: MemberMatch = "absent"

    @property
    def member(self) -> Member:
        return Member(self.node_id, self.host, self.port, self.store_id)

    @property
    def has_cluster(self) -> bool:
        return bool(self.founders) or self.cluster_id is not None


def digest_of(members: Iterable[Member]) -> bytes:
    """Compute the digest of a member list, from the IDs, addresses and data directories."""
    listed = sorted(members, key=lambda member: member.id)
    return hashlib.sha256(msgspec.msgpack.encode(listed)).digest()[:16]


def match_member(members: Iterable[Member], id: NodeId, store_id: bytes) -> MemberMatch:
    member = next((member for member in members if member.id == id), None)
    if member is None:
        return "absent"
    if member.store_id is None:
        return "unmet"
    return "same" if member.store_id == store_id else "another"


def discovery_hello(me: Member, types: NodeTypes) -> Hello:
    assert me.store_id is not None, "a node opens its directory before it answers"
    return Hello(
        MAGIC, VERSION_MIN, VERSION_MAX, "discover", None, b"", me.id, me.store_id, 0, types.fingerprint, me.host, me.port, None,
        commands=types.program.summary,
    )  # fmt: skip


def check_discovery_hello(
    hello: Hello, node_id: NodeId, types: NodeTypes, certified: frozenset[str] | None
) -> Refusal | None:
    """Return why node `node_id` does not answer a discovery request, or None if it answers."""
    return (
        version_refusal(hello, node_id)
        or type_refusal(hello, node_id, types, 0)
        or certificate_refusal(hello.node_id, certified)
    )


def present_of(local: Local, hello: Hello, certified: frozenset[str] | None) -> Present | Refusal:
    """Create the answer of a running node to a discovery request."""
    refusal = check_discovery_hello(hello, local.node_id, local.types, certified)
    if refusal is not None:
        return refusal
    return Present(
        min(VERSION_MAX, hello.version_max),
        local.node_id,
        local.store_id,
        *local.address,
        founders=local.founders,
        cluster_id=local.cluster_id,
        you=match_member(local.configuration.members, hello.node_id, hello.store_id),
    )


_ENCODER: Final = msgspec.msgpack.Encoder()
_PRESENCE: Final = msgspec.msgpack.Decoder(Present | Refusal)


def encode_presence(message: Present | Refusal) -> list[bytes]:
    return frame(_ENCODER.encode(message))


def decode_presence(header: memoryview) -> Present | Refusal:
    """Decode an answer. Raises ProtocolError if it is invalid, has an invalid address, or contains control characters."""
    try:
        answer: Present | Refusal = _PRESENCE.decode(header)
        if isinstance(answer, Present):
            check_member(answer.node_id, answer.host, answer.port)
    except (msgspec.MsgspecError, ValueError, RecursionError, ConfigurationError) as error:
        raise ProtocolError("handshake", str(error)) from error
    if isinstance(answer, Refusal) and not answer.text.isprintable():
        raise ProtocolError("handshake", "control characters in a refusal")
    return answer
