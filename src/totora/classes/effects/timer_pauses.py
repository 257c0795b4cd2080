"""`TimerPauses`: timers that keep hitting the time limit run ever less often, because each run blocks all commands."""

from typing import Final, NamedTuple

from ..declaring.timers import REPEATING_IDS

DOUBLINGS_MAX: Final = 6
"""How often the pause of a timer that keeps hitting the time limit can double.

The longest pause is 64 time limits, which is 53 minutes by default.
"""

RECORDS_MAX: Final = 1_024
"""The maximum number of timers and commands whose interruptions are remembered. The oldest is forgotten first."""

Key = int | str
"""The ID of a repeating timer, or the name of a command for all its timers."""


class Record(NamedTuple):
    """The interruptions of one repeating timer, or of all timers of one command.

    interruptions: how many runs have hit the time limit.
    timer: the ID of the timer that did so last.
    until_ns: the end of the pause after that run.
    """

    command: str
    interruptions: int
    timer: int
    until_ns: int


class TimerPauses:
    """Decides which timers pause after hitting the time limit, and for how long.

    Only the leader knows the pauses. All times here are in the time that commands see.

    The first interruption causes no pause, because it may be due to the arguments of one timer, or to a slow moment.

    records: the interruptions by timer or command. The thread that executes commands changes them, so other threads
        read a copy.
    timed_out: the times of the timers whose arguments could not be checked within the time limit, by ID. These runs
        fail.
    held: the timers and commands that are paused in the current round of due timers. It stays the same during the
        round, so that the end of a pause cannot let a later timer run before an earlier one. A pause that begins within
        a round, as after a run of `timed_out`, applies from the next round on.
    """

    def __init__(self, limit_ns: int) -> None:
        self._limit_ns: Final = limit_ns
        self.records: Final[dict[Key, Record]] = {}
        self.timed_out: dict[int, int] = {}
        self.held: frozenset[Key] = frozenset()

    def ends_ns(self, now_ns: int) -> dict[Key, int]:
        """Return the end of each pause that lasts beyond this time."""
        return {key: each.until_ns for key, each in dict(self.records).items() if each.until_ns > now_ns}

    def reason_to_hold(self, id: int, command: str) -> Key | None:
        """Return the key of the pause that holds this timer back, or None if it may run in the current round."""
        if command in self.held:
            return command
        return id if id in self.held else None

    def interrupted(self, id: int, command: str, now_ns: int) -> None:
        # Count the timeout against the whole command, unless its previous timeout came from the same timer.
        # So one repeating timer that hangs pauses only itself. If several hang, pausing each would not be enough.
        latest = self.records.get(command)
        if latest is None or latest.timer != id:
            self._count(command, id, command, now_ns)
        if id >= REPEATING_IDS:
            self._count(id, id, command, now_ns)

    def _count(self, key: Key, id: int, command: str, now_ns: int) -> None:
        former = self.records.pop(key, None)
        if former is None:
            self.records[key] = Record(command, 1, id, now_ns)
        else:
            interruptions = former.interruptions + 1
            self.records[key] = Record(command, interruptions, id, now_ns + self._pause_ns(interruptions))
        if len(self.records) > RECORDS_MAX:
            del self.records[next(iter(self.records))]

    def _pause_ns(self, interruptions: int) -> int:
        return self._limit_ns << min(interruptions, DOUBLINGS_MAX)

    def ended(self, id: int, command: str, now_ns: int) -> None:
        """Record that a timer has ended within the time limit.

        That alone proves little, because only some of the timers may hang. So a record stays until there has been no
        interruption for as long as the longest pause takes. Otherwise timers that hang a little later each would never
        be paused.
        """
        for key in id, command:
            record = self.records.get(key)
            if record is not None and now_ns >= record.until_ns + self._pause_ns(DOUBLINGS_MAX):
                del self.records[key]

    def forget_timer(self, id: int, command: str) -> None:
        """End the pauses of a cancelled timer and of its command, because it may have been the last one that hangs."""
        self.records.pop(id, None)
        self.records.pop(command, None)

    def forget_command(self, command: str) -> None:
        """End all pauses of a command, after an operator has cancelled its timers."""
        for key, record in list(self.records.items()):
            if record.command == command:
                del self.records[key]

    def paused(self, now_ns: int) -> dict[Key, Record]:
        """Return the records of the timers and commands that are paused because they keep timing out.

        Each stays listed for one command timeout after its pause, because it may take that long to see whether its next
        run hangs too.
        """
        return {
            key: record
            for key, record in dict(self.records).items()
            if record.interruptions > 1 and now_ns < record.until_ns + self._limit_ns
        }
