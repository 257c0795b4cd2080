"""The entry of an import: the leader checks and encodes its rows, and every node checks the records of ready-made objects.

The leader's state lacks those objects. So if an entry has both kinds of records, only the nodes that apply it know whether it
writes them (docs/design/import.md#who-checks-an-entry).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from ...config import ENTRY_BYTES_MAX
from ...core.version_numbers import program_of
from ...errors import CommandFailed, EntryTooLarge, InvalidRequest
from ...schema.catalog import VALUES
from ...schema.matching import reads
from ..program.program import Program
from ..program.records.records import compare
from ..program.records.sources import RowSource, SetSource, Source
from ..store.changes import Change, Name, QueriesWoken, RecordChange, RecordsImported
from ..store.steps import Steps, finish
from ..transactions.draft import Draft
from ..transactions.local_failures import is_local
from ..transactions.running import require_moment
from .callers import reset_text
from .leader_state import LeaderState
from .put_values import lacked_fields

_DECODE_WRITE: Final = msgspec.msgpack.Decoder(tuple[int, list[Name], list[RecordChange], bool]).decode

_DEPLOYING: Final = "the members may have different fields: import when all run the same release"


def record_piece(state: LeaderState, id: bytes, offset: int, data: bytes, is_last: bool) -> list[int] | None:
    """See `Records.write_piece`. The effects of the last piece have the whole records, so no other node needs the pieces."""
    uploads = state.program.records.uploads
    if (whole := uploads.add(id, offset, data)) is None:
        return None
    if not is_last:
        return []
    uploads.pop(id, None)
    return record_import(state, *_DECODE_WRITE(whole), is_in_pieces=True) if whole else []


def record_import(
    state: LeaderState,
    version: int,
    names: Sequence[Name],
    changes: Sequence[RecordChange],
    is_forced: bool,
    *,
    is_in_pieces: bool = False,
) -> list[int] | None:
    """Like `Records.write`, on the leader's state. None: the entry has no rows, so every node executes it."""
    program = state.program
    program.records.require_valid(version, changes)
    rows: list[tuple[int, RecordChange]] = []
    others: list[tuple[int, RecordChange]] = []
    for position, change in enumerate(changes):
        replica = program.objects.get(names[change.source][0])
        is_row = replica is not None and replica.__totora_transactional__
        (rows if is_row else others).append((position, change))
        if not is_row and (size_bytes := max(len(change.key), len(change.value))) > ENTRY_BYTES_MAX:
            raise EntryTooLarge(size_bytes, ENTRY_BYTES_MAX, "a record of a ready-made object")
    fitted = _fitted_values(state, version, names, others, is_forced)
    others = [(position, fitted.get(position, each)) for position, each in others]
    if not (rows or fitted or is_in_pieces):
        return None
    sources = program.records.sources_for(names, rows)
    if state.is_deploying and any(_may_differ(program, sources[each.source], each.value) for _, each in rows):
        raise InvalidRequest(_DEPLOYING)
    conflicts, accepted = finish(compare(sources, rows, version, is_forced))
    written: dict[RowSource, dict[Any, bytes]] = {}
    for source, record in accepted:
        assert isinstance(source, RowSource), "its object is transactional"
        key, row = source.new_row(record, version)
        written.setdefault(source, {})[key] = row
    if not conflicts:
        encoded = [
            (Draft(source.store, state.rows[source.store.table], True, None), list(new.items()))
            for source, new in written.items()
        ]
        owners = sorted({source.owner for source in written})
        if (fields := state.hidden_fields()) is not None:
            fields.complete(encoded)
        state.commit([QueriesWoken(owner, None) for owner in owners], encoded, {})
    if others:
        state.changes.insert(0, RecordsImported(version, list(names), others, is_forced, conflicts))
        state.is_uncertain = not conflicts
    return conflicts


def _fitted_values(
    state: LeaderState,
    version: int,
    names: Sequence[Name],
    changes: list[tuple[int, RecordChange]],
    is_forced: bool,
) -> dict[int, RecordChange]:
    """By position, the records of each `Dict` and `Set` whose agreed type is not that of this release, in the agreed form."""
    program, fitted = state.program, dict[int, RecordChange]()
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
            for field in sorted(lacked_fields(own, agreed.schema, program_of(version) or 1)):
                raise InvalidRequest(reset_text(".".join(field), source.owner))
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
    """Whether the importer may have other fields than this leader. It has compared its types with those of any one member."""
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
    imported: RecordsImported,
    rows: Sequence[Change],
    apply: Callable[[Sequence[Change]], Steps[None]],
) -> Steps[list[int] | CommandFailed]:
    """Check the records of ready-made objects, and then write those and the rows, or nothing. Returns the outcome."""
    version, changes = imported.version, imported.changes
    try:
        sources = program.records.sources_for(imported.names, changes)
        conflicts, accepted = yield from compare(sources, changes, version, imported.is_forced)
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
