"""Raises an exception at a chosen line or after a chosen call, as a signal handler may."""

import asyncio
import gc
import inspect
import sys
import traceback


class AlarmError(Exception):
    """What a handler of SIGALRM raises."""


def is_in_finalizer(frame):
    """No caller gets the errors of a finalizer, and other threads or the garbage collector decide where it runs."""
    return any(
        each.f_code.co_name == "__del__" or "weakref" in each.f_code.co_filename
        for each, _ in traceback.walk_stack(frame)
    )


class Injector:
    """Raises an error before the line of totora with this number, counted from `start`, as a signal handler would.

    It remembers the error, as a caller may. So no result depends on the garbage collector.
    """

    def __init__(self, number, kind, files):
        self._left, self._kind, self._files = number, kind, files
        self.error = self.place = None
        self._former, self._task = sys.gettrace(), None

    def start(self, *, after=0):
        """after: the number of lines before the call has begun. A handle that the program has stays valid there."""
        self._left += after
        self._former, self._task = sys.gettrace(), self._current_task()
        sys.settrace(self._trace)

    def stop(self):
        sys.settrace(self._former)

    @staticmethod
    def _current_task():
        return asyncio._get_running_loop() and asyncio.current_task()

    def _trace(self, frame, event, _):
        if self.error or not frame.f_code.co_filename.startswith(self._files):
            return None
        if event == "line" and self._current_task() is self._task:
            self._left -= 1
            if self._left < 0 and not is_in_finalizer(frame):
                self.error, self.place = self._kind(), f"{frame.f_code.co_filename}:{frame.f_lineno}"
                raise self.error
        return self._trace


class ReturnInjector(Injector):
    """Raises the error just after a call has returned, before its caller has the result.

    Python runs signal handlers there, in the middle of a line. Only callers in `files` count.
    """

    _returned = None

    def start(self, *, after=0):
        self._left += after
        self._former, self._task = sys.getprofile(), self._current_task()
        gc.disable()  # The finalizers of earlier calls would be counted.
        sys.setprofile(self._profile)

    def stop(self):
        sys.setprofile(self._former)
        gc.enable()
        if self._returned is not None:
            self._returned.clear()  # The traceback of a signal handler would not keep its variables.

    def _profile(self, frame, event, result):
        del result  # The traceback of a signal handler would not keep it.
        if event == "c_return":
            caller = frame
        elif event == "return" and not frame.f_code.co_flags & (inspect.CO_COROUTINE | inspect.CO_GENERATOR):
            caller = frame.f_back  # Python runs no handler between an `await` and its result.
        else:
            return
        if self.error or not caller.f_code.co_filename.startswith(self._files):
            return
        if self._current_task() is self._task:
            self._left -= 1
            if self._left < 0 and not is_in_finalizer(frame):
                self.error, self.place = self._kind(), f"{caller.f_code.co_filename}:{caller.f_lineno}"
                self._returned = None if frame is caller else frame
                raise self.error
