"""`Effects`: what one call did at the leader, and how the log carries that (docs/appendix/design/execution.md#the-log).

The calls stay in their batches, as their callers have encoded them. Batches of the kind `EFFECTS` come directly before them.
Together they hold one encoded list with an item for each of the following calls. Each has one piece of it, after a byte of flags.
If an empty entry of the leader follows the complete list instead, it raises the version, and the items are those of migrations.
Such batches can also hold a list of row ranges and agreed types, which belongs to no call.

The leader decodes the changes of each transaction before it accepts them, and each item before it appends it, because
an entry that does not decode would stop every node.

Nodes also discard the pieces of an incomplete group if anything but the renewal of a lease comes between them. No
snapshot begins between effects and their calls, so snapshots need not contain pieces.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import takewhile
from operator import is_not
from typing import Final, cast

import msgspec

from ...errors import InvalidRequest
from ...raft.core.batch import Batch, Kind
from ...raft.wire.exceptions import Raised
from ...raft.wire.results import listed
from ...rules import Rule
from ...state.execution.pieces import FIRST_PIECE, LAST_PIECE, OF_RANGES, is_first_piece, split
from ...version_numbers import library_of
from .changes import Change, TypeAgreed, UnchangedKeys


class Effects(msgspec.Struct, array_like=True, gc=False):
    """The changes and the outcome of one call that the leader has executed.

    result: an integer or None as it is, or the encoded result as bytes.
    raised: the error, if the call has failed.
    typed: a result without an annotation, encoded with its types for a caller in a node's process (`TypedResult`).
    """

    changes: list[Change]
    result: int | bytes | None = None
    raised: Raised | None = None
    typed: bytes | None = None


class NotedEffects(Effects):
    """The effects of a call, with the keys that it has used without changing them, which `totora undo` needs.

    Nodes of all releases decode this as `Effects`, and so skip the extra field.
    """

    unchanged: Sequence[UnchangedKeys] = ()


class RowRange(msgspec.Struct, array_like=True, gc=False, tag=0):
    """All rows of an attribute between two keys (`effects.row_ranges`).

    start, stop: the bounds, each as an encoded list with one key, or empty if the range is open at that end.
    keys, rows: the keys and their rows, as encoded lists.
    """

    owner: str
    attribute: str
    is_table: bool
    start: bytes
    stop: bytes
    keys: bytes
    rows: bytes


class OwnChanges(msgspec.Struct, array_like=True, gc=False, tag=1):
    """Changes that the leader makes without a call (`effects.catalog_changes`)."""

    changes: list[Change]


RangeItem = RowRange | TypeAgreed | OwnChanges

encode_effects: Final = msgspec.msgpack.Encoder().encode

EVERYWHERE: Final = encode_effects(None)
"""The encoded effects that tell every node to execute the call itself, as for totora's own objects."""

decode_items: Final = msgspec.msgpack.Decoder(list[Effects | None]).decode
decode_noted_items: Final = msgspec.msgpack.Decoder(list[NotedEffects | None]).decode
_DECODE_RANGES: Final = msgspec.msgpack.Decoder(list[RangeItem]).decode
_DECODE_ITEM: Final = msgspec.msgpack.Decoder(Effects).decode
_RENEWAL: Final = encode_effects(("leases.keep", ()))[:-1]
_IS_RECORDED: Final = partial(is_not, None)


def checked_item(effects: Effects) -> bytes:
    """Encode effects. Raises InvalidRequest unless they decode, because such an entry would stop every node."""
    try:
        item = encode_effects(effects)
        _DECODE_ITEM(item)
    except (msgspec.MsgspecError, TypeError, ValueError, OverflowError) as error:
        raise InvalidRequest(f"the log cannot hold a value that the command has used: {error}") from None
    return item


def pieces_of(items: Sequence[bytes], piece_bytes: int, *, are_ranges: bool = False) -> Iterator[bytes]:
    """Split a list of encoded items into the payloads of `EFFECTS` batches, each of at most `piece_bytes`."""
    return split(listed(items), piece_bytes, OF_RANGES if are_ranges else 0)


def is_renewal(call: bytes | memoryview) -> bool:
    """Whether this encoded call renews leases. The leader and all readers of the log must agree on that."""
    return call[: len(_RENEWAL)] == _RENEWAL


