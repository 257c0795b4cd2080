"""The entry of an import or an undo: the leader checks its rows, and every node checks the records of ready-made
objects.

The leader's state lacks those objects. So if an entry has both kinds of records, only the nodes that apply it know
whether it writes them (docs/appendix/design/transactions.md#who-checks-an-entry).

The leader's next command therefore waits for that outcome. An entry takes no idempotency key, because its expected
values already protect a repetition.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from ...config import ENTRY_BYTES_MAX
from ...errors import CommandFailed, EntryTooLarge, InvalidRequest
from ...raft.system.local_failures import is_local
from ...schema.catalog import VALUES
from ...schema.matching import reads
from ...state.machine.steps import Steps, finish
from ...version_numbers import program_of
from ..program.program import Program
from ..program.records.records import compare, decode_undo
from ..program.records.sources import RowSource, SetSource, Source
from ..store.changes import (
    Change,
    Name,
    QueriesWoken,
    RecordChange,
    RecordsImported,
    RecordsReturned,
    ReturnedRecord,
)
from ..transactions.draft import Draft
from ..transactions.running import require_moment
from .callers import reset_text
from .leader_state import LeaderState
from .put_values import lacked_fields

_DECODE_WRITE: Final = msgspec.msgpack.Decoder(tuple[int, list[Name], list[RecordChange], bool]).decode


_DEPLOYING: Final = "the members may have different fields: import when all run the same release"


def record_piece(state: LeaderState, id: bytes, offset: int, data: bytes, is_last: bool) -> list[int] | None:
    """Execute `Records.write_piece` on the leader's state: collect a chunk of an import, and import after the last.

    The effects of the last chunk have the whole records, so no other node needs the chunks.
    """
    whole = state.program.records.uploads.joined(id, offset, data, is_last)
    if not whole:
        return None if whole is None else []
    return record_import(state, *_DECODE_WRITE(whole), is_in_pieces=True)


def record_undo(state: LeaderState, id: bytes, offset: int, data: bytes, is_last: bool) -> list[int] | None:
    """Execute `Records.undo` on the leader's state: collect a chunk of an undo, and write its rows after the last."""
    whole = state.program.records.uploads.joined(id, offset, data, is_last)
    if not whole:
        return None if whole is None else []
    version, names, changes = decode_undo(whole)
    rows, others = _divided(state, version, names, changes)
    values = [(position, each) for position, each in others if not each.is_deleted]
    fitted = _fitted_values(state, version, names, values, is_forced=False)
    others = [(position, fitted.get(position, each)) for position, each in others]
    conflicts = _write_rows(state, version, names, rows, is_forced=False)
    if others:
        state.changes.insert(0, RecordsReturned(version, names, others, conflicts))
        state.is_uncertain = not conflicts
    return conflicts


def record_import(
    state: LeaderState,
    version: int,
    names: Sequence[Name],
    changes: Sequence[RecordChange],
    is_forced: bool,
    *,
    is_in_pieces: bool = False,
) -> list[int] | None:
    """Execute an import (`Records.write`) on the leader's state, and return the positions of the conflicting rows.

    Returns None if the leader has nothing to write or convert, so that every node executes the entry.
    """
    rows, others = _divided(state, version, names, changes)
    fitted = _fitted_values(state, version, names, others, is_forced)
    others = [(position, fitted.get(position, each)) for position, each in others]
    if not (rows or fitted or is_in_pieces):
        return None
    conflicts = _write_rows(state, version, names, rows, is_forced)
    if others:
        state.changes.insert(0, RecordsImported(version, list(names), others, is_forced, conflicts))
        state.is_uncertain = not conflicts
    return conflicts


def _divided[Record: RecordChange](
    state: LeaderState, version: int, names: Sequence[Name], changes: Sequence[Record]
) -> tuple[list[tuple[int, Record]], list[tuple[int, Record]]]:
    """Split an import into rows and records of ready-made objects, each with its position in the entry.

    Raises InvalidRequest if the entry is invalid, and EntryTooLarge if a record of a ready-made object is too large.
    """
    program = state.program
    program.records.require_valid(version, changes)
    rows: list[tuple[int, Record]] = []
    others: list[tuple[int, Record]] = []
    for position, change in enumerate(changes):
        replica = program.objects.get(names[change.source][0])
        is_row = replica is not None and replica.__totora_transactional__
        (rows if is_row else others).append((position, change))
        if not is_row and (size_bytes := max(len(change.key), len(change.value))) > ENTRY_BYTES_MAX:
            raise EntryTooLarge(size_bytes, ENTRY_BYTES_MAX, "a record of a ready-made object")
    return rows, others


