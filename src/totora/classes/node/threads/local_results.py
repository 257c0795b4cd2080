"""`LocalResults`: decodes results for callers in the node's process (docs/appendix/design/execution.md#slow-calls)."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

import msgspec

from ....errors import OutcomeUnknown
from ....ports import Timer
from ....raft.api.backend import Decode, Deliver
from ....raft.wire.exceptions import Raised, class_on_node
from ....raft.wire.results import KeptOutcome, RecordedFailure, TypedResult
from ....schema.analyses import once_per_type
from ....state.supervision.naming import Activity
from ....state.supervision.supervisor import SupervisedCall, Supervisor, Terms
from ....types import FAR_NS, LogIndex
from ..user_code.passive import is_passive, is_passive_value


@dataclass(slots=True, eq=False)
class _Group:
    """The outcomes of commands that were appended together.

    needs_thread: the positions of those whose decoding may run code of the user.
    decoded: the results that the thread has finished, by position.
    timer: for the deadline, once the group has to wait.
    """

    commands: Sequence[object]
    outcomes: Sequence[object]
    first_index: LogIndex
    decode: Decode
    deliver: Deliver
    needs_thread: list[int]
    decoded: dict[int, object] = field(default_factory=dict[int, object])
    timer: Timer | None = None

    def decode_at(self, position: int) -> object:
        return self.decode(self.commands[position], self.outcomes[position], self.first_index + position)

    def decode_in_thread(self, call: SupervisedCall) -> None:
        for position in self.needs_thread:
            if call.is_abandoned:
                return
            with suppress(BaseException):  # A `SystemExit` of the user would end the thread.
                self.decoded[position] = self.decode_at(position)

    def results(self) -> list[object]:
        """Return one result for each command, without running code of the user or waiting for the thread."""
        of_thread = {position: self._result_of_thread(position) for position in self.needs_thread}
        positions = range(len(self.outcomes))
        return [of_thread[each] if each in of_thread else self.decode_at(each) for each in positions]

    def _result_of_thread(self, position: int) -> object:
        if position in self.decoded:
            return self.decoded[position]
        index = self.first_index + position
        return OutcomeUnknown(f"applied at {index}; the decoding of its result has not finished")

    def activity(self) -> Activity:
        position = next((each for each in self.needs_thread if each not in self.decoded), 0)
        return Activity("result", type(self.commands[position]).__name__, self.first_index + position)


class LocalResults:
    """Decodes the results of local callers, in a thread if that may run code of the user.

    It implements `ResultQueue`. Groups of results are delivered in their order, but none later than its deadline.

    result_of: returns the result type of a command.
    """

    def __init__(self, supervisor: Supervisor, result_of: Callable[[Any], Any]) -> None:
        self._supervisor: Final = supervisor
        self._clock: Final = supervisor.ports.clock
        self._result_of: Final = result_of
        self.passive_commands: Final[set[type]] = set()
        self.waiting: Final[dict[_Group, None]] = {}
        self._running: tuple[_Group, SupervisedCall] | None = None
        self._is_pausing = False
        supervisor.on_stop.append(self._stop)

    def add(
        self,
        commands: Sequence[object],
        outcomes: Sequence[object],
        first_index: LogIndex,
        deadline_ns: int,
        decode: Decode,
        deliver: Deliver,
    ) -> None:
        needs_thread = [
            position
            for position, outcome in enumerate(outcomes)
            if not self._is_passive(commands[position], outcome)
        ]
        group = _Group(commands, outcomes, first_index, decode, deliver, needs_thread)
        self.waiting[group] = None
        self._advance()
        if group in self.waiting:
            group.timer = self._clock.call_at(
                deadline_ns, partial(self._supervisor.guard, self._end_and_advance, group)
            )

    def _is_passive(self, command: object, outcome: object) -> bool:
        """Whether the decoding of this outcome is proven to run no code of the user."""
        if type(outcome) is RecordedFailure:
            return _is_passive_error(outcome.raised)
        if type(outcome) is KeptOutcome:
            return self._has_passive_result(command) and all(map(_is_passive_error, outcome.results.raised))
        if type(outcome) is msgspec.Raw:
            return self._has_passive_result(command)
        # A `TypedResult` carries its own types, which may be the user's classes. Other outcomes need no decoding.
        return type(outcome) is not TypedResult

    def _has_passive_result(self, command: object) -> bool:
        if type(command) not in self.passive_commands and is_passive(self._result_of(command)):
            self.passive_commands.add(type(command))
        return type(command) in self.passive_commands

    def _advance(self) -> None:
        while self.waiting and self._running is None:
            group = next(iter(self.waiting))
            if not group.needs_thread:
                self._end(group)
            elif self._is_pausing:
                return
            else:
                self._start(group)

    def _start(self, group: _Group) -> None:
        # Starting to decode a group of results blocks the event loop briefly, while it waits for the thread.
        # So start at most one group in each iteration of the loop.
        self._is_pausing = True
        self._clock.call_soon(partial(self._supervisor.guard, self._resume))
        call = SupervisedCall(self._supervisor)
        if call.run(partial(group.decode_in_thread, call)):
            self._end(group)
            return
        self._running = group, call
        # The call needs no time limit of its own, because `group.timer` abandons it at the deadline.
        call.watch(Terms(group.activity, FAR_NS, lambda _: None, partial(self._end_and_advance, group)))

    def _resume(self) -> None:
        self._is_pausing = False
        self._advance()

    def _end_and_advance(self, group: _Group) -> None:
        """Deliver a group whose thread has ended or whose deadline has passed, and continue with the next one."""
        if self._running is not None and self._running[0] is group:
            self._running[1].abandon()
            self._running = None
        self._end(group)
        self._advance()

    def _end(self, group: _Group) -> None:
        if group not in self.waiting:  # The group was delivered at its deadline, before its thread ended.
            return
        del self.waiting[group]
        if group.timer is not None:
            group.timer.cancel()
        group.deliver(group.results())

    def _stop(self) -> None:
        for group in list(self.waiting):
            self._end(group)


def _is_passive_error(raised: Raised) -> bool:
    """Whether decoding this error is proven to run no code of the user.

    Arguments with types may name any class. An error of an unknown class becomes a `RemoteError`, which is safe.
    """
    if raised.typed is not None:
        return False
    kind = class_on_node(raised)
    return kind is None or _is_passive_class(kind)


_is_passive_class: Final = once_per_type(is_passive_value)
