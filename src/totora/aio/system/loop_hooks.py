"""Makes another thread call a function when one of its frames repeats its work (docs/design/slow-calls.md).

That is at the first instruction of a loop, or when the function of the frame is called again. The start of any line would
not do, because one lies between a `with` block and its `__exit__`.

A hook costs nothing until it is attached.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR, currentframe
from opcode import opmap
from types import CodeType, FrameType
from typing import Any, ClassVar, Final, TypeAlias

from .native_threads import new_lock

Check: TypeAlias = Callable[[FrameType], None]
"""Gets the frame that repeats its work, possibly one of another thread. That frame raises what the check raises."""

_NOP: Final = opmap["NOP"]
_RESUMABLE: Final = CO_GENERATOR | CO_COROUTINE | CO_ASYNC_GENERATOR

_TOOLS: Final = (4, 3)
"""The IDs of `sys.monitoring` that are not meant for debuggers, coverage tools, profilers or optimizers."""


class _Rounds:
    """Finds the start of a loop from the instructions that one frame executes.

    One backward jump does not prove a loop: Python 3.12 also returns from an `except` block in that way. But only the start
    of a loop is a target twice, without a jump to an earlier instruction in between.
    """

    def __init__(self, frame: FrameType) -> None:
        self._code: Final = frame.f_code.co_code
        self._offset = frame.f_lasti
        self._targets: set[int] = set()
        self._is_repeating = False

    def begins_at(self, offset: int) -> bool:
        """A jump, and the NOP of `try:` or `while True:`, may lie outside the handlers of the enclosing blocks."""
        if offset < self._offset:
            self._is_repeating = offset in self._targets
            self._targets = {offset, *(each for each in self._targets if each < offset)}
        self._offset = offset
        if not self._is_repeating or self._code[offset] == _NOP:
            return False
        self._is_repeating = False
        return True


class LoopHook:
    """This base class gets no events. It serves an interpreter that offers none."""

    def __init__(self, check: Check) -> None:
        self._check: Final = check
        self._frames: Final[dict[FrameType, _Rounds]] = {}
        self._codes: Final[set[CodeType]] = set()

    def attach(self, frames: Sequence[FrameType]) -> None:
        """Follow these frames of the hook's thread. Any thread may call this, while that is alive and not in `detach`."""
        for ended in self._frames.keys() - frames:
            del self._frames[ended]
        for frame in frames:
            self._frames.setdefault(frame, _Rounds(frame))
            self._codes.add(frame.f_code)
        if frames:
            self._enable(frames)

    def detach(self) -> None:
        """Call it in the hook's thread."""
        if self._codes:
            self._disable()
            self._frames.clear()
            self._codes.clear()

    def _enable(self, frames: Sequence[FrameType]) -> None:
        pass

    def _disable(self) -> None:
        pass

    def _on_start(self, frame: FrameType) -> None:
        if frame.f_code in self._codes and not frame.f_code.co_flags & _RESUMABLE:
            self._check(frame)

    def _on_instruction(self, frame: FrameType, offset: int) -> None:
        if (rounds := self._frames.get(frame)) is not None and rounds.begins_at(offset):
            self._check(frame)


def hook_for_this_thread(check: Check) -> LoopHook:
    if hasattr(sys, "monitoring"):
        return _MonitoringHook(check)
    try:
        return _TraceHook(check)
    except (ImportError, AttributeError):  # This Python was built without `ctypes`, or is not CPython.
        return LoopHook(check)


class _TraceHook(LoopHook):
    """For Python 3.11, where a trace function slows down all code of its thread, and only that thread can set one.

    The C function behind `sys.settrace` takes any thread, but only a callback in C, which cannot raise an exception. So
    that callback calls `sys.settrace`.
    """

    def __init__(self, check: Check) -> None:
        import ctypes  # Imported here because it takes long to load.

        super().__init__(check)
        pointer, number, api = ctypes.c_void_p, ctypes.c_int, ctypes.pythonapi
        callback = ctypes.PYFUNCTYPE(number, pointer, pointer, number, pointer)
        self._set_trace: Final = ctypes.PYFUNCTYPE(number, pointer, callback, pointer)(
            ("_PyEval_SetTrace", api)
        )
        self._thread: Final = ctypes.PYFUNCTYPE(pointer)(("PyThreadState_Get", api))()
        self._callback: Final = callback(self._begin)
        self._former: Final = sys.gettrace()
        # It stays referenced, because `_enable` may replace it while it runs.
        self._tracer: Final = self._trace

    def _enable(self, frames: Sequence[FrameType]) -> None:
        for frame in frames:
            frame.f_trace, frame.f_trace_opcodes = self._tracer, True
        self._set_trace(self._thread, self._callback, None)

    def _disable(self) -> None:
        sys.settrace(self._former)

    def _begin(self, *_: object) -> int:
        sys.settrace(self._tracer)
        return 0

    def _trace(self, frame: FrameType, event: str, _value: object) -> None:
        if event == "call":
            self._on_start(frame)
        elif event == "opcode":
            self._on_instruction(frame, frame.f_lasti)


class _MonitoringHook(LoopHook):
    """For Python 3.12 and later. Events are set for code and not for a thread, so all hooks share one tool ID."""

    _lock: ClassVar = new_lock()
    _tool: ClassVar[int | None] = None
    _enabled: ClassVar[set[_MonitoringHook]] = set()

    def _enable(self, frames: Sequence[FrameType]) -> None:
        monitoring: Any = vars(sys)["monitoring"]
        events = monitoring.events.INSTRUCTION | monitoring.events.PY_START
        with self._lock:
            if self._tool is not None or self._register(monitoring):
                self._enabled.add(self)
                for frame in frames:
                    monitoring.set_local_events(self._tool, frame.f_code, events)

    def _disable(self) -> None:
        with self._lock:
            if self in self._enabled:
                self._enabled.remove(self)
                for code in self._codes.difference(*(each._codes for each in self._enabled)):
                    vars(sys)["monitoring"].set_local_events(self._tool, code, 0)

    @classmethod
    def _register(cls, monitoring: Any) -> bool:
        for tool in _TOOLS:
            with suppress(ValueError):  # Another tool has this ID.
                monitoring.use_tool_id(tool, "totora")
                monitoring.register_callback(tool, monitoring.events.INSTRUCTION, cls._report_instruction)
                monitoring.register_callback(tool, monitoring.events.PY_START, cls._report_start)
                cls._tool = tool
                return True
        return False

    @classmethod
    def _report_instruction(cls, _code: CodeType, offset: int) -> None:
        if (own := currentframe()) is not None and (frame := own.f_back) is not None:
            del own  # A frame that refers to itself is only freed by the garbage collector.
            for hook in list(cls._enabled):
                hook._on_instruction(frame, offset)

    @classmethod
    def _report_start(cls, _code: CodeType, _offset: int) -> None:
        if (own := currentframe()) is not None and (frame := own.f_back) is not None:
            del own
            for hook in list(cls._enabled):
                hook._on_start(frame)
