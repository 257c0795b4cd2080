"""`Conflict`: a change of a program that its stored data does not allow, and the declarations that would allow it."""

from typing import Literal, NamedTuple

Place = Literal["type", "command", "class", "migration", "objects"]
"""Where a declaration stands: in `@evolved`, `@command`, the header of a replicated class, `@migration`, or `objects=`."""


class Missing(NamedTuple):
    """A declaration that the program lacks.

    name: the name of the record or enum, the command, or the object.
    keyword: such as "since", "added" or "Removed".
    key: the field, member, parameter or attribute, if the keyword takes a dictionary. The first name of a migration.
    value: the first name for "renamed" and "name", and the version for "Baseline". None stands for the version of the
        new release.
    """

    place: Place
    name: str
    keyword: str
    key: str = ""
    value: str | int | None = None


class Conflict(NamedTuple):
    """A change of a program that its stored data does not allow.

    text: the change and its remedy, for users.
    missing: the declarations that would allow it. This is empty if the remedy is another edit.
    """

    text: str
    missing: tuple[Missing, ...] = ()
