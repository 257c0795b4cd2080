"""Chooses the kind of `Agreement`, which keeps the leader from storing a value that another release would lose.

The kind depends on whether the log has a catalog, which lists the objects, commands and types of a release.
A `LeaderState` keeps the kind that it has chosen.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from ...version_numbers import program_of
from ..program.program import Program
from ..store.changes import Agreed, Change, Name
from ..store.database import Version
from .agreement import Agreement, schemas_of, with_common_types
from .before_catalog import AgreementBeforeCatalog, do_enough_agree, has_no_types, names_in_force


def new_agreement(
    program: Program,
    version: int,
    do_members_agree: Callable[[], bool | None],
    rows: Version,
    first: Sequence[Change],
) -> Agreement:
    """Create the kind of `Agreement` that fits the log, with or without a catalog.

    That class describes the arguments.
    """
    kind = AgreementBeforeCatalog if program.database.catalog is None else Agreement
    return kind(program, version, do_members_agree, rows, first)


class DueTypes:
    """Tells whether the leader has changes of stored types to append (`LeaderState.take_types`).

    The answer is cached while the types in the log stay the same.
    """

    def __init__(self, program: Program, do_members_agree: Callable[[], bool | None]) -> None:
        self._program: Final = program
        self._do_members_agree: Final = do_members_agree
        self._agreed: Mapping[Name, Agreed] | None = None
        self._version = 0
        self._are_due = False
        """Whether the leader would have to log changes of stored types, if all members had this program's types.

        This is a cache for `are_due`. It is valid for the logged types `_agreed` and the version `_version`.
        """

    def are_due(self, version: int) -> bool:
        agreed = self._program.database.agreed
        if agreed is not self._agreed or version != self._version:
            self._are_due = self._would_change(agreed, version)
            self._agreed = agreed
            self._version = version
        return self._are_due and do_enough_agree(agreed, self._do_members_agree)

    def _would_change(self, agreed: Mapping[Name, Agreed], version: int) -> bool:
        program = self._program
        in_force = program_of(version) or 1
        if program.database.catalog is None and has_no_types(in_force, agreed):
            return any(names_in_force(program, version))
        is_in_force = in_force >= program_of(program.signature.version)
        return is_in_force and any(with_common_types(dict(schemas_of(program)), agreed))
