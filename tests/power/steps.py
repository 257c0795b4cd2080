"""Receives the steps that `hook.c` reports. The thread that has made a step waits until it is answered."""

import select
import socket
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from typing import Final, NamedTuple

ADDRESS: Final = b"\0totora-power".ljust(108, b"\0")
"""An abstract address, so it exists only in the network namespace of the test. C fills it up with zeros."""
WAIT_S: Final = 0.01


class Answer(Enum):
    """What happens to a sync that has not begun yet. A delay lasts one second."""

    CONTINUE = b"c"
    SKIP = b"s"
    DELAY = b"d"


class Step(NamedTuple):
    """A system call on a disk of the test.

    action: `before-sync`, or the call that has just succeeded: `sync`, `rename`, `link` or `unlink`.
    id: the node to which the disk belongs.
    name: the path of the file or folder within that disk.
    """

    action: str
    id: int
    name: str

    def begins_sync(self, suffix: str | tuple[str, ...] = "") -> bool:
        return self.action == "before-sync" and self.name.endswith(suffix)


class Steps:
    """Answers steps, but only within `serve`. So no sync returns while the test does anything else.

    observers: each gets every step, and may choose its answer.
    """

    def __init__(self) -> None:
        self.observers: list[Callable[[Step], Answer | None]] = []
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._listener.bind(ADDRESS)
        self._listener.listen()

    def close(self) -> None:
        self._listener.close()

    def serve(self) -> None:
        """Answer the next step, if one arrives soon."""
        if not _is_readable(self._listener, WAIT_S):
            return
        with self._listener.accept()[0] as peer:
            line = peer.recv(8_192).decode()
            if _is_readable(peer, 0):
                return  # The process has been killed meanwhile.
            action, _, path = line.partition(" ")
            id, _, name = path.partition("/")
            answers = [observe(Step(action, int(id), name)) for observe in self.observers]
            with suppress(ConnectionError):  # An observer may have killed it.
                peer.send(next(filter(None, answers), Answer.CONTINUE).value)


def _is_readable(connection: socket.socket, timeout_s: float) -> bool:
    return bool(select.select([connection], [], [], timeout_s)[0])
