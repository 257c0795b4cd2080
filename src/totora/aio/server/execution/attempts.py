"""`Attempts`: finds a command that ends the process or the leadership of its node, because that leaves nothing in the log.

The leader notes each command in a file before it executes it, and clears the note afterwards. So a note that a start finds names
the command during which the process has ended.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Callable
from typing import Final, TypeAlias

from ....errors import CommandInterrupted
from ....ports import CrashNote

ENDS_MAX: Final = 2
"""A node does not execute a call again after its process has ended this often during it, or after it has lost the
leadership this often because the call blocked its event loop. Once may be a coincidence."""

CALLS_MAX: Final = 32
"""So many such calls are remembered."""

Call: TypeAlias = tuple[int, int]
"""A session and the number of an entry in it, or 0 and the ID of a timer. The number is never 0."""

_CURRENT: Final = struct.Struct("<QQ112s")
_ENDED: Final = struct.Struct("<QQQ")
_NONE: Final = bytes(16)


class Attempts:
    """The calls during which earlier processes of this node have ended. note: None: the node has no data directory."""

    def __init__(self, note: CrashNote | None, log: Callable[..., None]) -> None:
        size_bytes = _CURRENT.size + CALLS_MAX * _ENDED.size
        self._memory: Final = bytearray(size_bytes) if note is None else note.open(size_bytes)
        ended = _ENDED.iter_unpack(bytes(self._memory[_CURRENT.size :]))
        self._ends: Final[dict[Call, int]] = {
            (first, number): count for first, number, count in ended if number
        }
        self._losses: Final[dict[Call, int]] = {}
        self._blockers: Final[deque[Call]] = deque(maxlen=CALLS_MAX)
        first, number, name = _CURRENT.unpack_from(self._memory)
        if number:
            self._count((first, number))
            log("warning", "ended_in_command", call=name.rstrip(b"\0").decode(errors="replace"))

    def _count(self, call: Call) -> None:
        self._ends[call] = min(self._ends.pop(call, 0) + 1, ENDS_MAX)
        for at, (each, count) in enumerate(list(self._ends.items())[-CALLS_MAX:]):
            _ENDED.pack_into(self._memory, _CURRENT.size + at * _ENDED.size, *each, count)
        self.end()

    def blocked(self, call: Call) -> None:
        """The event loop could not run for about an election timeout during this call."""
        if call not in self._blockers:
            self._blockers.append(call)

    def lost_leadership(self) -> None:
        """Count the calls that have blocked the event loop. That does no harm to committed ones, which never run again."""
        while self._blockers:
            call = self._blockers.popleft()
            self._losses[call] = self._losses.pop(call, 0) + 1
        for call in list(self._losses)[:-CALLS_MAX]:
            del self._losses[call]

    def begin(self, call: Call, name: str) -> None:
        """Code of the user is about to run for this call. Raises CommandInterrupted if it must not."""
        if self._ends and self._ends.get(call, 0) >= ENDS_MAX:
            raise CommandInterrupted(
                f"the process of a leader has ended {ENDS_MAX} times during {name}, so this call is not executed again, "
                "and has had no effect: look for a lack of memory or a crash of an extension"
            )
        if self._losses and self._losses.get(call, 0) >= ENDS_MAX:
            raise CommandInterrupted(
                f"{name} has blocked the event loop of a leader {ENDS_MAX} times until it lost its leadership, so this call "
                "is not executed again, and has had no effect. It probably holds the interpreter's lock in one long "
                "function, such as a sort or a regular expression: do the work in smaller steps, or set execute_on='all'"
            )
        _CURRENT.pack_into(self._memory, 0, *call, name.encode())

    def end(self) -> None:
        """No command runs now."""
        self._memory[: len(_NONE)] = _NONE
