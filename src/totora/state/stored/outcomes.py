"""`BatchOutcomes`: collects the outcomes of a batch of commands, with bounded memory.

Small commands may return large values from the disk, so the size of a batch does not limit that of its results.
"""

from typing import Final, NamedTuple

from ...errors import CommandFailed
from ...raft.wire.results import Results, encode_without_digests, too_large
from ...types import LogIndex
from ..apply.batches import encode_outcomes

SMALL_BYTES: Final = 256
"""An outcome up to this size is never replaced, because the error in its place would be as large."""
KEPT_BYTES_MAX: Final = 16 << 20
"""The total size up to which the outcomes of a batch that exceed `SMALL_BYTES` are kept for repeated requests."""
RETURNED_BYTES_MAX: Final = 256 << 20
"""The total size up to which the large outcomes of a batch are returned to the callers that are waiting."""

_SMALL_TYPES: Final = frozenset((type(None), bool, int, float))


class Executed(NamedTuple):
    """The outcomes of a batch, in the forms that the node needs.

    outcomes: the values for the callers that are waiting.
    results: the encoded outcomes that are kept for repeated requests.
    digests: the digests of the outcomes as the machine has given them.
    large_bytes: the encoded size of the outcomes that are not small.
    kinds: the classes of the outcomes as the machine has given them.
    """

    outcomes: list[object]
    results: Results
    digests: bytes
    large_bytes: int
    kinds: list[type]


class BatchOutcomes:
    """Collects the outcomes of a batch, and replaces each one beyond a size limit with an error that says so."""

    def __init__(self, first_index: LogIndex, rules: int) -> None:
        self._first_index = first_index
        self._rules = rules
        self._returned: list[object] = []
        self._returned_bytes = 0
        self._kept_bytes = 0
        self._replaced: dict[int, _Replaced] = {}
        """The outcomes that are too large to keep for repeated requests, by their positions in the batch."""

    def add(self, outcome: object) -> None:
        if type(outcome) in _SMALL_TYPES:
            self._returned.append(outcome)
            return
        size_bytes = encode_without_digests([outcome]).size_bytes
        if size_bytes <= SMALL_BYTES:
            self._returned.append(outcome)
            return
        if self._kept_bytes + size_bytes <= KEPT_BYTES_MAX:
            self._kept_bytes += size_bytes
        else:
            error = self._replace(outcome)
            if self._returned_bytes + size_bytes > RETURNED_BYTES_MAX:
                self._returned.append(error)
                return
        self._returned_bytes += size_bytes
        self._returned.append(outcome)

    def _replace(self, outcome: object) -> CommandFailed:
        position = len(self._returned)
        alone, digest = encode_outcomes([outcome], self._rules)
        raised = next(iter(alone.raised), None)
        reason = too_large(raised, alone.size_bytes, KEPT_BYTES_MAX - self._kept_bytes)
        error = CommandFailed(self._first_index + position, reason)
        self._replaced[position] = _Replaced(error, digest[0], type(outcome))
        return error

    def last_result(self) -> Results:
        """Encode the latest outcome alone, as it is kept for repeated requests."""
        replaced = self._replaced.get(len(self._returned) - 1)
        return encode_outcomes([self._returned[-1] if replaced is None else replaced.error], self._rules)[0]

    def finish(self) -> Executed:
        kept = self._returned.copy()
        for position, replaced in self._replaced.items():
            kept[position] = replaced.error
        results, kept_digests = encode_outcomes(kept, self._rules)
        # Use the digests of the original outcomes. The texts of errors differ between nodes, and so may the choice of
        # the outcomes that are replaced.
        digests, kinds = bytearray(kept_digests), list(map(type, kept))
        for position, replaced in self._replaced.items():
            digests[position], kinds[position] = replaced.digest, replaced.kind
        return Executed(self._returned, results, bytes(digests), self._returned_bytes, kinds)


class _Replaced(NamedTuple):
    """The error that stands for an outcome which was too large, with the digest and the class of the original."""

    error: CommandFailed
    digest: int
    kind: type
