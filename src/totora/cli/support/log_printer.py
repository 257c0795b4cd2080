"""`LogPrinter`: prints the log of a node from a thread, so that a reader that stalls does not block the node."""

import logging
import sys
import time
from contextlib import suppress
from queue import SimpleQueue
from typing import Any, Final, TextIO

from ...raft.system.log_messages import message_of
from ...raft.system.native_threads import new_lock, new_queue, start_thread
from ...raft.system.streams import write_all
from ...types import NodeId
from .exits import discard
from .text import to_json

LINES_MAX: Final = 4_096
"""The maximum number of log lines that wait to be printed. Further ones are dropped, and a later line counts them."""

CLOSE_S: Final = 5.0
"""How long an ending process waits for the reader of its output to take the remaining log lines."""


class LogPrinter(logging.Handler):
    """Prints each event in one line: a sentence on stderr, or JSON on stdout. Records of other libraries go to stderr.
    The field `traceback` follows its sentence in further lines.

    As a context manager, it replaces the root logger's handlers for these streams, which would block. Their
    streams, formats, levels and filters still apply to the records of other libraries.
    """

    def __init__(self, id: NodeId, as_json: bool) -> None:
        super().__init__()
        self._id = id
        self._as_json = as_json
        self._lines: SimpleQueue[tuple[TextIO, str] | None] = new_queue()
        self._dropped = 0
        self._replaced: list[logging.StreamHandler[TextIO]] = []
        self._printing = new_lock()
        """A lock that is held until the thread has printed the last line, so that `finish` can wait for that."""
        self._printing.acquire()
        self._join = start_thread(self._print_lines, "totora-log")

    def __enter__(self) -> None:
        for handler in list(logging.root.handlers):
            if type(handler) is logging.StreamHandler and handler.stream in (sys.stdout, sys.stderr):
                self._replaced.append(handler)
                logging.root.removeHandler(handler)
        logging.root.addHandler(self)
        logging.getLogger("totora").disabled = False  # By default, `dictConfig` disables existing loggers.

    def __exit__(self, *_: object) -> None:
        logging.root.removeHandler(self)
        self.finish()
        for handler in self._replaced:
            logging.root.addHandler(handler)

    def emit(self, record: logging.LogRecord) -> None:
        if self._lines.qsize() >= LINES_MAX:
            self._dropped += 1
            return
        self._report_dropped()
        try:
            if record.name == "totora" and hasattr(record, "event"):
                self._add_event(record)
            else:
                self._add_other(record)
        except Exception as error:
            # A replicated command may be logging this record, and a failure to log must not change its outcome.
            self._lines.put((sys.stderr, f"cannot log for {record.pathname}:{record.lineno}: {error!r}"))

    def _add_other(self, record: logging.LogRecord) -> None:
        if not self._replaced:
            self._lines.put((sys.stderr, self.format(record)))
        for handler in self._replaced:
            # A filter may return another record.
            passed: Any = record.levelno >= handler.level and handler.filter(record)
            if passed:
                shown = passed if isinstance(passed, logging.LogRecord) else record
                self._lines.put((handler.stream, handler.format(shown)))

    def _add_event(self, record: logging.LogRecord) -> None:
        fields: dict[str, Any] = {"node": self._id, **getattr(record, "fields", {})}
        lines = filter(None, (record.getMessage(), fields.get("traceback")))
        self._add(record.levelname.lower(), record.__dict__["event"], fields, "\n".join(lines))

    def finish(self) -> None:
        """Print the remaining lines. If the reader does not take them, discard all output, so that the process can end."""
        self._report_dropped()
        self._lines.put(None)
        if not self._printing.acquire(timeout=CLOSE_S):
            discard(sys.stdout)
            discard(sys.stderr)

    def _report_dropped(self) -> None:
        if self._dropped:
            fields, self._dropped = {"node": self._id, "count": self._dropped}, 0
            self._add("warning", "log_dropped", fields, message_of("log_dropped", fields))

    def _add(self, level: str, event: str, fields: dict[str, Any], sentence: str) -> None:
        now_s = time.time()
        if self._as_json:
            self._lines.put(
                (sys.stdout, to_json({"at": round(now_s, 3), "level": level, "event": event} | fields))
            )
        else:
            clock = time.strftime("%H:%M:%S", time.localtime(now_s))
            self._lines.put((sys.stderr, f"{clock}.{int(now_s % 1 * 1000):03d} {sentence}"))

    def _print_lines(self) -> None:
        try:
            for stream, line in iter(self._lines.get, None):
                data = f"{line}\n".encode(stream.encoding, "backslashreplace")
                # A blocked `print` would hold the lock of the stream, which the interpreter needs to exit.
                # A line is dropped if the reader has closed the pipe, or the disk is full.
                with suppress(OSError):
                    write_all(stream.fileno(), data)
        finally:
            self._printing.release()
