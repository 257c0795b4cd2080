"""Recognizes a statement that calls a method of totora and discards the result, so that the call would do nothing."""

from __future__ import annotations

from collections.abc import Sequence
from inspect import getattr_static
from types import FrameType

from ..transactions.bytecode import discarded_calls


def discards_call(frame: FrameType) -> bool:
    """Whether this frame is calling a method of totora as a statement of its own.

    A function in C has no frame. So in `pending.extend(map(jobs.put, values))` the frame looks the same, and only the
    function that the statement names tells the difference.
    """
    running = (call for call in discarded_calls(frame.f_code) if frame.f_lasti in call.calling)
    return any(type(_named(frame, call.names)).__module__.startswith("totora.") for call in running)


def _named(frame: FrameType, names: Sequence[str]) -> object:
    """The object or descriptor with this dotted name; None: it is unknown. This runs no code of the user."""
    variable, *attributes = names
    found = frame.f_locals.get(variable, frame.f_globals.get(variable))
    for attribute in attributes:
        found = getattr_static(found, attribute, None)
    return found
