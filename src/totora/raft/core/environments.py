"""The environment in force: which Python and SQLite may execute each command of the log.

The same command may compute other values with another Python or SQLite. So each leader of a state machine names an
*environment* in the first entry of its term, and again when it chooses another. For the core, that is only a number.
The summary of the log keeps these notes, so they outlast compaction. Release 0.19.0 neither writes nor keeps them.
See docs/design/divergence.md#mixed-versions.
"""

from typing import Final, NamedTuple

import msgspec

from ...types import LogIndex, Number
from .batch import Batch, Kind
from .configuration import Configuration

UNNAMED: Final = 0
"""The environment of a term whose leader has named none, for example because it runs release 0.19.0."""

ANY: Final = 1
"""The environment of commands that every node may execute."""

CHANGES_MAX: Final = 64
"""The most changes that a summary keeps. The environment of earlier entries counts as unnamed."""


class Note(msgspec.Struct, frozen=True, omit_defaults=True):
    """The content of an entry that puts an environment in force.

    since_index: the earlier entry from which it applies, or 0 if it applies from the note on. This *takeover* is for
        commands that the former environment can no longer execute.
    """

    environment: Number
    since_index: LogIndex = 0

    def encode(self) -> bytes:
        return msgspec.msgpack.encode(self)


class _NotedConfiguration(Configuration, frozen=True, array_like=True):
    """A configuration with a note after its last field, which `Configuration.decode` ignores."""

    note: Note | None = None


def encode_configuration(configuration: Configuration, note: Note | None) -> bytes:
    """Encode the configuration that begins a new cluster. It is the first entry of its term, so it carries the note."""
    if note is None:
        return configuration.encode()
    noted = _NotedConfiguration(*msgspec.structs.astuple(configuration))
    return msgspec.msgpack.encode(msgspec.structs.replace(noted, note=note), order="deterministic")


_DECODE_NOTE: Final = msgspec.msgpack.Decoder(Note).decode
_DECODE_CONFIGURATION: Final = msgspec.msgpack.Decoder(_NotedConfiguration).decode


def note_in(batch: Batch) -> Note | None:
    """Return the note in a batch, or None if the batch has other content."""
    try:
        if batch.kind == Kind.CONFIGURATION:
            return _DECODE_CONFIGURATION(batch.only_payload()).note
        is_own_entry = batch.kind == Kind.NOOP and batch.count == 1
        return _DECODE_NOTE(next(batch.each_payload())) if is_own_entry else None
    except msgspec.MsgspecError:
        return None


class Change(NamedTuple):
    """The entry at `note_index` puts `environment` in force for the entries from `first_index` on."""

    note_index: LogIndex
    first_index: LogIndex
    environment: int


type Changes = tuple[Change, ...]
"""The changes of the environment in a log, the oldest first."""


def changes_after(changes: Changes, batch: Batch, *, begins_term: bool) -> Changes:
    """Return the changes of a log to which a leader has appended this batch of its own."""
    note = note_in(batch) or (Note(UNNAMED) if begins_term else None)
    if note is None or note == Note(last_environment(changes)):
        return changes
    change = Change(batch.first_index, note.since_index or batch.first_index, note.environment)
    return (*changes, change)[-CHANGES_MAX:]


def last_environment(changes: Changes) -> int:
    """Return the environment that is in force at the end of the log."""
    return changes[-1].environment if changes else UNNAMED


def change_for(changes: Changes, index: LogIndex) -> Change:
    """Return the change that determines the environment of an entry. A takeover overrides the changes before it."""
    return next((each for each in reversed(changes) if each.first_index <= index), Change(0, 0, UNNAMED))
