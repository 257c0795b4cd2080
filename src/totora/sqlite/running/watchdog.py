"""`Watchdog`: interrupts the SQL of a query or a transaction for which nobody waits any more.

A progress handler would not do. It is called after a number of steps, and a step with a large value takes a million times
longer than a simple one. Frequent calls would slow every query down, because each waits for the GIL.
"""

import sqlite3
import threading
from collections.abc import Callable
from typing import Final

from ...raft.system.native_threads import new_thread

CHECK_INTERVAL_S: Final = 0.05


class Watchdog:
    """Interrupts a connection once nobody waits for its query. Its thread runs only while there are queries.

    has_interrupted: whether the current query was interrupted.
    """

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        self._lock = threading.Lock()
        """Keeps a query from ending between its check and its interruption, which would then hit the next one."""
        self._is_abandoned: Callable[[], bool] | None = None
        """Returns whether the current query must be interrupted. It is None between queries."""
        self._is_watching = False
        self._was_used = False
        """Whether a query has begun since the last check.

        The watching thread then stays, so a busy node need not restart it.
        """
        self._thread: threading.Thread | None = None
        self._closed = threading.Event()
        self.has_interrupted = False

    def begin_query(self, is_abandoned: Callable[[], bool]) -> None:
        with self._lock:
            if not self._is_watching:
                thread = new_thread(self._watch, "totora-sqlite-watchdog")
                thread.start()
                self._thread = thread
                self._is_watching = True
            self._is_abandoned = is_abandoned
            self._was_used = True

    def end_query(self) -> bool:
        """Stop watching the current query, and return whether it was interrupted.

        SQLite forgets an interruption as soon as all cursors are closed.
        """
        with self._lock:
            self._is_abandoned = None
            has_interrupted, self.has_interrupted = self.has_interrupted, False
        return has_interrupted

    def close(self) -> None:
        self._closed.set()
        if self._thread is not None:
            self._thread.join()

    def _watch(self) -> None:
        while not self._closed.wait(CHECK_INTERVAL_S):
            with self._lock:
                if self._is_abandoned is None and not self._was_used:
                    self._is_watching = False
                    return
                self._was_used = False
                # Interrupt at every check, because an interruption that comes just before a statement has no effect.
                if self._is_abandoned is not None and self._is_abandoned():
                    self.has_interrupted = True
                    self._connection.interrupt()
