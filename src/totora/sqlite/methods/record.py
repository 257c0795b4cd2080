"""`Record`: collects the steps of a command, within a limit of bytes."""

from __future__ import annotations

from typing import Final

import msgspec

from ...class_names import encoded_as
from ...raft.wire.recorded import Step

_ENCODE: Final = msgspec.msgpack.Encoder().encode


@encoded_as("totora.sqlite.methods.recording:NoRoom")
class NoRoom(BaseException):
    """A record has exceeded its limit. The argument is its size so far."""


class Record:
    """was_repeated: a failed statement has cost a repetition of all steps.

    Each later statement then gets a savepoint. That keeps the time linear, and costs the usual command nothing.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.was_repeated = False
        self.steps: Final[list[Step]] = []
        self._numbers: Final[dict[str | int, int]] = {}
        self._size_bytes = 0
        self.limit_bytes: Final = limit_bytes

    def add(self, step: Step) -> None:
        if step.sql in self._numbers:
            step.sql = self._numbers[step.sql]
        else:
            self._numbers[step.sql] = len(self._numbers)
        self.steps.append(step)
        self._size_bytes += len(_ENCODE(step))

    @property
    def room_bytes(self) -> int:
        return self.limit_bytes - self._size_bytes

    def require_room(self, next_sql: str = "") -> None:
        """SQLite needs far more memory than the size of a text, so the next one counts before it runs."""
        size_bytes = self._size_bytes + (0 if next_sql in self._numbers else len(next_sql))
        if size_bytes > self.limit_bytes:
            raise NoRoom(size_bytes)