def _write_rows(
    state: LeaderState,
    version: int,
    names: Sequence[Name],
    rows: Sequence[tuple[int, RecordChange]],
    is_forced: bool,
) -> list[int]:
    """Commit all imported rows, or none if a stored row differs from the value that the import expects.

    Returns the positions of those conflicting rows in the entry.
    """
    program = state.program
    sources = program.records.sources_for(names, rows)
    values = (each for _, each in rows if not _is_deletion(each))
    if state.is_deploying and any(_may_differ(program, sources[each.source], each.value) for each in values):
        raise InvalidRequest(_DEPLOYING)
    conflicts, _ = finish(compare(sources, rows, version, is_forced))
    if conflicts:
        return conflicts

    drafts: dict[int, Draft] = {}
    written: dict[int, dict[Any, bytes]] = {number: {} for number in sources}
    deleted: list[tuple[Draft, Any]] = []
    for _, change in rows:
        source = sources[change.source]
        assert isinstance(source, RowSource), "its object is transactional"
        if change.source not in drafts:
            drafts[change.source] = Draft(source.store, state.rows[source.store.table], True, None)
        if not _is_deletion(change):
            key, row = source.new_row((change.key, change.value, change.ttl_ns), version)
            written[change.source][key] = row
        elif source.key_hint is None:
            raise InvalidRequest(f"{source.label} is no table, so it cannot be deleted")
        else:
            deleted.append((drafts[change.source], source.decode_key(change.key)))
    encoded = [(draft, list(written[number].items())) for number, draft in drafts.items()]
    if (fields := state.hidden_fields()) is not None:
        fields.complete(encoded)
    # Delete rows only after `complete`, which preserves the fields that one of the running releases lacks.
    # It would otherwise suspect the new rows of being copies of the deleted ones that have lost such fields.
    for draft, key in deleted:
        if draft.has(key):
            draft.remove(key)
    owners = sorted({source.owner for source in sources.values()})
    state.commit([QueriesWoken(owner, None) for owner in owners], encoded, {})
    return []


def _is_deletion(change: RecordChange) -> bool:
    return isinstance(change, ReturnedRecord) and change.is_deleted


def _fitted_values[Record: RecordChange](
    state: LeaderState,
    version: int,
    names: Sequence[Name],
    changes: list[tuple[int, Record]],
    is_forced: bool,
) -> dict[int, Record]:
    """Convert the imported records of each `Dict` and `Set` whose type in the log differs from that of this release.

    Returns the converted records by their position in the entry.
    """
    program, fitted = state.program, dict[int, Record]()
    for index, source in (
        program.records.sources_for(names, changes).items() if program.database.catalog else ()
    ):
        if (agreed := program.database.agreed.get(place := (source.owner, VALUES))) is None:
            continue
        found = {position: each for position, each in changes if each.source == index}
        values, own = [each.value for each in found.values()], program.interface.values[source.owner]
        if state.is_deploying and any(
            _may_differ(program, source, each) or not _decodes(source, each) for each in values
        ):
            raise InvalidRequest(_DEPLOYING)
        if own.digest == agreed.schema.digest:
            continue
        if is_forced or any(each.expected is not None for each in found.values()):
            lacked = lacked_fields(own, agreed.schema, program_of(version) or 1)
            if lacked:
                raise InvalidRequest(reset_text(".".join(min(lacked)), source.owner))
        values = state.imported(place, values, is_set=isinstance(source, SetSource))
        fitted.update((at, replace(found[at], value=each)) for at, each in zip(found, values, strict=True))
    return fitted


def _decodes(source: Source, value: bytes) -> bool:
    try:
        source.decode(value)
    except ValueError:
        return False
    return True


def _may_differ(program: Program, source: Source, value: bytes) -> bool:
    """Whether the importer may have other fields than this leader.

    That is possible during a deploy, because the importer has compared its types with only one of the members.
    """
    if not source.schema.records:
        return False
    agreed, own = program.database.agreed.get(source.name), msgspec.msgpack.encode(source.schema)
    if (
        agreed
        and program.database.catalog
        and (agreed.required and agreed.required.digest) != agreed.schema.digest
    ):
        return True
    return not reads(own, own, value)


def apply_import(
    program: Program,
    imported: RecordsImported | RecordsReturned,
    rows: Sequence[Change],
    apply: Callable[[Sequence[Change]], Steps[None]],
) -> Steps[list[int] | CommandFailed]:
    """Apply an import or undo: check its records of ready-made objects, and then write those and its rows, or nothing.

    Returns the positions of the records that do not have their expected values, or the failure of the check.
    """
    version = imported.version
    try:
        if isinstance(imported, RecordsReturned):
            conflicts, writes = yield from program.records.prepare_undo(
                version, imported.names, imported.changes
            )
        else:
            sources = program.records.sources_for(imported.names, imported.changes)
            conflicts, accepted = yield from compare(sources, imported.changes, version, imported.is_forced)
            writes = [source.prepared(record, version) for source, record in accepted]
    except Exception as error:
        if is_local(error, require_moment("an import").batch.rules, None):
            raise
        return CommandFailed(0, error)
    if conflicts or imported.conflicts:
        return sorted(conflicts + imported.conflicts)
    for write in writes:
        write()
    yield from apply(rows)
    return conflicts
