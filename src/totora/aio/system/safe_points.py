"""Where a call of the user may be interrupted, so that it leaves no lock taken (docs/design/slow-calls.md)."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import takewhile
from types import FrameType
from typing import Final, Literal, TypeAlias

from ...wire.exceptions import is_standard
from .loop_hooks import LoopHook

_IMPORTS: Final = frozenset(("importlib", "_frozen_importlib", "_frozen_importlib_external", "zipimport"))
_LOCKING: Final = frozenset(("logging", "threading", "queue", "concurrent", "multiprocessing"))
"""These take locks that other threads need, and release them only if an exception comes from the code that they call."""

_Owner: TypeAlias = Literal["user", "tables", "library", "locking", "imports", "hook"]


def may_interrupt(innermost: FrameType, base: FrameType, *, is_overdue: bool) -> bool:
    """Whether to raise an exception in the innermost frame of a job. base: the frame that has called the job.

    is_overdue: the job was not seen in code of the user for long, so most libraries are interrupted too.
    """
    frames = takewhile(lambda frame: frame is not base, _outwards(innermost))
    return _is_safe([_owner_of(each) for each in frames], is_overdue=is_overdue)


def safe_frames(innermost: FrameType, base: FrameType, *, is_overdue: bool) -> list[FrameType]:
    """The frames of a job that may be interrupted when it has returned to them."""
    frames = list(takewhile(lambda frame: frame is not base, _outwards(innermost)))
    owners: list[_Owner] = [_owner_of(each) for each in frames]
    return [frame for at, frame in enumerate(frames) if _is_safe(owners[at:], is_overdue=is_overdue)]


def _is_safe(owners: list[_Owner], *, is_overdue: bool) -> bool:
    if not owners or "imports" in owners or "hook" in owners:
        return False
    if is_overdue:
        return "locking" not in takewhile(lambda owner: owner != "user", owners)
    return owners[0] in ("user", "tables") and "locking" not in owners


def _outwards(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _owner_of(frame: FrameType) -> _Owner:
    module = str(frame.f_globals.get("__name__"))
    package = module.partition(".")[0]
    if is_standard(frame):
        return "imports" if package in _IMPORTS else "locking" if package in _LOCKING else "library"
    if module == LoopHook.__module__:  # It runs between any two instructions of another frame.
        return "hook"
    if package == "totora":
        return "tables" if module.startswith("totora.machines.") else "library"
    return "library" if "-packages" in frame.f_code.co_filename else "user"
