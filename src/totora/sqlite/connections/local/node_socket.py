"""`NodeSocket`: the socket on which a process asks its host's node whether the database file is current.

All threads of the process share the socket and its answers.
"""

import select
import socket
import sys
import threading
from contextlib import ExitStack
from typing import Final

import msgspec

from ....class_names import encoded_as
from .freshness import Question, next_moment
from .protocol import CONFIRM, GREETING_BYTES_MAX, Greeting, open_socket

ANSWER_S: Final = 0.25
"""The timeout for each answer of the local node. If it needs longer, the leader would probably be faster."""

_LATE: Final = "its node is late"


@encoded_as("totora.sqlite.connections.local.node_socket:Unusable")
class Unusable(Exception):
    """This process cannot read the database file of its host's node now. The text says why."""


class NodeSocket:
    """A client process's connection to the node of its host.

    The constructor raises Unusable if the node refuses or is late, and OSError if it cannot be reached.
    """

    def __init__(self, directory: str) -> None:
        self.directory: Final = directory
        self._confirmed = Question()
        self._asking: Final = threading.Lock()
        with ExitStack() as opened:
            self._socket: Final = opened.enter_context(open_socket(directory, socket.socket.connect))
            self.greeting: Final = self._receive_greeting()
            opened.pop_all()

    def _receive_greeting(self) -> Greeting:
        try:
            greeting: Greeting | str = msgspec.msgpack.decode(self._receive(), type=Greeting | str)
        except msgspec.DecodeError:
            raise Unusable("its node has another release of totora") from None
        if isinstance(greeting, str):
            raise Unusable(f"its node {greeting}")
        return greeting

    def confirm(self, first_read: int) -> None:
        """Wait until the node's file is current enough for a local read.

        first_read: the value of `next_moment` at the first read of the same request.
        """
        # The results of `@command` and `@query` methods bypass `note_answer`. So if the class has any, an earlier
        # confirmation that the file is current could predate this process's own write, and is never reused.
        if self._confirmed.covers(first_read) and not self.greeting.has_methods:
            return
        arrival = next_moment()
        # Without a timeout, a signal handler that reads would deadlock if it has interrupted the lock's holder.
        if not self._asking.acquire(timeout=2 * ANSWER_S):
            raise Unusable(_LATE)
        try:
            # If another thread has asked the node since this call began, that answer is recent enough, so waiting
            # threads share it.
            if self._confirmed.moment < arrival:
                question = Question.now()
                self._socket.send(CONFIRM)
                self._receive()
                self._confirmed = question
        except BaseException:
            # Close the socket, so that a late answer is not taken for the answer to the next request.
            self.close()
            raise
        finally:
            self._asking.release()

    def _receive(self) -> bytes:
        if not self._poll(for_data=True):
            raise Unusable(_LATE)
        if not (data := self._socket.recv(GREETING_BYTES_MAX)):
            raise Unusable("its node cannot confirm that its file is current")
        return data

    @property
    def is_closed(self) -> bool:
        """Whether either side has closed the socket, after which the node's file no longer counts as current."""
        return self._poll(for_data=False)

    def _poll(self, *, for_data: bool) -> bool:
        if sys.platform != "win32" and (descriptor := self._socket.fileno()) >= 0:
            # Each call creates its own poll object, because threads cannot share one.
            poll = select.poll()
            poll.register(descriptor, select.POLLIN if for_data else select.POLLHUP)
            return bool(poll.poll(ANSWER_S * 1_000 if for_data else 0))
        return True

    def close(self) -> None:
        self._socket.close()
