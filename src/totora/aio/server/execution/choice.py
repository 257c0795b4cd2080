"""Decides whether this node, when it leads, executes commands alone."""

from __future__ import annotations

from collections.abc import Callable

from ....config import Settings
from ....errors import ConfigurationError
from ....machines.objects import Objects
from ..replica.context import Context
from .executor import Executor


def runs_once(objects: Objects, settings: Settings) -> bool:
    """Whether the leader alone is to execute the commands of this program. Raises ConfigurationError."""
    plain = objects.plain_classes
    if plain and settings.execute_on == "leader":
        raise ConfigurationError(
            f"execute_on='leader' needs transactional classes, and {plain[0]} is a plain one: convert it, or leave "
            "execute_on out"
        )
    return not plain and settings.execute_on != "all"


def executor_for(context: Context | None, on_slow: Callable[[str, int], None]) -> Executor | None:
    """None: every node executes the commands that this one appends. Raises ConfigurationError."""
    objects = None if context is None else context.applier.local.objects
    if context is None or objects is None or not runs_once(objects, context.settings):
        return None
    return None if context.threads is None else Executor(context, objects, context.threads, on_slow)
