"""Recognizes a statement that calls a method of totora and discards the result, so that the call would do nothing."""

import sys
from collections.abc import Callable, Sequence
from inspect import getattr_static
from types import FrameType, MethodType
from typing import Any, Final, cast

from ...errors import ConfigurationError
from ...schema.bytecode import discarded_calls


def discards_call(frame: FrameType, name: str) -> bool:
    """Whether this frame is calling the method of totora with this name as a statement of its own.

    A function in C has no frame. So in `pending.extend(map(jobs.put, values))` the frame looks the same, and only the
    function that the statement names tells the difference. It must have the name of the method, or be an alias.
    """
    running = (call for call in discarded_calls(frame.f_code) if frame.f_lasti in call.calling)
    return any(name in call.names or _is_alias(frame, call.dotted_name) for call in running)


def _is_alias(frame: FrameType, dotted_name: Sequence[str]) -> bool:
    """Whether this variable or attribute holds a method of totora. This runs no code of the user."""
    if not dotted_name:
        return False
    variable, *attributes = dotted_name
    found = frame.f_locals.get(variable, frame.f_globals.get(variable))
    for attribute in attributes:
        found = getattr_static(found, attribute, None)
    function: object = found.__func__ if type(found) is MethodType else found
    return type(function).__module__.startswith("totora.")


class _NoStatement:
    """A descriptor for a coroutine method that refuses a statement which calls it and discards the result.

    The check runs when the attribute is read. So the method itself stays a coroutine function, as frameworks expect.
    """

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function: Final = function
        self.__doc__ = function.__doc__

    def __get__(self, owner: Any, kind: type | None = None) -> Callable[..., Any]:
        if owner is None:
            return self._function
        reader = sys._getframe().f_back
        if reader is not None and any(
            reader.f_lasti in call.loading for call in discarded_calls(reader.f_code)
        ):
            raise ConfigurationError(
                f"{owner.__qualname__}.{self._function.__name__} would do nothing as a statement: `await` it, or "
                "use `method.wait(...)` in synchronous code"
            )
        return MethodType(self._function, owner)


def no_statement[F: Callable[..., Any]](function: F) -> F:
    """Decorate a coroutine method so that a statement which calls it without `await` raises ConfigurationError.

    This is for the methods of a `Wrapper`.
    """
    return cast(F, _NoStatement(function))
