"""`Attempts`: finds a call that ends the process or the leadership of its node, because that leaves nothing in the log.

The leader notes a call in a file before it executes it. Between calls, the file names the uncommitted one with the largest
effects, because appending those needs memory and disk space too. So a start finds the call during which the process has ended.
"""

import struct
from collections import deque
from collections.abc import Callable
from typing import Final

from ...errors import CommandInterrupted, StorageError
from ...ports import CrashNote
from ...types import LogIndex
from ..machine.migration_failed import MigrationFailed

ENDS_MAX: Final = 2
"""A node does not execute a call again after its process has ended this often during it, or after it has lost the
leadership this often because the call blocked its event loop. Once may be a coincidence."""

CALLS_MAX: Final = 32
"""How many calls that have ended the process or the leadership are remembered."""

SHORT_NOTED_MAX: Final = 64
"""How many short commands at the start of a leadership are noted in the file that names the cause of a crash.

Each note costs a system call. If the previous process may have ended during a call, all of them are noted.
"""

_MIGRATION: Final = 1 << 63

Call = tuple[int, int]
"""The identity of a call: a session and a sequence number, 0 and the ID of a timer, or a program and its version.

The second number is never 0.
"""

type RefuseBlocker = Callable[["Attempts", Call, str], CommandInterrupted]

_CURRENT: Final = struct.Struct("<QQ112s")
_ENDED: Final = struct.Struct("<QQQ")
_NO_CALL: Final = bytes(16)
_UNNAMED: Final = struct.pack("<QQ", 1, 0)
"""The record in the crash file which says that some short command may be running, but not which one.

The next start reads that file to find the call during which the process has died.
"""


def why_blocking(name: str) -> str:
    """Return the message for a call that is refused because it keeps blocking the event loop."""
    return (
        f"{name} has blocked the event loop of a leader {ENDS_MAX} times until it lost its leadership, so this call "
        "is not executed again, and has had no effect. It probably holds the interpreter's lock in one long "
        "function, such as a sort or a regular expression: do the work in smaller steps"
    )


