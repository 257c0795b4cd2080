"""`Undo`: plans what happens to each record that the undone entries have written, and then writes that plan.

See docs/appendix/design/transactions.md#undo.

One replay gives the former values. An undo writes deletions, then changes, then additions, so that a counter of IDs is
never below an existing row. Each of its records names the entry that it takes back. Later plans therefore ignore both,
so an undo can be repeated.
"""

import math
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from enum import Enum
from typing import Final, NamedTuple

from ....classes.program.records.sources import Source
from ....errors import InvalidRequest, VersionTooNew
from ....types import LogIndex
from ...support.exits import Failed
from ...support.text import escape
from .batching import batches, room_bytes, writes_bytes
from .cluster import Cluster
from .former_values import Former, FormerValues
from .later_changes import LaterChanges
from .line_format import Formats
from .partial_entries import PartialEntries
from .plan import Plan, Write
from .touches import Touch
from .undo_writer import PROTECTING_FETCHES, LateConflict, Resolution, UndoWriter
from .uniqueness import Uniqueness

_PIECE_BYTES: Final = 64
"""The most bytes that an entry needs for the call around one chunk of an undo."""

_RETURNED_BYTES: Final = 10
"""The most bytes that a record of an undo (`ReturnedRecord`) needs beyond those of a record of an import."""

_EXPIRY_ERROR_NS: Final = 1_000_000_000
"""The smallest difference that counts as a change of an expiry, since the clocks of the log and this process differ."""


class Action(Enum):
    """What an undo does with a record."""

    ADD = "add"
    CHANGE = "change"
    DELETE = "delete"
    UNCHANGED = "unchanged"
    """The record has its former value already, or an earlier undo has taken the change back."""
    KEEP = "keep"
    """The record has a conflict, and is not overwritten."""


class Expiry(NamedTuple):
    """The seconds until a record expires, before and after the undo. None means that it never expires."""

    before_s: int | None
    after_s: int | None


class Step(NamedTuple):
    """What an undo plans for one record.

    present, former: its values now and before the undone entries. None means that it does not exist.
    later: the other entries that have written or fetched it since, in their order.
    duplicate: why a unique index refuses it.
    expiry: how its expiry changes, or None if that stays as it is.
    is_late: the conflict came after the plan. The record then has this second step, which has no values.
    """

    source: Source
    key: bytes
    action: Action
    present: bytes | None
    former: bytes | None
    later: list[Touch]
    duplicate: str | None = None
    expiry: Expiry | None = None
    is_late: bool = False


class _Record(NamedTuple):
    """A record that the entries to undo have written, with its former state and its later changes.

    entry: the first of those entries that no earlier undo has taken back for this record.
    """

    source: Source
    key: bytes
    entry: LogIndex
    former: Former
    later: list[Touch]


