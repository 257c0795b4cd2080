"""The header of responses: the cluster, the member, the revision of the store and the term."""

from typing import Any, Final

from ...facade.node import Node
from ...ports import Clock
from ...types import NodeStatus
from ..wire.kv import ResponseHeader
from ..wire.protobuf import encode, varint

REFRESH_NS: Final = 100_000_000
"""How long the term in the headers of responses is cached. Clients use it only to notice a change."""


def cluster_number(status: NodeStatus) -> int:
    """Return the ID of the cluster as a positive number of 64 bits, or 0 if it is not known yet."""
    return int(status.cluster_id[:16], 16) if status.cluster_id else 0


class Headers:
    """Encodes headers. The parts that rarely change are encoded in advance."""

    def __init__(self, node: Node[Any, Any, Any, Any], clock: Clock) -> None:
        self._node, self._clock = node, clock
        self._before = self._after = b""
        self._revision_bytes = 0
        """The size of the encoded revision for which the cached beginning of the header, `_before`, is valid."""
        self._until_ns = 0

    def field(self, revision: int) -> bytes:
        """Encode the header with this revision as the first protobuf field of a response."""
        number = varint(revision)
        if len(number) != self._revision_bytes or self._clock.now_ns() >= self._until_ns:
            self._prepare(len(number))
        return self._before + number + self._after

    def _prepare(self, revision_bytes: int) -> None:
        self._until_ns = self._clock.now_ns() + REFRESH_NS
        self._revision_bytes = revision_bytes
        status = self._node.status()
        first = encode(ResponseHeader(cluster_id=cluster_number(status), member_id=status.id)) + b"\x18"
        self._after = encode(ResponseHeader(raft_term=status.term))
        self._before = b"\x0a" + varint(len(first) + revision_bytes + len(self._after)) + first
