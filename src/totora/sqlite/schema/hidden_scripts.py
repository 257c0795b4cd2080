"""Finds the `tables` and `migrations` of a base class that never run.

Python takes each of these attributes from the first class that has it, and does not combine those of several bases.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from .sql_text import normalized, statements_of


def hidden_scripts(kind: Any) -> Iterator[str]:
    """Yield a warning for each script of a base that this class neither includes nor replaces on purpose."""
    running = _scripts_of(kind)
    for base in kind.__bases__:
        for version, script in _scripts_of(base).items():
            if script == running.get(version) or _is_replaced(kind, base, version):
                continue
            if not _statements(script) <= _statements(*running.values()):
                name = "tables" if version == 1 else f"migrations[{version}]"
                # An edit of `tables` or of an earlier migration would keep the nodes of a cluster from starting.
                yield (
                    f"{kind.__name__} never runs {base.__name__}.{name}: add that script to {kind.__name__}.migrations "
                    "under a new version, and leave the scripts that have run as they are"
                )


def _scripts_of(kind: type) -> dict[int, str]:
    # A plain mixin may use these names for something else.
    migrations: Any = getattr(kind, "migrations", None)
    found = {1: getattr(kind, "tables", None), **(migrations if isinstance(migrations, Mapping) else {})}
    return {version: each for version, each in found.items() if type(version) is int and type(each) is str}


def _statements(*scripts: str) -> set[str]:
    return {normalized(each).rstrip("; ") for script in scripts for each in statements_of(script)} - {""}


def _overrides(kind: type, base: type, name: str) -> bool:
    """Whether `kind` has this attribute from a subclass of the class from which `base` has it."""
    own, other = (next(each for each in start.__mro__ if name in vars(each)) for start in (kind, base))
    return issubclass(own, other)


def _is_replaced(kind: Any, base: type, version: int) -> bool:
    """Whether the class has left out or replaced this script of its base on purpose."""
    if version == 1:
        return _overrides(kind, base, "tables")
    if not _overrides(kind, base, "migrations"):
        return False
    if version not in kind.migrations:
        # A test may leave out the last migrations to imitate an earlier release, but a gap is a mistake.
        return version > max(kind.migrations, default=1)
    # `Users.migrations | Invoices.migrations` drops one of two scripts with the same version.
    return not any(
        _scripts_of(other).get(version) == kind.migrations[version]
        and not _overrides(other, base, "migrations")
        for other in kind.__bases__
    )
