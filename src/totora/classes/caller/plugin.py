"""Connects replicated objects to a `Node` or `Client`. `facade.plugin` describes the methods."""

from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from ...errors import OutcomeUnknown
from ...facade.plugin import CallerObjects, CallerSide
from ...raft.wire.results import KeptOutcome
from ...schema.matching import Mismatch
from ...state.machine.listing import Listed
from ...state.machine.signature import Described
from ...state.methods.binding import Caller, Relay
from ...state.methods.results import read_result
from ..declaring.metadata import binding_of
from ..declaring.state_guard import guard, unguard
from ..objects import Objects
from ..ready_made.leases import RENEWAL
from .execution import marked


class _CallerObjects:
    def __init__(self, machine: Objects) -> None:
        self._machine: Final = machine

    def bind(self, caller: Caller, in_use: Callable[[], bool]) -> None:
        self._machine.bind(caller, in_use)

    def attach(self, caller: Caller, in_use: Callable[[], bool], portal: Callable[[], Relay]) -> None:
        self._machine.attach(caller, in_use, portal)

    def begin(self) -> None:
        with marked():
            self._machine.begin()

    def share_portal(self, portal: Relay) -> None:
        for binding in map(binding_of, self._machine.objects.values()):
            binding.portal = binding.portal or (lambda: portal)

    def guard_state(self, report: Callable[[str], None]) -> None:
        for replica in self._machine.objects.values():
            guard(replica, report)

    def unguard_state(self) -> None:
        for replica in self._machine.objects.values():
            unguard(replica)

    def kept_result(self, command: str, outcome: KeptOutcome) -> msgspec.Raw | OutcomeUnknown:
        values = outcome.original or outcome.results.values
        stored = self._machine.group.stored
        try:
            return msgspec.Raw(read_result(values, outcome.written, stored.result_type(command))[1:])
        except Mismatch as why:
            return OutcomeUnknown(
                f"the call with this key was executed, but the result of {command} has changed since: {why}"
            )


class _CallerSide:
    renewal: str = RENEWAL

    def combine(self, objects: Iterable[Listed]) -> Described:
        return Objects(objects)

    def for_caller(self, machine: Described) -> CallerObjects:
        assert isinstance(machine, Objects), "only `Objects` has a signature with this plug-in"
        return _CallerObjects(machine)


SIDE: Final[CallerSide] = _CallerSide()
