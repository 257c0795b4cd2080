"""Writes to the log that a state machine has called `wake`, so that no node takes part on which that call would fail."""

from __future__ import annotations

from ...raft.core.versions import next_rules
from ...rules import Rule
from ...types import LogIndex
from ...version_numbers import library_of, library_version
from ..observers import Observer
from ..replica.context import Context


class WakeRequirement(Observer):
    """Makes the log require `Rule.MACHINE_WAKES` after its first use. Until then, nodes can return to release 0.14.0."""

    def __init__(self, context: Context) -> None:
        self._context = context
        context.local.waiters.on_first_use = self.register

    @property
    def has_work(self) -> bool:
        raft = self._context.raft
        return (
            self._context.local.waiters.is_used
            and raft.role_name == "leader"
            and library_of(raft.log.summary.machine_version) < Rule.MACHINE_WAKES
        )

    def applied(self, _: LogIndex) -> None:
        context = self._context
        # At a lower feature level, the entry could not require the rule, so each such entry would cause another one.
        if self.has_work and next_rules(context.raft.state) >= Rule.MACHINE_WAKES:
            context.guard(context.engine.keep_time, b"", library_version(Rule.MACHINE_WAKES))

    def stop(self) -> None:
        """Do nothing, because the waiters end with the node."""
