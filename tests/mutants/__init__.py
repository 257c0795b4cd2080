"""Seeded bugs: small mistakes that a Raft library can have, inserted into this one (docs/design/testing.md).

    with seeded_bug("log_not_compared"):
        report = simulate(Plan(seed=13, seconds=20))

Each bug replaces a few lines of source text. `catalogue` lists them.
"""

from contextlib import AbstractContextManager

lazy from .catalogue import BUGS

__all__ = ["seeded_bug"]


def seeded_bug(name: str) -> AbstractContextManager[None]:
    """Insert the bug into this process while the context is open."""
    return BUGS[name].insert()
