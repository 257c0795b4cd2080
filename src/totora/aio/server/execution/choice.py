"""Decides whether this node, when it leads, executes commands alone."""

from __future__ import annotations

from collections.abc import Callable

from ....config import Settings
from ....errors import ConfigurationError
from ....machines.objects import Objects
from ....ports import CallThreads
from ..apply.local_machine import AnyLocalMachine
from ..replica.confirmation import Confirmation
from ..replica.replica import Replica
from .executor import Executor


def runs_once(objects: Objects, settings: Settings) -> bool:
    """Whether the leader alone is to execute the commands of this program. Raises ConfigurationError."""
    plain = objects.plain_classes
    if plain and settings.execute_on == "leader":
        raise ConfigurationError(
            f"execute_on='leader' needs transactional classes, and {plain[0]} is a plain one: convert it, or leave "
            "execute_on out"
        )
    is_once = not plain and settings.execute_on != "all"
    if objects.unique_indexes and not is_once:
        cause = f"{plain[0]} is a plain class" if plain else "execute_on is 'all'"
        raise ConfigurationError(
            f"{objects.unique_indexes[0]} is unique, which only a leader that executes commands alone can enforce, and "
            f"{cause}: change that, or declare it with index() and check it in your commands"
        )
    return is_once


def migrates_alone(local: AnyLocalMachine | None, settings: Settings, threads: CallThreads | None) -> bool:
    """Whether this node, when it leads, also runs migrations alone. Raises ConfigurationError."""
    objects = None if local is None else local.objects
    return objects is not None and threads is not None and runs_once(objects, settings)


def executor_for(
    replica: Replica | None, on_slow: Callable[[str, int], None], do_members_agree: Callable[[], bool | None]
) -> Executor | None:
    """None: every node executes the commands that this one appends. Raises ConfigurationError."""
    if replica is None:
        return None
    context, objects = replica.context, replica.context.applier.local.objects
    if objects is None or not runs_once(objects, context.settings) or context.threads is None:
        return None
    confirmation = Confirmation(context, replica.auditor, replica.checkpoints)
    return Executor(context, objects, context.threads, confirmation, on_slow, do_members_agree)
