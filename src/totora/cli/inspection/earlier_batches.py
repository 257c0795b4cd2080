"""Finds the batches that a reader needs if it begins in the middle of a log with effects."""

from ...errors import Compacted, OutOfRange
from ...raft.api.backend import Backend
from ...raft.core.batch import Batch, Kind
from ...raft.wire.object_entries import GROUP_MAX
from ...rules import Rule
from ...state.execution.pieces import is_first_piece
from ...types import LogIndex


async def batches_before(log: Backend, index: LogIndex) -> list[Batch]:
    """Return the earlier batches that a reader needs in order to find the effects of the calls from `index` on.

    The effects of a call are logged before it, possibly in several chunks. The result begins with the first chunk, and
    is empty if the log has none.
    """
    earlier: list[Batch] = []
    calls = 0
    while index > 1 and calls <= GROUP_MAX:
        try:
            (batch, *_), _ = await log.load_page(index - 1, index - 1, None)
        except Compacted, OutOfRange:
            break
        if batch.rules < Rule.EFFECTS or batch.kind not in (Kind.ENTRIES, Kind.EFFECTS):
            break
        earlier.append(batch)
        if batch.kind == Kind.EFFECTS and is_first_piece(batch.only_payload()):
            return earlier[::-1]
        index = batch.first_index
        calls = calls + 1 if batch.kind == Kind.ENTRIES else 0
    return []
