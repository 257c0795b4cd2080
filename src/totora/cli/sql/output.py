"""`Result`: what a statement of `totora sql` has returned, as a table or as JSON."""

from __future__ import annotations

import sys
from typing import Any, Final, NamedTuple, Self

from ...raft.schema.json_scalars import write_bytes, write_float
from ...sqlite.connections.statements import Answer
from ..support.text import escape, is_colorful, table, to_json

COLUMN_WIDTH_MAX: Final = 60
"""A longer value is printed completely, but the other rows are not padded to its width."""


class Result(NamedTuple):
    """changes: the number of rows that the statement itself has changed; None: it is of another kind."""

    columns: list[str]
    rows: list[Any]
    changes: int | None

    @classmethod
    def of(cls, answer: Answer) -> Self:
        return cls(list(answer.names or ()), answer.rows, None if answer.rowcount < 0 else answer.rowcount)

    def print(self, *, as_json: bool) -> None:
        if as_json:  # The rows are lists, because two columns may have one name.
            print(to_json(self._replace(rows=[list(map(_as_json, row)) for row in self.rows])._asdict()))
        elif self.columns:
            titles, rows = list(map(escape, self.columns)), [list(map(_as_literal, row)) for row in self.rows]
            colorful = is_colorful(sys.stdout)
            print(
                *table(titles, rows, [""] * len(rows), width_max=COLUMN_WIDTH_MAX, colorful=colorful),
                sep="\n",
            )


def _as_json(value: object) -> object:
    if isinstance(value, bytes):
        return write_bytes(value, may_be_text=False)
    return write_float(value) if isinstance(value, float) else value


def _as_literal(value: object) -> str:
    """As in SQL, so that the text 'NULL' or '1' cannot be taken for another type."""
    if isinstance(value, str):
        return "'" + escape(value.replace("\\", "\\\\").replace("'", "''")) + "'"
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    return "NULL" if value is None else str(value)
