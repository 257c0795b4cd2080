"""`MachineState`: saves and restores a state machine, together with its time and its latest results.

    the parts of a snapshot: the time | the kept results | an empty part | the parts of the state machine

The applier decides when: it captures between batches, and is suspended during a restore.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from functools import reduce
from itertools import chain, dropwhile, islice, takewhile, zip_longest
from typing import TYPE_CHECKING, Any, Final, cast
from zlib import crc32

from ....core.version_numbers import program_of
from ....core.versions import known_here, require_known
from ....errors import ConfigurationError
from ....machines.signature import Signature
from ....machines.snapshots.capture import Capture
from ....machines.snapshots.comparison import recorded_checksums
from ....machines.snapshots.footer import changed_since, check_restored, heading_of, read_footer
from ....machines.snapshots.reading import short_parts
from ....machines.snapshots.table_sums import adopt_checksums, complete_checksums, tables_in
from ....ports import SnapshotMachine, StateMachine
from ....types import LogIndex
from ....wire.entries import EntryCodec
from ...api.execution import marked
from .calls import KeptResults
from .parts import WHOLE_SNAPSHOT, CustomCapture, StateParts, fragments_of, parts_of
from .stored_values import StoredValues
from .timekeeping import MachineTime

if TYPE_CHECKING:
    from ....machines.objects import Objects
    from ....machines.replicated import Replicated


_BETWEEN: Final = b""
"""The part of a snapshot between the kept results and the parts of the state machine."""


def parts_of_machine(pieces: Iterator[bytes]) -> Iterator[bytes]:
    """The parts of the state machine in a snapshot, whatever its version."""
    return islice(dropwhile(_BETWEEN.__ne__, parts_of(pieces)), 1, None)


class MachineState:
    """What a snapshot or a checkpoint contains of one state machine.

    program: the fingerprint of the program.
    kept: the results of the latest commands. A restore replaces this object.
    size_bytes: the size of the state in the last snapshot.
    not_restored: the attributes and fields that differed from their saved values after the last restore.
    values: those that its objects decode later.
    """

    def __init__(
        self,
        machine: StateMachine[Any, Any, Any, Any],
        codec: EntryCodec[Any],
        signature: Signature,
        time: MachineTime,
        program: int,
        *,
        checks_all_values: bool = False,
    ) -> None:
        self._machine, self._codec, self._signature = machine, codec, signature
        self._time, self._program = time, program
        self.kept = KeptResults()
        self.size_bytes = 0
        self.not_restored: list[str] = []
        self._first_part = self._last_part = b""
        self.values: Final = StoredValues(
            cast("Objects", machine) if signature.has_objects else None, checks_all=checks_all_values
        )

    def require_restorable(self, log: Callable[..., None], *, is_new: bool) -> None:
        """Warn about state that a snapshot may not restore.

        is_new: the directory has no entries. Then this raises ConfigurationError instead.
        """
        for problem in self._signature.problems:
            if is_new:
                raise ConfigurationError(problem)
            log("warning", "not_restorable", cause=problem)
        for conversion in self.unmarked_conversions:
            log("warning", "unmarked_conversion", cause=conversion)

    @property
    def unmarked_conversions(self) -> tuple[str, ...]:
        """A sentence for each class that was plain in the restored state, and is transactional without a new version."""
        return (
            tuple(getattr(self._machine, "unmarked_conversions", ())) if self._signature.has_objects else ()
        )

    def capture(self, results_after: LogIndex = 0, *, is_temporary: bool = False) -> StateParts:
        """Begin a snapshot of the current state. Raises the errors of the state machine.

        is_temporary: no other program reads it, so a removal that is not in force does not prevent it.
        """
        machine = self._machine
        assert isinstance(machine, SnapshotMachine), "the state machine supports snapshots"
        capture: Capture | CustomCapture
        if not self._signature.has_objects:
            capture = CustomCapture(machine)
        elif is_temporary and program_of(self._time.version) < self._signature.saves_since:
            capture = cast("Objects", machine).capture_for_trial()
        else:
            capture = cast("Objects", machine).capture()
        head = chain((self._time.part(),), self.kept.parts(results_after), (_BETWEEN,))
        return StateParts(head, capture, self._program)

    def restore(self, pieces: Iterator[bytes]) -> None:
        """Replace the state, for a node that continues with it. Not on the event loop."""
        self.restore_to_read(pieces)
        if self._signature.has_objects:
            complete_checksums(self._objects)

    def restore_to_read(self, pieces: Iterator[bytes]) -> None:
        """Like `restore`, for a state of which no checkpoint is taken."""
        self.restore_unchecked(pieces)
        if self._signature.has_objects and self._last_part:
            self.not_restored = check_restored(
                self._objects, self._last_part, self._program, self._first_part
            )

    def restore_unchecked(self, pieces: Iterator[bytes]) -> None:
        """Like `restore_to_read`, without a comparison with the checksums in the file."""
        machine = self._machine
        if not isinstance(machine, SnapshotMachine):
            raise ConfigurationError(
                "there is a snapshot, and this machine has no restore(): start the node with the one that wrote it"
            )
        parts = self.restore_head(pieces)
        with marked():
            machine.restore(self._noted(parts))

    def restore_head(self, pieces: Iterator[bytes]) -> Iterator[bytes]:
        """Restore the time and the kept results. Returns the parts of the state machine."""
        parts = parts_of(pieces := iter(pieces))
        time = next(parts, None)
        if time is None:
            raise ConfigurationError(
                "there is a snapshot of a log without a state machine: start the node without one"
            )
        self._time.restore(time)
        require_known(self._time.version, known_here(program_of(self._signature.version)))
        self._codec.types.require_executable("the snapshot", self._time.version)
        kept = KeptResults()
        kept.restore(takewhile(_BETWEEN.__ne__, parts))
        if self._signature.has_objects and self._codec.stored is not None:
            cast("Objects", self._machine).assume(self._codec.stored)
        self.kept = kept
        return self._parts_after_head(pieces)

    def parts_in(self, pieces: Iterator[bytes]) -> Iterator[bytes]:
        """The parts that `restore_head` would return. This changes nothing."""
        deque(takewhile(_BETWEEN.__ne__, parts_of(pieces)), maxlen=0)
        return self._parts_after_head(pieces)

    def _parts_after_head(self, pieces: Iterator[bytes]) -> Iterator[bytes]:
        return (
            short_parts(self._objects, fragments_of(pieces))
            if self._signature.has_objects
            else parts_of(pieces)
        )

    @property
    def _objects(self) -> Mapping[str, Replicated]:
        return cast("Objects", self._machine).objects

    def _noted(self, parts: Iterator[bytes]) -> Iterator[bytes]:
        """The same parts. Their size is counted, and the `heading_of` the first and the last one is kept."""
        self.size_bytes, first, part = 0, b"", b""
        for part in parts:
            self.size_bytes += len(part)
            first = first or part
            yield part
        if self._signature.has_objects:
            self._first_part, self._last_part = heading_of(first), heading_of(part)

    def note_file(self, pieces: Iterator[bytes]) -> None:
        """Take all that a restore would, apart from the state of the state machine."""
        deque(self._noted(self.restore_head(pieces)), maxlen=0)

    def continue_from(self, pieces: Iterator[bytes]) -> None:
        """Like `restore`, if the state machine has the state in this checkpoint of its own program already."""
        self.note_file(pieces)
        if self._signature.has_objects:
            as_saved = {store: store.rows.copy() for _, _, store in tables_in(self._objects)}
            adopt_checksums(self._objects, read_footer(self._last_part)[1], as_saved)
            complete_checksums(self._objects)

    def compare_with_file(self) -> None:
        """Compare the objects with the checksums of the last restore, even if that has run no code of the user."""
        if self._signature.has_objects:
            self.not_restored = changed_since(self._objects, self._last_part)

    def restores_exactly(self, read: Callable[[], Iterator[bytes]]) -> bool:
        """Restore a custom state machine before its start, and return whether it saves the same parts again."""
        self.restore(read())
        self._time.use_version(self._time.version)
        saved = _machine_parts(read())
        return all(one == other for one, other in zip_longest(saved, self.capture().capture.parts()))

    def recorded_checksums(self, pieces: Iterator[bytes]) -> dict[str, int]:
        """The checksums of a saved state that this program cannot restore, named as in `SaveJob.checksums`."""
        parts = _machine_parts(pieces)
        if self._signature.has_objects:
            return recorded_checksums(cast("Objects", self._machine).objects, parts)
        return {WHOLE_SNAPSHOT: reduce(lambda checksum, part: crc32(part, checksum), parts, 0)}

    def may_refuse(self, pieces: Iterator[bytes]) -> bool:
        """Whether a snapshot may need code or types that this program lacks."""
        if not self._signature.has_objects:
            return False
        return cast("Objects", self._machine).may_refuse(_machine_parts(pieces), self._codec.stored)


def _machine_parts(pieces: Iterator[bytes]) -> Iterator[bytes]:
    return islice(dropwhile(_BETWEEN.__ne__, parts_of(pieces)), 1, None)
