"""`state_at`: the state of your objects as it was after any entry of the log, for debugging."""

from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from os import PathLike, fspath
from pathlib import Path
from typing import Any, cast

from ...config import Settings
from ...errors import Compacted, ConfigurationError, OutOfRange, StorageError
from ...facade.machine_api import codec_of
from ...facade.service.service import Service
from ...offline.past import Past, _rest_of, open_past
from ...raft.core.batch import Batch
from ...raft.node.reading import LogReader
from ...raft.storage.snapshot_format import Damage
from ...raft.wire.entries import EntryCodec
from ...state.apply.parts import pieces_of
from ...state.apply.progress import Surroundings
from ...state.machine.listing import Listed
from ...state.machine.signature import signature_of
from ...types import LogIndex
from ..caller.execution import marked
from ..node.apply.applier import ObjectsApplier
from ..node.apply.local import LocalObjects
from ..objects import Objects
from .one_key import KeyIn, Selection


def state_at(
    source: str | PathLike[str],
    objects: Service | Iterable[Listed],
    index: LogIndex | None = None,
) -> LogIndex:
    """Bring your objects into the state that they had after an entry. Call their methods with `direct` then::

        inventory = Inventory()
        state_at("data/1", [inventory], 1_200)
        inventory.left.direct("pear")

    source: the data directory of a stopped node, a backup, or the `.replaced` file of a repair. It is not changed.
    objects: a new instance of each object that the nodes have, or their `Service`.
    index: the last entry to execute, or None for the last one in the log.

    Returns the index. Raises Compacted if the source does not have this state any more, OutOfRange if it ends before,
    ConfigurationError if the objects do not fit the data, and StorageError if the source cannot be read.
    """
    return execute(source, Objects(objects.objects if isinstance(objects, Service) else objects), index)


def execute(source: str | PathLike[str], whole: Objects, index: LogIndex | None) -> LogIndex:
    """Do the work of `state_at` for objects that are already combined into a state machine."""
    with open_past(Path(fspath(source))) as past:
        begin, last = _range_in(past, index)
        _execute(past, whole, past.snapshots[begin]() if begin else None, begin, last)
    return last


@contextmanager
def open_replay(source: Path, whole: Objects, first: LogIndex) -> Generator[Replay]:
    """Bring the objects into their state after the entry `first`, and yield a `Replay` that can continue from there."""
    with marked():
        # Reset the objects. They may have the state of an earlier replay, and there may be no snapshot to replace it.
        whole.begin()
    with open_past(source) as past:
        begin, _ = _range_in(past, first)
        pieces = past.snapshots[begin]() if begin else None
        replay = Replay(past, whole, pieces, begin, past.last_index)
        replay.run_to(first)
        yield replay


def execute_for_key(source: Path, whole: Objects, index: LogIndex | None, key_in: KeyIn) -> LogIndex:
    """Bring the objects into their state after an entry, but read only what one key needs, if possible.

    Afterwards a table may lack all rows except the wanted one. Returns the index of the entry.
    """
    with open_past(source, checks_parts=False) as past:
        begin, last = _range_in(past, index)
        selection = None
        if begin in past.unread:
            # If this snapshot is damaged, the full read below chooses another file or reports the damage.
            with suppress(Damage, StorageError, OSError, ValueError):
                selection = Selection(whole, past.unread[begin](), key_in)
        if selection is not None:
            with marked():
                # This call of `begin` records the initial state, so that the call below can return to it.
                whole.begin()
            if _executes_with(selection, past, whole, begin, last):
                return last
    with open_past(source) as past:
        begin, last = _range_in(past, index)
        # Reset the objects, because no snapshot will replace what the partial replay above has left in them.
        if selection is not None and not begin:
            with marked():
                whole.begin()
        _execute(past, whole, past.snapshots[begin]() if begin else None, begin, last)
    return last


class _RowsMissing(BaseException):
    """Stops code of the user that reads an incomplete table. `except Exception` does not catch it."""


def _executes_with(selection: Selection, past: Past, whole: Objects, begin: LogIndex, last: LogIndex) -> bool:
    """Replay the log on the selected parts of a snapshot, and return whether the resulting state is valid.

    Changes that the leader has logged can be applied without the omitted rows. But the state is invalid if the user's
    code has run, and may have needed those rows.
    """
    is_missed, end_count = False, whole.database.equal_rows.end_count

    def miss() -> None:
        nonlocal is_missed
        is_missed = True
        raise _RowsMissing

    stores = [store for name, store in whole.program.stores.items() if name in selection.incomplete]
    for store in stores:
        store.before_use = miss
    # The parts are popped from the reversed list, so that each is freed as soon as it is restored.
    selection.parts.reverse()
    parts = (selection.parts.pop() for _ in range(len(selection.parts)))
    try:
        _execute(past, whole, (piece.data for piece in pieces_of(parts)), begin, last)
    except Exception, _RowsMissing:
        if not stores:
            raise
        return False
    finally:
        for store in stores:
            store.before_use = None
    return not (stores and (is_missed or whole.database.equal_rows.end_count != end_count))


