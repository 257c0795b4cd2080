"""Raises an exception at a chosen line, as a signal handler may."""

import asyncio
import sys


class AlarmError(Exception):
    """What a handler of SIGALRM raises."""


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
            if self._left < 0:
                self.error, self.place = self._kind(), f"{frame.f_code.co_filename}:{frame.f_lineno}"
                raise self.error
        return self._trace
