"""Checks the entry type of a cluster of the first release by its entries.

Such a node rejects clients with another version of Python or msgspec, or another docstring. The client then connects without a
fingerprint, as the command line does, and reads the latest entries before it sends anything.
"""

from __future__ import annotations

from typing import Any, Final

from ...config import SECONDS_MAX
from ...errors import Compacted, RangeTooLarge, Unavailable
from ...types import LogIndex
from ..core.batch import Kind
from ..wire import codec
from ..wire.client import RangesRead, ReadRanges, RequestFailed, error_of
from ..wire.entries import EntryCodec
from ..wire.handshake import Refusal

ENTRIES_MAX: Final = 64
"""The number of a node's latest entries that a client decodes to check that they have its entry type."""

_AGE_NS: Final = int(SECONDS_MAX * 1e9)
"""The maximum staleness of the read by which a client checks the type of a node's entries. It is huge, so that the node
need not ask its leader.

That is safe because committed entries stay committed.
"""


class EntrySample:
    """Checks that the latest entries of one node have the client's entry type.

    Send `question` and pass the answer to `answered`, until there is no further question.

    commit_index: the commit index of the node.
    """

    def __init__(
        self, entries: EntryCodec[Any], request_id: int, commit_index: LogIndex, timeout_ns: int
    ) -> None:
        self._entries = entries
        self._request_id = request_id
        self._first, self._last = max(1, commit_index - ENTRIES_MAX + 1), commit_index
        self._node_timeout_ns = timeout_ns

    @property
    def question(self) -> ReadRanges | None:
        """The next request to send, or None if there is nothing more to check."""
        if self._first > self._last:
            return None
        return ReadRanges(self._request_id, self._node_timeout_ns, (self._first, self._last), _AGE_NS)

    def answered(self, message: codec.WireMessage) -> Refusal | Unavailable | None:
        """Check that the entries in the node's answer have the client's entry type.

        Returns why the client must not use this node, or None if nothing is wrong so far.
        """
        if isinstance(message, RangesRead):
            self._first = self._last + 1
            return self._check_entries(message)
        if not isinstance(message, RequestFailed):
            return None
        match error_of(message):
            case Compacted() as error if error.first_index > self._first:
                self._first = error.first_index
            case RangeTooLarge() if self._first < self._last:
                self._first = self._last
            case RangeTooLarge():
                self._first = self._last + 1
            case error:
                return Unavailable(str(error))
        return None

    def _check_entries(self, answer: RangesRead) -> Refusal | None:
        for batch in answer.batches:
            for payload in batch.each_payload() if batch.kind == Kind.ENTRIES else ():
                problem = self._entries.contradiction(payload)
                if problem is not None:
                    text = f"has entries of another type: {problem}: use the cluster's"
                    return Refusal("entry_type", text)
        return None
