"""The version number of a state machine, which contains two numbers in one integer.

    bits 0 to 24     version of the user's program (`@command(since=2)`)
    bits 25 to 31    the feature level of totora that is needed to execute the log (`library_version(2)`)

The two numbers increase independently. So versions are compared with `includes`, never with `<`. A release of totora
that does not know the upper bits reads one large program version, and refuses to start where it is in force.
"""

from typing import Final

from .rules import Rule

_PROGRAM_BITS: Final = 25
PROGRAM_VERSION_MAX: Final = (1 << _PROGRAM_BITS) - 1


def library_version(rules: int) -> int:
    """Return the version for `since=` of a command of totora's own objects.

    rules: the feature level with which the command was introduced (`rules.RULES`).
    """
    return rules << _PROGRAM_BITS


def program_of(version: int) -> int:
    """Return the version of the user's program. It is 0 if there is no state machine, or its version is unknown."""
    return version & PROGRAM_VERSION_MAX


def library_of(version: int) -> int:
    """Return the feature level of totora that this version needs, or 0 if any level will do."""
    return version >> _PROGRAM_BITS


def is_undecided(version: int) -> bool:
    """Whether this version number marks a new cluster that still waits for its leader to run the program's
    migrations.
    """
    return not program_of(version) and library_of(version) >= Rule.EFFECTS


def joined(*versions: int) -> int:
    """Return the lowest version that includes all of these versions."""
    return library_version(max(map(library_of, versions))) | max(map(program_of, versions))


def includes(version: int, needed: int) -> bool:
    """Whether a node with `version` knows everything that `needed` requires."""
    return library_of(version) >= library_of(needed) and program_of(version) >= program_of(needed)
