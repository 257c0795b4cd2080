"""Writes to the log which rules of totora a state machine depends on, so that no older node takes part (`core.version_numbers`).

They are written only when they matter. Until then, every node can return to its former release.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol, runtime_checkable

from ...core.version_numbers import includes, library_of, library_version, program_of
from ...core.versions import is_held, must_prepare
from ...session.engine import Engine
from ...types import LogIndex


@runtime_checkable
class _Requiring(Protocol):
    """A state machine whose state may depend on later rules than the log requires yet."""

    def needed_version(self) -> int: ...


class Requirements:
    """Writes the requirements of the state machine while this node leads. guard: calls a function while the node runs."""

    def __init__(self, engine: Engine, machine: object, guard: Callable[[Callable[[], None]], Any]) -> None:
        self._engine, self._guard = engine, guard
        self._machine = machine if isinstance(machine, _Requiring) else None

    def applied(self, _: LogIndex) -> None:
        """More entries are executed."""
        state = self._engine.raft.state
        summary = state.log.summary
        if (
            self._machine is None
            or state.role.name != "leader"
            or summary.machine_version == state.known_version
        ):
            return
        if includes(summary.machine_version, needed := self._machine.needed_version()):
            return
        # During an upgrade, the state depends only on the rules that are in force.
        version = library_version(min(library_of(needed), summary.rules))
        if not (is_held(state) or must_prepare(state, needed)):
            version |= program_of(needed)
        if not includes(summary.machine_version, version):
            self._guard(lambda: self._engine.keep_time(machine_version=version))

    def stop(self) -> None:
        """The node stops."""
