"""`TimerTypes`: the schema with which the leader encoded the call of each timer (docs/appendix/design/stored-types.md).

IDs rise, so one record covers all timers that a release sets for a command.

An unknown field of a timer is ignored only if it has its default, which must also be that of the stored rows. A timer
that the leader has refused because it lacks a field waits for a member with more stored fields. A repeating one skips
its runs meanwhile. It is tried about once a minute, which costs entries, because its next run may concern other rows.
If the timer itself lacks the field, no release can run it, so it becomes a failed timer. If a validator rejects a
timer, each node transfers its leadership at most once while its successor runs.
"""

from functools import cache, lru_cache
from typing import Final

import msgspec
from msgspec.structs import replace

from ...raft.wire.object_entries import name_of_call
from ...schema.interface import CallMatch, CallTypes, Interface
from ...schema.matching import ALL_VERSIONS, InForce, Mismatch, Purpose, reads
from ...schema.schema import Schema
from ..store.changes import TimerTyped
from .metadata import group_of
from .replicated import Replicated
from .schedules import SCHEDULES
from .timers import OWN_IDS, TIMERS

TIMER_TYPES: Final = "(timer types)"

CHANGES_MAX: Final = 256
"""How many successive argument types of one command are remembered for its timers.

Timers of earlier types are read without their schema, like those of release 0.5.0.
"""


class TimerTypes(Replicated):
    """Records the schema with which the call of each timer was encoded, so that another release can read it.

    ranges: for each command, its encoded schemas, each with the ID of the first timer that has it.
    single: the schemas of single timers, by ID. These are repeating and retried timers, whose IDs have no order, and
        timers whose schema leaves out fields that their caller lacked.
    """

    ranges: dict[str, list[tuple[int, bytes]]]
    single: dict[int, bytes]

    def __init__(self) -> None:
        super().__init__(TIMER_TYPES)

    def add(self, change: TimerTyped) -> None:
        if change.id >= OWN_IDS or change.is_partial:
            self._forget_ended()
            self.single[change.id] = change.schema
        elif self.written(change.id, change.command) != change.schema:
            former = self.ranges.get(change.command, [])[1 - CHANGES_MAX :]
            self.ranges[change.command] = [*former, (change.id, change.schema)]

    def _forget_ended(self) -> None:
        timers, schedules = (group_of(self).objects[name] for name in (TIMERS, SCHEDULES))
        count = len(self.single)
        if count % CHANGES_MAX == 0 and count > 2 * len(schedules.periods):
            kept = (id for id in self.single if id in timers.dues or id in schedules.failed_runs)
            self.single = {id: self.single[id] for id in kept}

    def copy(self, source: int, id: int, call: bytes) -> None:
        """Give the new timer `id` the schema of the timer `source`, whose call it retries."""
        if schema := self.written(source, name := name_of_call(call)):
            self.add(TimerTyped(id, name, schema))

    def discard(self, name: str, version: int) -> None:
        """Let the pending timers run without a parameter that `version` has removed, such as "Ledger.pay.tip"."""
        command, _, parameter = name.rpartition(".")

        @cache
        def marked(encoded: bytes) -> bytes:
            schema, mark = msgspec.msgpack.decode(encoded, type=Schema), (parameter, version)
            records = (
                replace(each, removed=(*each.removed, mark)) if each.label == command else each
                for each in schema.records
            )
            return msgspec.msgpack.encode(Schema(schema.kind, tuple(records)))

        self.single = {id: marked(each) for id, each in self.single.items()}
        if command in self.ranges:
            self.ranges[command] = [(first, marked(each)) for first, each in self.ranges[command]]

    def written(self, id: int, command: str) -> bytes:
        """Return the encoded schema of a timer's call, or empty bytes if it is not known."""
        if id >= OWN_IDS or id in self.single:
            return self.single.get(id, b"")
        for first, schema in reversed(self.ranges.get(command, ())):
            if first <= id:
                return schema
        return b""

    def read(
        self, id: int, call: bytes, reader: Interface, written: bytes = b""
    ) -> tuple[bytes, CallMatch | None]:
        """Convert the call of a timer for the release with the interface `reader`.

        written: the schema of the call, if the entry that records it is not applied yet.
        Returns the call, and how its type differs from the reader's, or None if it needs no conversion.
        Raises Mismatch if that release cannot understand the call.
        """
        name = name_of_call(call)
        if not (written := written or self.written(id, name)) and name not in reader.calls:
            return call, None  # No known release has this command, so the timer fails.
        match = self._match(name, written, reader)
        if match.arguments is None:
            return call, None
        # The recorded schema may not fit a timer that was set while every node executed commands. Its type then counts
        # as unknown.
        if written and not reads(written, written, call):
            match = self._match(name, b"", reader)
        return call if match.arguments is None else match.arguments(call), match

    def _match(self, name: str, written: bytes, reader: Interface) -> CallMatch:
        database = group_of(self).database
        catalog = database.catalog
        return _match(name, written, reader, database.in_force(catalog.version) if catalog else ALL_VERSIONS)

    def is_unchanged(self, id: int, command: str, reader: Interface) -> bool:
        """Whether the release `reader` has the same argument types as the release that set this timer.

        If so, it understands the timer's call, whatever the arguments are.
        """
        try:
            return self._match(command, self.written(id, command), reader).arguments is None
        except Mismatch:
            return False

    def mismatch(self, id: int, call: bytes, reader: Interface) -> Mismatch | None:
        try:
            self.read(id, call, reader)
        except Mismatch as found:
            return found
        return None


@lru_cache(maxsize=256)
def _match(name: str, written: bytes, reader: Interface, in_force: InForce) -> CallMatch:
    calls = {name: CallTypes(True, msgspec.msgpack.decode(written, type=Schema))} if written else {}
    return CallMatch(name, Interface(calls, {}), reader, in_force, Purpose.STORED)
