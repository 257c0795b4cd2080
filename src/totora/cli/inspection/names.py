"""Checks the names of objects, attributes and commands that the user selects, so that a typo is no empty result."""

from collections.abc import Collection, Iterable
from difflib import get_close_matches

import click

from ..support.text import escape


def require_known(option: str, wanted: Iterable[str], known: Collection[str]) -> None:
    """Check that all names given for an option are known.

    Raises BadParameter, which suggests the closest known name, or else lists all of them.
    """
    for name in wanted:
        if name not in known:
            choices = ", ".join(map(repr, get_close_matches(name, known, 1) or known)) or "another object"
            raise click.BadParameter(
                escape(f"there is no {name!r}: give {choices}."), param_hint=f"'{option}'"
            )


def is_selected(name: str, objects: Collection[str]) -> bool:
    """Whether --object selects an object. That includes its parts, such as the dead letters of a queue."""
    return not objects or name in objects or name.rpartition(".")[0] in objects
