"""`Result`: what a statement of `totora sql` has returned, as a table or as JSON."""

import sys
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple, Self

from ...schema.json_scalars import write_bytes, write_float
from ...sqlite.connections.statements import Answer
from ..support.text import escape, is_colorful, table, to_json

COLUMN_WIDTH_MAX: Final = 60
"""The maximum width to which a column is padded. A longer value is still printed completely."""


class Result(NamedTuple):
    """What one statement of `totora sql` has returned.

    groups: returns the rows in groups. Only one group is in memory while they are printed.
    changes: the number of rows that the statement itself has changed, or None if SQLite counts none for its kind.
    """

    columns: list[str]
    groups: Callable[[], Iterator[list[Any]]]
    changes: int | None

    @classmethod
    def of(cls, answer: Answer) -> Self:
        return cls(list(answer.names or ()), answer.groups, None if answer.rowcount < 0 else answer.rowcount)

    @property
    def rows(self) -> list[Any]:
        return [row for group in self.groups() for row in group]

    def print(self, *, as_json: bool) -> None:
        if as_json:
            self._print_json()
        elif self.columns:
            self._print_table()

    def _print_json(self) -> None:
        """Print the result as one line of JSON. The rows are lists, because two columns may have the same name."""
        print(f'{{"columns":{to_json(self.columns)},"rows":[', end="")
        for number, group in enumerate(self.groups()):
            listed = to_json([list(map(_as_json, row)) for row in group])
            print("," if number else "", listed[1:-1], sep="", end="")
        print(f'],"changes":{to_json(self.changes)}}}')

    def _print_table(self) -> None:
        """Print the rows as a table. A first pass finds the widths of the columns, so that all groups of
        rows line up.
        """
        titles = list(map(escape, self.columns))
        for group in self.groups():
            widths = (max(map(_width_of, column)) for column in zip(*group, strict=True))
            titles = list(map(str.ljust, titles, widths, strict=False))
        print(*table(titles, [], [], width_max=COLUMN_WIDTH_MAX, colorful=is_colorful(sys.stdout)))
        for group in self.groups():
            rows = [list(map(_as_literal, row)) for row in group]
            _, *lines = table(titles, rows, [""] * len(rows), width_max=COLUMN_WIDTH_MAX, colorful=False)
            print(*lines, sep="\n")


def _width_of(value: object) -> int:
    shortened = value[:COLUMN_WIDTH_MAX] if isinstance(value, str | bytes) else value
    return min(len(_as_literal(shortened)), COLUMN_WIDTH_MAX)


def _as_json(value: object) -> object:
    if isinstance(value, bytes):
        return write_bytes(value, may_be_text=False)
    return write_float(value) if isinstance(value, float) else value


def _as_literal(value: object) -> str:
    """Format a value as a literal of SQL, so that the text 'NULL' or '1' cannot be taken for another type."""
    if isinstance(value, str):
        return "'" + escape(value.replace("\\", "\\\\").replace("'", "''")) + "'"
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    return "NULL" if value is None else str(value)
