"""Decides whether this node, when it leads, executes commands alone."""

from __future__ import annotations

from collections.abc import Callable

from ....errors import ConfigurationError
from ..replica.context import Context
from .executor import Executor


def executor_for(context: Context | None, on_slow: Callable[[str, int], None]) -> Executor | None:
    """None: every node executes the commands that this one appends. Raises ConfigurationError."""
    objects = None if context is None else context.applier.local.objects
    if context is None or objects is None or context.settings.execute_on != "leader":
        return None
    if plain := objects.plain_classes:
        raise ConfigurationError(
            f"execute_on='leader' needs transactional classes, and {plain[0]} is a plain one: convert it, or leave "
            "execute_on out"
        )
    return None if context.threads is None else Executor(context, objects, context.threads, on_slow)