def _may_pass(batch: Batch) -> bool:
    """Whether this batch of calls may come between two chunks of effects without invalidating them."""
    is_allowed = library_of(batch.machine_version) >= Rule.PASSING_RENEWALS
    return is_allowed and all(map(is_renewal, batch.each_payload()))


class EffectsReader:
    """Pairs the calls of a log with their effects. Pass it each batch, in their order.

    The effects are void from the first batch on that is not the next chunk or call of the same term: their leader was
    interrupted, and the remaining calls are not in the log. Only renewals of leases may come between two chunks.

    is_waiting: it has effects whose calls have not come yet. They are no part of the state, so no snapshot may begin here.
    ranges: the row ranges and types that the last batch has completed.
    """

    def __init__(
        self, decode: Callable[[bytes | bytearray], Sequence[Effects | None]] = decode_items
    ) -> None:
        self._decode: Final = decode
        self._pieces: bytearray | None = None
        self._items: deque[Effects | None] = deque()
        self._term = 0
        self.is_waiting = False
        self.ranges: Sequence[RangeItem] = ()

    def read(self, batch: Batch) -> list[Effects | None] | None:
        """Process the next batch of the log, and return the effects of its calls.

        Returns None if the batch has no recorded calls, so that every node executes whatever calls it has. Raises
        ValueError if the effects are malformed.
        """
        self.ranges = ()
        if batch.term != self._term or batch.kind not in (Kind.ENTRIES, Kind.EFFECTS):
            self.clear()
        if batch.kind == Kind.EFFECTS:
            self._add(batch.only_payload())
            self._term = batch.term
            return None
        items = self._items
        if not items:
            if self._pieces is None or not _may_pass(batch):
                self.clear()
            return None
        if len(items) < batch.count:
            raise ValueError(f"there are effects for {len(items)} of {batch.count} calls")
        found = [items.popleft() for _ in range(batch.count)]
        self.is_waiting = bool(items)
        return found

    def read_group(self, upcoming: deque[Batch]) -> tuple[list[Batch], list[Effects]]:
        """Remove the next batches from `upcoming`, as long as this reader has the effects of all their calls.

        Returns those batches and effects. The leader has appended them together with the batch that was read last, so
        they have its time, version and feature level.
        """
        items = self._items
        batches = list[Batch]()
        count = 0
        effects = cast("list[Effects]", list(takewhile(_IS_RECORDED, items)))
        while upcoming and (batch := upcoming[0]).kind == Kind.ENTRIES and batch.term == self._term:
            if count + batch.count > len(effects):
                break
            batches.append(upcoming.popleft())
            count += batch.count
        for _ in range(count):
            items.popleft()
        self.is_waiting = bool(items)
        return batches, effects[:count]

    def of_migrations(self, batch: Batch) -> list[Effects] | None:
        """Return the effects of the migrations if this batch is the entry that raises the version, or else None.

        Call this before `read`, which discards them.
        """
        if batch.kind != Kind.NOOP or batch.term != self._term:
            return None
        return [each for each in self._items if each is not None] or None

    def _add(self, piece: bytes) -> None:
        """Collect a chunk of encoded effects, and decode the whole after the last chunk.

        An empty chunk only says that the earlier effects are invalid.
        """
        if is_first_piece(piece):
            self.clear()
        if not piece:
            return
        is_first = piece[0] & FIRST_PIECE != 0
        is_last = piece[0] & LAST_PIECE != 0
        data: bytes | bytearray = piece[1:]
        # Effects that fit into a single chunk need no buffer.
        if not (is_first and is_last):
            if is_first:
                self._pieces = bytearray()
            if self._pieces is None:
                raise ValueError("the first chunk of these effects is missing")
            self._pieces += data
            data = self._pieces
        # The effects of calls must wait for the batch with those calls.
        # Copied rows and schema changes belong to no call, so they are complete with their last chunk.
        if is_last and piece[0] & OF_RANGES:
            self.ranges = _DECODE_RANGES(data)
            self.clear()
            return
        if is_last:
            self._items = deque(self._decode(data))
            self._pieces = None
        self.is_waiting = True

    def clear(self) -> None:
        self._pieces = None
        self.is_waiting = False
        self._items.clear()
