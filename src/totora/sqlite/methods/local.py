"""`LocalRecorded`: the `LocalMachine` of a SQLite class with methods."""

from typing import override

import msgspec

from ...raft.wire.object_entries import name_of_call
from ...raft.wire.recorded import decode_recorded
from ...state.stored.local import LocalStored
from .data import RecordedData


class LocalRecorded(LocalStored):
    """A node's local state machine, for a class with methods. `recorded` is its `data`, with a more exact type."""

    @override
    def _new_data(self) -> RecordedData:
        self.recorded = RecordedData(self.machine)
        return self.recorded

    @override
    def name_of(self, payload: bytes | memoryview) -> str:
        try:
            return name_of_call(decode_recorded(payload).call)
        except ValueError, RecursionError:
            return "unknown command"

    @override
    def name_of_command(self, command: object) -> str:
        return self.name_of(command) if isinstance(command, bytes) else super().name_of_command(command)

    @override
    def note_of_trial(self) -> bytes:
        stamp, self.recorded.tried_stamp = self.recorded.tried_stamp, None
        return b"" if stamp is None else msgspec.msgpack.encode(stamp)
