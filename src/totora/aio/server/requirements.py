"""Writes to the log which rules of totora a state machine depends on, so that no older node takes part (`core.version_numbers`).

They are written only when they matter. Until then, every node can return to its former release.
"""

from __future__ import annotations

from collections.abc import Callable

from ...core.version_numbers import includes, library_of, library_version, program_of
from ...core.versions import is_held, must_prepare
from ...session.engine import Engine
from ...types import LogIndex


class Requirements:
    """Writes the requirements of the state machine while this node leads. guard: calls a function while the node runs."""

    def __init__(self, engine: Engine, needed_version: Callable[[], int], guard: Callable[..., None]) -> None:
        self._engine, self._needed_version, self._guard = engine, needed_version, guard

    def applied(self, _: LogIndex) -> None:
        """More entries are executed."""
        state = self._engine.raft.state
        summary = state.log.summary
        if state.role.name != "leader" or summary.machine_version == state.known_version:
            return
        if includes(summary.machine_version, needed := self._needed_version()):
            return
        # During an upgrade, the state depends only on the rules that are in force.
        version = library_version(min(library_of(needed), summary.rules))
        if not (is_held(state) or must_prepare(state, needed)):
            version |= program_of(needed)
        if not includes(summary.machine_version, version):
            self._guard(lambda: self._engine.keep_time(machine_version=version))

    def stop(self) -> None:
        """The node stops."""
