"""Where a call of the user may be interrupted, so that it leaves no lock taken (docs/design/slow-calls.md)."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator
from functools import cache
from inspect import currentframe
from itertools import dropwhile, takewhile
from types import FrameType
from typing import Final, Literal, TypeAlias

from ...machines.transactions.bytecode import instructions
from ...ports import CallInterrupted
from ...wire.exceptions import is_standard

_IMPORTS: Final = frozenset(("importlib", "_frozen_importlib", "_frozen_importlib_external", "zipimport"))
_LOCKING: Final = frozenset(("logging", "threading", "queue", "concurrent", "multiprocessing"))
"""These take locks that other threads need, and release them only if an exception comes from the code that they call."""

_WAITING: Final = frozenset(("threading", "queue", "concurrent"))
"""These expect an exception while they wait for a `Condition`, because that is where Ctrl-C arrives."""

_HANDLE: Final = logging.Logger.callHandlers.__code__
_WAIT: Final = threading.Condition.wait.__code__

_Owner: TypeAlias = Literal["user", "tables", "library", "locking", "imports"]


def may_interrupt(innermost: FrameType, base: FrameType, *, is_overdue: bool) -> bool:
    """Whether to raise an exception in the innermost frame of a job, at its `required_line`.

    base: the frame that has called the job.
    is_overdue: the job was not seen in code of the user for long, so most libraries are interrupted too.
    """
    frames: Iterator[FrameType] = takewhile(lambda frame: frame is not base, _outwards(innermost))
    if required_line(innermost) is not None:
        frames = dropwhile(lambda frame: _package_of(frame) in _WAITING, frames)
    owners = list(map(_owner_of, frames))
    if not owners or "imports" in owners:
        return False
    if is_overdue:
        return "locking" not in takewhile(lambda owner: owner != "user", owners)
    return owners[0] in ("user", "tables") and "locking" not in owners


def required_line(frame: FrameType) -> int | None:
    """The line where this frame waits for a `Condition` with a timeout, inside a `try` block. None: it has none."""
    return _line_of_timed_wait() if frame.f_code is _WAIT else None


@cache
def _line_of_timed_wait() -> int | None:
    """It is the only line that uses both `acquire` and `timeout`."""
    names = [(each.positions.lineno, each.argval) for each in instructions(_WAIT) if each.positions]
    lines = {line for line, name in names if name == "acquire" and (line, "timeout") in names}
    return lines.pop() if len(lines) == 1 else None


class LogFilter:
    """Interrupts a job at its next log record, before a handler takes its lock.

    A loop that logs gives up the interpreter's lock with each write. So other threads almost never see it anywhere else.

    take: called in the thread that logs. Returns whether that must be interrupted.
    """

    def __init__(self, take: Callable[[], bool]) -> None:
        self._take: Final = take
        self._logger: logging.Logger | None = None

    def follow(self, innermost: FrameType | None) -> None:
        """Move to the logger that this stack is using, if there is one."""
        handling = (each for each in _outwards(innermost) if each.f_code is _HANDLE)
        logger = next((each.f_locals.get("self") for each in handling), None)
        if isinstance(logger, logging.Logger) and logger is not self._logger:
            self.remove()
            # Other threads may be iterating over the list.
            self._logger, logger.filters = logger, [*logger.filters, self]

    def remove(self) -> None:
        if (logger := self._logger) is not None:
            self._logger, logger.filters = None, [each for each in logger.filters if each is not self]

    def filter(self, _record: logging.LogRecord, /) -> bool:
        if "imports" not in map(_owner_of, _outwards(currentframe())) and self._take():
            raise CallInterrupted
        return True


def _outwards(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _owner_of(frame: FrameType) -> _Owner:
    module, package = str(frame.f_globals.get("__name__")), _package_of(frame)
    if is_standard(frame):
        return "imports" if package in _IMPORTS else "locking" if package in _LOCKING else "library"
    if package == "totora":
        return "tables" if module.startswith("totora.machines.") else "library"
    return "library" if "-packages" in frame.f_code.co_filename else "user"
