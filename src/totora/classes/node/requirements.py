"""Writes to the log which feature level a state machine depends on, so that no older node takes part.

The level is written only when it matters. Until then, every node can return to its former release.
"""

from collections.abc import Callable

from ...raft.core.versions import is_held, must_prepare
from ...raft.session.engine import Engine
from ...state.observers import Observer
from ...types import LogIndex
from ...version_numbers import includes, library_of, library_version, program_of
from ..objects import Objects


class Requirements(Observer):
    """Appends the feature level that the state machine depends on to the log, while this node leads.

    guard: calls a function while the node runs.
    """

    def __init__(self, engine: Engine, objects: Objects, guard: Callable[..., None]) -> None:
        self._engine = engine
        self._objects = objects
        self._guard = guard

    @property
    def _may_write(self) -> bool:
        """Whether this node could raise the state machine version that the log requires of all members.

        It must be the leader, and the latest version that it supports must differ from the required one.
        """
        state = self._engine.raft.state
        return state.role.name == "leader" and state.log.summary.machine_version != state.known_version

    @property
    def has_work(self) -> bool:
        if not self._may_write:
            return False
        required = self._engine.raft.log.summary.machine_version
        return self._objects.versions.may_outgrow(required) or not includes(
            required, self._objects.needed_version()
        )

    def applied(self, _: LogIndex) -> None:
        """Append an entry that raises the required version, if the applied state now needs a later one."""
        if not self._may_write:
            return
        state = self._engine.raft.state
        summary = state.log.summary
        needed = self._objects.needed_version()
        if includes(summary.machine_version, needed):
            return
        # Require at most the log's current feature level, because the state cannot depend on a later one yet.
        version = library_version(min(library_of(needed), summary.rules))
        if not (is_held(state) or must_prepare(state, needed)):
            version |= program_of(needed)
        if not includes(summary.machine_version, version):
            self._guard(lambda: self._engine.keep_time(machine_version=version))

    def stop(self) -> None:
        """Do nothing, because this observer has no timer and no callback."""