def _range_in(past: Past, index: LogIndex | None) -> tuple[LogIndex, LogIndex]:
    """Return the index of the state to begin with, which is 0 for the initial one, and the last entry to execute."""
    last = past.last_index if index is None else index
    first_index = past.earliest_index
    if last < first_index:
        raise Compacted(first_index)
    if last > past.last_index:
        raise OutOfRange(first_index, past.last_index)
    return max((known for known in past.snapshots if known <= last), default=0), last


def _execute(
    past: Past, whole: Objects, pieces: Iterator[bytes] | None, begin: LogIndex, last: LogIndex
) -> None:
    Replay(past, whole, pieces, begin, last).run_to(last)


class Replay:
    """Replays a stored log on objects, without a node.

    It starts from `pieces`, the snapshot at the entry `begin`, and reads no entry after `last`.
    """

    def __init__(
        self, past: Past, whole: Objects, pieces: Iterator[bytes] | None, begin: LogIndex, last: LogIndex
    ) -> None:
        signature = signature_of(whole)
        codec: EntryCodec[Any] = codec_of(None, signature)
        local = LocalObjects(whole, codec, signature)
        if pieces is not None:
            local.state.restore_to_read(pieces)
        self._whole = whole
        self._results = local.state.kept
        self._begin_ns = past.times_ns.get(begin, 0)
        self._turns = _Turns()
        self._reader = _Reader(past.batches(begin + 1, last))
        # Each entry must decode. Otherwise objects that do not match the log would silently stay empty.
        around = Surroundings(cast(LogReader, self._reader), self._turns, _call, must_decode=lambda: True)
        self._applier = ObjectsApplier(local, around, Settings())
        self._applier.start(begin)

    @property
    def time_ns(self) -> int:
        """The time of the present state, in nanoseconds since 1970, or 0 if it is unknown."""
        return self._reader.time_ns or self._begin_ns

    def outcome_of(self, index: LogIndex) -> object:
        """Execute up to this call, which must come after the present state. Returns its result or its error."""
        self.run_to(index)
        outcomes = self._results.find(index, 1, frozenset())
        assert outcomes is not None, "the latest result is always kept"
        return outcomes[0]

    def run_to(self, index: LogIndex) -> None:
        self._reader.last_index = index
        self._applier.committed(index)
        self._turns.run()
        if conflicts := self._whole.program.usability.conflicts():
            raise ConfigurationError(f"the log holds data of another type: {conflicts[0].text}")


class _Reader:
    """Gives the applier the batches of a stopped node up to `last_index`.

    It keeps the rest of a batch for a later limit.
    """

    def __init__(self, batches: Iterator[Batch]) -> None:
        self._batches = batches
        self._pending: Batch | None = None
        self.last_index: LogIndex = 0
        self.time_ns = 0
        self.log = self
        """Stands in for the log in memory, from which the applier of a running node reads first."""

    def batches_from(self, start: LogIndex, size_bytes: int) -> Sequence[Batch]:
        batch = self._pending or next(self._batches, None)
        if batch is None or batch.first_index > self.last_index:
            self._pending = batch
            return []
        self._pending = _rest_of(batch, self.last_index + 1) if batch.last_index > self.last_index else None
        self.time_ns = batch.utc_ns
        return [batch.upto(self.last_index)]


class _Turns:
    """A clock that stands still. It queues callbacks until `run` is called."""

    def __init__(self) -> None:
        self._callbacks: deque[Callable[[], None]] = deque()

    def now_ns(self) -> int:
        return 0

    def awake_ns(self) -> int:
        return 0

    def wall_ns(self) -> int:
        return 0

    def call_soon(self, callback: Callable[[], None]) -> None:
        self._callbacks.append(callback)

    def call_at(self, when_ns: int, callback: Callable[[], None]) -> Any:
        raise AssertionError("a replay never waits")

    def run(self) -> None:
        while self._callbacks:
            self._callbacks.popleft()()


def _call(work: Callable[[], None]) -> None:
    work()
