"""The statements and the outcome of a call of a SQLite method, as JSON."""

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from ...raft.wire.recorded import GUARD_START, decode_recorded, with_texts
from ...raft.wire.source_lines import without_marks
from ...state.execution.large_records import decode_with_steps
from .calls import Call
from .effect_text import Effect
from .values import decode_untyped


class ShownRecord:
    """The SQL statements and the outcome that the log has for a call of a SQLite method, as `CallEffects`."""

    def __init__(self, data: bytes) -> None:
        self._data: Final = data
        self._entry: Final = decode_recorded(data)
        self.call: Final = self._entry.call

    def outcome(self, call: Call | None) -> dict[str, Any]:
        entry = self._entry
        if entry.is_repeated:
            return {"repeated": True}
        if entry.raised is not None:
            return {
                "error": entry.raised.kind.rpartition(":")[2],
                "message": entry.raised.text,
                "traceback": without_marks(entry.raised.frames),
            }
        return {"result": decode_untyped(entry.result)}

    def changes(self) -> Iterator[Effect]:
        try:
            _, steps = decode_with_steps(self._data)
        except ValueError:
            # The statements were logged in several chunks, and compaction has removed the first of them.
            yield {"kind": "compacted sql"}
            return
        for sql, step in with_texts(steps):
            if sql.startswith(GUARD_START):
                continue  # totora has added this statement, which changes no rows.
            kind = "failed sql" if step.rowcount is None else "sql"
            yield {"kind": kind, "sql": sql, "value": decode_untyped(msgspec.msgpack.encode(step.parameters))}


def record_in(data: bytes) -> ShownRecord | None:
    """Decode an entry with the recorded call of a SQLite method. Return None for another kind of entry."""
    try:
        return ShownRecord(data) if data else None
    except ValueError, RecursionError:
        return None