class Undo:
    """Plans and carries out one `totora undo`.

    resolution: what the user wants for conflicts. With None, nothing may be written if there is one.
    seen: the last entry that the plan which the user has read covers, or None if that is unknown.

    counts: the number of records with each action.
    conflicts: the number of records that other entries have written or fetched later.
    duplicates: the number of records that a unique index refuses.
    unseen: the number of records that would be overwritten although they were assigned or deleted after `seen`.
    """

    def __init__(
        self,
        cluster: Cluster,
        plan: Plan,
        later: LaterChanges,
        former: FormerValues,
        resolution: Resolution | None,
        entry_max_bytes: int,
        seen: LogIndex | None,
    ) -> None:
        self._cluster = cluster
        self._plan = plan
        self._later = later
        self._former = former
        self._resolution = resolution
        self._seen = seen
        self._protects_fetches: Final = resolution in PROTECTING_FETCHES
        piece_bytes = entry_max_bytes - _PIECE_BYTES
        self._room_bytes = room_bytes(cluster.sources, piece_bytes)
        self._too_large: Write | None = None
        self.formats: Final = Formats(cluster.sources, cluster.id, cluster.version)
        self.unique: Final = Uniqueness(cluster, plan, self.formats, self._room_bytes)
        self.partial: Final = PartialEntries(plan)
        self.sources: Final[set[Source]] = set()
        self.counts: Final = Counter[Action]()
        self.conflicts = 0
        self.duplicates = 0
        self.unseen = 0
        self.planned = 0
        self.writer: Final = UndoWriter(
            cluster, later, plan.touches, self.unique, self.formats, resolution, piece_bytes
        )
        # This table remembers how the summary has counted each write, so that a conflict during writing can correct the
        # counts.
        plan.database.execute("CREATE TABLE counted (number INTEGER PRIMARY KEY, action, is_conflict)")

    # -- planning

    async def steps(self) -> AsyncIterator[Step]:
        """Plan the undo, and yield a step for each record. Raises Failed if a record cannot be restored.

        A record that a unique index refuses is yielded a second time, at the end.
        """
        for batch in batches(self._records(), lambda each: len(each.former.value or b""), self._room_bytes):
            for source in {each.source for each in batch} - self.sources:
                self._cluster.require_writable(source)
                self.sources.add(source)
            keys = [(each.source, each.key) for each in batch]
            values = await self._cluster.read(keys)
            ttls_ns = await self._cluster.ttls_ns(keys)
            writes: list[tuple[Write, bytes | None]] = []
            for record, present in zip(batch, values, strict=True):
                step = self._step_for(record, present, ttls_ns.get((record.source, record.key), 0))
                self.counts[step.action] += 1
                self.conflicts += bool(step.later)
                if step.action is not Action.UNCHANGED:
                    self.partial.decide(step.source, step.key, is_kept=step.action is Action.KEEP)
                if step.action is not Action.KEEP:
                    self.unseen += self._is_unseen(step.later)
                    write = self._write_for(record, step)
                    writes.append((write, present))
                    counted = write.number, step.action.value, bool(step.later)
                    self._plan.database.execute("INSERT INTO counted VALUES (?, ?, ?)", counted)
                    if _size_of([write]) > self._room_bytes:
                        self._too_large = write
                yield step
            self._plan.add_writes(write for write, _ in writes)
            await self.unique.add(writes)
        for write, why in self.unique.remove_duplicates():
            self._count_as_kept(write, is_duplicate=True, is_late=False)
            yield Step(write.source, write.record[0], Action.KEEP, write.expected, write.record[1], [], why)

    def _count_as_kept(self, write: Write, *, is_duplicate: bool, is_late: bool) -> None:
        query = "SELECT action, is_conflict FROM counted WHERE number = ?"
        action, was_conflict = self._plan.database.execute(query, (write.number,)).fetchone()
        self.planned -= 1
        self.counts[Action(action)] -= 1
        self.counts[Action.KEEP] += 1
        if is_duplicate:
            self.duplicates += 1
        elif not was_conflict:
            self.conflicts += 1
        self.partial.decide(write.source, write.record[0], is_kept=True, is_late=is_late)

    async def require_room(self, *, is_dry_run: bool) -> None:
        """Check that the cluster can take the largest planned records. Call this after `steps`.

        Raises Failed if a record needs several entries, and the cluster cannot join them.
        """
        write = self._too_large
        if write is not None and (why := await self._cluster.why_no_pieces(is_dry_run=is_dry_run)):
            raise Failed(
                f"{self._label(write)} cannot return: its former and its present value need {_size_of([write]):,} bytes, "
                f"an entry has room for {self._room_bytes:,}, and they cannot be sent in chunks ({why}): assign or delete it "
                "yourself, and then undo the rest with --conflicts keep"
            )

    def _records(self) -> Iterator[_Record]:
        for source, key in self._former.keys():  # noqa: SIM118
            if (record := self._record(source, key)) is None:
                self.counts[Action.UNCHANGED] += 1
            else:
                yield record

    def _record(self, source: Source, key: bytes) -> _Record | None:
        """Return the former state and the later changes of a record, or None if an earlier undo has restored it
        already.
        """
        others: list[Touch] = []
        earliest: tuple[LogIndex, Former] | None = None
        for touch in self._plan.touches.in_effect(source, key):
            if not touch.is_undone:
                others.append(touch)
            elif former := self._former.before(source, key, touch.entry):
                earliest = touch.entry, former
        if earliest is None:
            return None
        return _Record(
            source, key, *earliest, [each for each in reversed(others) if each.entry > earliest[0]]
        )

    def _step_for(self, record: _Record, present: bytes | None, ttl_ns: int) -> Step:
        now_ns = time.time_ns()
        has_expired = 0 < record.former.end_ns <= now_ns
        former = None if has_expired else record.former.value
        former_ttl_ns = record.former.end_ns - now_ns if former is not None and record.former.end_ns else 0
        expiry = _expiry_change(ttl_ns, former_ttl_ns) if former is not None else None
        is_equal = expiry is None and self._are_equal(record.source, present, former)
        later = record.later
        if any(map(self._is_protected, later)):
            action = Action.KEEP
        elif is_equal:
            action = Action.UNCHANGED
        elif former is None:
            action = Action.DELETE
        else:
            action = Action.ADD if present is None else Action.CHANGE
        return Step(record.source, record.key, action, present, former, later, expiry=expiry)

    def _is_unseen(self, later: list[Touch]) -> bool:
        """Whether a record was assigned or deleted after the plan that the user has seen.

        A fetch does not count. The user has chosen to overwrite fetched rows, and otherwise a table that is often read
        could never be restored.
        """
        seen = self._seen
        return seen is not None and any(each.entry > seen and not each.is_fetch for each in later)

    def _is_protected(self, touch: Touch) -> bool:
        """Whether this later write or fetch keeps the undo from writing its record, given the choice of --conflicts."""
        return self._protects_fetches if touch.is_fetch else self._resolution != "overwrite"

    def _are_equal(self, source: Source, one: bytes | None, other: bytes | None) -> bool:
        if one == other or one is None or other is None:
            return one == other
        digest = self.formats[source].digest(one)
        return digest is not None and digest == self.formats[source].digest(other)

    def _write_for(self, record: _Record, step: Step) -> Write:
        """Return the write that restores a record. Raises Failed if that is impossible.

        An unchanged record gets a write too. So the undo checks that it stays unchanged, and the log shows that it was
        taken back.
        """
        source = record.source
        try:
            value = self._checked_value(record, step.former)
        except Failed as error:
            raise Failed(f"{self.formats[source].label(record.key)} cannot return: {error}") from error
        ttl_ns = record.former.end_ns and max(record.former.end_ns - time.time_ns(), 1)
        expected = None if step.present is None else source.expectation(step.present, self._cluster.version)
        self.planned += 1
        return Write(
            self.planned,
            source,
            (record.key, value, ttl_ns),
            expected,
            is_new=step.present is None,
            is_deleted=step.former is None,
            before_entry=record.entry,
        )

    def _checked_value(self, record: _Record, value: bytes | None) -> bytes:
        """Encode a former value as the version in force stores it. A missing value gives empty bytes.

        Raises Failed if a migration may lie in between, or if this release cannot store the value completely.
        """
        source = record.source
        version = max(record.former.version, self._later.undone_version)
        if between := self._cluster.migration_since(version):
            raise Failed(
                f"{between} between the mistake and now, and an undo runs none: export the state before the mistake "
                "with --at, convert its values, and import them"
            )
        if value is None:
            return b""
        if record.former.lacks:
            raise Failed(f"it had {escape(record.former.lacks):.200}: deploy a release that has this data")
        try:
            decoded = source.decode(value)
            # Encode a value again only if it belongs to an attribute of the user's class.
            # A value of totora's `Dict` or `Set` keeps its bytes, because those objects compare values by their bytes.
            if source.attribute is not None:
                value = source.encode(record.key, decoded, self._cluster.version)
        except (ValueError, InvalidRequest, VersionTooNew) as error:
            raise Failed(f"this release refuses its former value: {error}") from error
        self._cluster.require_fitting(source, value)
        return value

    # -- writing

    def transactions(self) -> Iterator[list[list[Write]]]:
        """Divide the planned writes into transactions. Each is a list of groups from `Uniqueness.groups`."""
        return batches(self.unique.groups(self._plan.writes_by_kind()), _size_of, self._room_bytes, len)

    async def write(self, progress: Callable[[float], None], show: Callable[[Step], None]) -> None:
        """Write the plan.

        A record that has been written or fetched since is kept and shown, if the user has chosen to keep conflicts.

        Otherwise this raises Failed, and leaves out the rest.
        """

        def keep(conflict: LateConflict) -> None:
            write, later, duplicate = conflict
            self._count_as_kept(write, is_duplicate=duplicate is not None, is_late=True)
            show(Step(write.source, write.record[0], Action.KEEP, None, None, later, duplicate, is_late=True))

        self.writer.on_conflict = keep
        for groups in self.transactions():
            await self.writer.write(groups)
            progress(self.writer.written / self.planned if self.planned else 1)

    def _label(self, write: Write) -> str:
        return self.formats[write.source].label(write.record[0])


def _expiry_change(before_ns: int, after_ns: int) -> Expiry | None:
    """Compare the times until a record expires, before and after the undo, where 0 means never.

    Returns None if they are about equal.
    """
    if bool(before_ns) == bool(after_ns) and abs(before_ns - after_ns) < _EXPIRY_ERROR_NS:
        return None
    return Expiry(math.ceil(before_ns / 1e9) or None, math.ceil(after_ns / 1e9) or None)


def _size_of(writes: list[Write]) -> int:
    return writes_bytes(writes) + len(writes) * _RETURNED_BYTES