class Attempts:
    """Notes the running call in a file, and refuses one that has repeatedly ended the process or the leadership.

    note: the file, or None if the node has no data directory.
    running: the note of the call that runs. If it is None, `executed` has nothing to do.
    largest: the note of the uncommitted call with the largest effects. If it is None, `committed` has nothing to do.
    """

    def __init__(self, note: CrashNote | None, log: Callable[..., None]) -> None:
        size_bytes = _CURRENT.size + CALLS_MAX * _ENDED.size
        self._memory = bytearray(size_bytes) if note is None else note.open(size_bytes)
        ended = _ENDED.iter_unpack(bytes(self._memory[_CURRENT.size :]))
        self._ends: Final[dict[Call, int]] = {
            (first, number): count for first, number, count in ended if number
        }
        """How often the process has ended during a call."""
        self._losses: Final[dict[Call, int]] = {}
        """How often this node has lost the leadership after a call had blocked its event loop."""
        self._blockers: Final[deque[Call]] = deque(maxlen=CALLS_MAX)
        """The calls that have blocked the event loop during this leadership."""
        self.running: bytes | None = None
        self.largest: bytes | None = None
        self._largest_bytes = 0
        self._until_index: LogIndex = 0
        """Until this entry is committed, a crash between calls is blamed on the call with the largest changes.

        That call (`largest`) is the suspect, because appending its changes needs memory and disk space.
        """
        self._idle = _NO_CALL
        """What the file that names the cause of a crash should contain while it has no call to name."""
        self._noted = _NO_CALL
        """What was last written to the file that names the running call in case of a crash."""
        self._short_calls = 0
        first, number, name = _CURRENT.unpack_from(self._memory)
        self._notes_all: Final = bool(first or number)
        if number:
            self._count((first, number))
            log("warning", "ended_in_command", call=name.rstrip(b"\0").decode(errors="replace"))

    def _count(self, call: Call) -> None:
        self._ends[call] = min(self._ends.pop(call, 0) + 1, ENDS_MAX)
        self._store_ends()

    def _store_ends(self) -> None:
        ended = b"".join(_ENDED.pack(*call, count) for call, count in list(self._ends.items())[-CALLS_MAX:])
        self._memory[:] = (self._noted.ljust(_CURRENT.size, b"\0") + ended).ljust(len(self._memory), b"\0")

    def blocked(self, call: Call) -> None:
        """Note that the event loop could not run for about an election timeout during this call."""
        if call not in self._blockers:
            self._blockers.append(call)

    def lost_leadership(self) -> None:
        """Count this loss of the leadership against each call that has blocked the event loop.

        That does no harm to committed calls, which never run again.
        """
        self._short_calls = 0
        self.committed(self._until_index)
        while self._blockers:
            call = self._blockers.popleft()
            self._losses[call] = self._losses.pop(call, 0) + 1
        for call in list(self._losses)[:-CALLS_MAX]:
            del self._losses[call]

    def allow_once_more(self, call: Call) -> None:
        """Give another attempt to a call that is refused because it has blocked the event loop."""
        self._losses[call] -= 1

    def begin(
        self, call: Call, name: str, *, is_short: bool = False, refuse_blocker: RefuseBlocker | None = None
    ) -> None:
        """Note that code of the user is about to run for this call.

        Raises CommandInterrupted if the call has already ended the process or the leadership `ENDS_MAX` times.

        refuse_blocker: makes that error for a call that keeps blocking the event loop, in place of the usual one.
        """
        if self._ends and self._ends.get(call, 0) >= ENDS_MAX:
            raise CommandInterrupted(
                f"the process of a leader has ended {ENDS_MAX} times during {name}, so this call is not executed again, "
                "and has had no effect: look for a lack of memory or disk space, or a crash of an extension"
            )
        if self._losses and self._losses.get(call, 0) >= ENDS_MAX:
            raise (
                refuse_blocker(self, call, name) if refuse_blocker else CommandInterrupted(why_blocking(name))
            )
        self._short_calls += is_short
        if not is_short or self._short_calls <= SHORT_NOTED_MAX or self._notes_all:
            self.running = _CURRENT.pack(*call, name.encode())
            self._write()
        elif self._idle is _NO_CALL:
            self._idle = _UNNAMED
            self._write()

    def begin_migrations(self, program: int, version: int) -> None:
        """Note that the migrations to this version are about to run.

        Raises MigrationFailed if the process has ended `ENDS_MAX` times during them. That count then starts again,
        because only an operator repeats a failed attempt.
        """
        call = program % _MIGRATION + _MIGRATION, version
        try:
            self.begin(call, f"the migrations to version {version}")
        except CommandInterrupted as error:
            del self._ends[call]
            self._store_ends()
            raise MigrationFailed(str(error)) from None

    def executed(self, size_bytes: int, index: LogIndex = 0, *, is_in_group: bool = False) -> None:
        """Note that the running call has ended, and has left effects of this size.

        index: the entry of the effects, if `committed` could be called before that entry is committed.
        is_in_group: `begin` or `end` follows at once, and writes the file. That saves a system call.
        """
        if self.running is None:
            return
        if size_bytes >= self._largest_bytes:
            self.largest = self.running
            self._largest_bytes = size_bytes
            self._until_index = index
        self.running = None
        if not is_in_group:
            self._write()

    def end(self) -> None:
        """Note that no call is running, in the file from which a start learns which call may have caused a crash."""
        self.running = None
        self._write()

    def committed(self, index: LogIndex) -> None:
        """Stop noting the call with the largest changes as the suspect for a crash, if it is committed by `index`."""
        if self.largest is not None and index >= self._until_index:
            self.largest = None
            self._largest_bytes = 0
            self._write()

    def stop(self, cause: BaseException | None) -> None:
        """Finish the crash note when the node stops.

        It keeps naming a call only if that call may have caused the stop.
        """
        if not isinstance(cause, MemoryError | StorageError):
            self.largest = None
            self._idle = _NO_CALL
        # A call that still runs can have exhausted the memory, but cannot have caused a storage error, because it has
        # written nothing to the log.
        if not isinstance(cause, MemoryError):
            self.end()
        # Stop writing to the mapped file, because the next start of the node may soon use it.
        self._memory = bytearray(len(self._memory))

    def _write(self) -> None:
        note = self.running or self.largest or self._idle
        if note is not self._noted:
            self._noted = note
            self._memory[: len(note)] = note
