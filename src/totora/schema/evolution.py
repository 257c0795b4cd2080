"""`evolved`: declares how a record or an enum has changed between the versions of a program."""

from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from ..errors import ConfigurationError
from ..version_numbers import PROGRAM_VERSION_MAX
from .analyses import forget_analyses

_ATTRIBUTE: Final = "__totora_evolution__"
_NOTHING: Final[Mapping[str, Any]] = {}


class Evolution(msgspec.Struct, frozen=True):
    """The declared changes of a class. See `evolved`."""

    added: Mapping[str, int] = {}
    renamed: Mapping[str, str] = {}
    removed: Mapping[str, int] = {}
    since: int = 1


def evolved[C](
    *,
    added: Mapping[str, int] = _NOTHING,
    renamed: Mapping[str, str] = _NOTHING,
    removed: Mapping[str, int] = _NOTHING,
    since: int = 1,
) -> Callable[[C], C]:
    """Declare the changes of a stored dataclass, struct, attrs class, pydantic model, named tuple, typed dictionary or
    enum.

    added: the version of your program that added each field or enum member. Commands that use it raise
        VersionTooNew until every member runs that version. A field needs a constant default.
    renamed: the first name of each renamed field or enum member, by its current name. Stored data keeps
        the first name.
    removed: the version that removed each field, by its first name.
    since: the version that added this class to a union.

    A log without a state machine has no versions, so it accepts a new form of entry at once. Upgrade all its readers
    before any writer uses that form.

    Example::

        @evolved(added={"note": 2}, renamed={"paid_cents": "paid"})
        @dataclass
        class Booking:
            paid_cents: int
            note: str = ""
    """
    for name, version in {**added, **removed}.items():
        require_version(version, repr(name))
    if since != 1:
        require_version(since, "since=")

    def declare(kind: C) -> C:
        if not isinstance(kind, type) or _ATTRIBUTE in vars(kind):
            raise ConfigurationError(f"use @evolved once, on a class: {kind!r}")
        setattr(kind, _ATTRIBUTE, Evolution(dict(added), dict(renamed), dict(removed), since))
        forget_analyses()  # The class may be part of a type that was analysed without the declaration.
        return kind

    return declare


def require_version(version: object, name: str) -> None:
    """Raise ConfigurationError unless a declared version is an integer from 2 to `PROGRAM_VERSION_MAX`."""
    if type(version) is not int or not 2 <= version <= PROGRAM_VERSION_MAX:
        raise ConfigurationError(
            f"the version of {name} must be an integer from 2 to {PROGRAM_VERSION_MAX:,}, not {version!r}"
        )


def own_evolution(kind: type) -> Evolution:
    """Return the changes that `evolved` declares on this class itself."""
    found: Evolution = vars(kind).get(_ATTRIBUTE, Evolution())
    return found


def evolution_of(kind: type) -> Evolution:
    """Return the declared changes of a class and its bases."""
    found: list[Evolution] = [
        vars(base)[_ATTRIBUTE] for base in kind.__mro__[::-1] if _ATTRIBUTE in vars(base)
    ]
    return Evolution(
        {name: version for each in found for name, version in each.added.items()},
        {name: first for each in found for name, first in each.renamed.items()},
        {name: version for each in found for name, version in each.removed.items()},
        max((each.since for each in found), default=1),
    )
