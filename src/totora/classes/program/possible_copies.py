"""`PossibleCopies`: the commands that may have copied a record without a field that a release lacks.

`effects.hidden_fields` detects such copies.
"""

from collections.abc import Collection, Mapping
from typing import Final

from ..transactions.running import running_here

SHOWN_MAX: Final = 16
"""The maximum number of status warnings about commands that may have lost a field by copying a record.

The node's log messages name all of them.
"""

ROWS_MAX: Final = 100
"""The maximum number of rows that one warning about a possibly lost field names."""


class PossibleCopies:
    """Collects the commands that may have copied a record without a field that a release lacks.

    It has only those that this process has executed as the leader, and is not replicated.
    """

    def __init__(self) -> None:
        self._found: tuple[tuple[str, str], ...] = ()
        """The reported pairs of a command and a field that it may have lost.

        The tuple is replaced as a whole, because another thread reads it.
        """

    def report(self, command: str, fields: Mapping[str, Collection[str]]) -> None:
        """Record and log that a command may have lost these fields in a copy.

        fields: for each field, the names of the rows that had a value in it.
        """
        for field in sorted(fields):
            if (command, field) not in self._found and len(self._found) < SHOWN_MAX:
                self._found += ((command, field),)
            if (running := running_here()) is not None:
                running.possible_copy(command, field, _listed(fields[field]))

    def describe(self) -> tuple[str, ...]:
        return tuple(
            f"{command} deleted or received a record, and created one of its class; if that is a copy, it has lost {field}"
            for command, field in self._found
        )


def _listed(rows: Collection[str]) -> str:
    names = ", ".join(sorted(rows)[:ROWS_MAX])
    return f"{names} and {len(rows) - ROWS_MAX:,} more" if len(rows) > ROWS_MAX else names
