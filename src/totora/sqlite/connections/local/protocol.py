"""What a node and the workers of its host exchange on the Unix socket in its data directory.

    worker: connects      node: a `Greeting`, or a text that says why it refuses
    worker: `CONFIRM`     node: `CONFIRM`, once its file has every entry that was committed before the question

In any doubt, the node closes the socket. So an answer also shows that the file is still that of the greeting.
"""

from __future__ import annotations

import errno
import os
import socket
import sys
from collections.abc import Callable
from typing import Final

import msgspec

from ....raft.system.forking import keep_socket_from_children
from ....raft.system.platforms import posix_refusal

SOCKET_NAME: Final = "reads.sock"
CONFIRM: Final = b"?"
GREETING_BYTES_MAX: Final = 8_192

PROCESS: Final = os.urandom(16)
"""Names this process and its forks, which share SQLite's records of open files. An ID may recur in another container."""

_ADDRESS_BYTES_MAX: Final = 103


class Greeting(msgspec.Struct, frozen=True):
    """functions: the Python functions of its SQL. inodes: see `Changes`. has_methods: its class has calls beyond SQL."""

    cluster_id: bytes
    process: bytes
    sqlite_version: str
    functions: frozenset[str]
    inodes: tuple[int, ...]
    has_methods: bool
    command_timeout_ns: int


def open_socket(directory: str, use: Callable[[socket.socket, str], None]) -> socket.socket:
    """A socket that does not block. use: binds or connects it to the address in this data directory. Raises OSError."""
    if sys.platform == "win32":
        raise OSError(errno.ENOSYS, posix_refusal("this option"))
    else:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        opened = None
        try:
            address = os.path.join(directory, SOCKET_NAME)
            # Only Linux has this short name. Elsewhere, such a directory has no socket.
            if len(os.fsencode(address)) > _ADDRESS_BYTES_MAX:
                address = f"/proc/self/fd/{descriptor}/{SOCKET_NAME}"
            opened = socket.socket(socket.AF_UNIX)
            keep_socket_from_children(opened)
            opened.setblocking(False)
            use(opened, address)
        except BaseException:
            if opened is not None:
                opened.close()
            raise
        finally:
            os.close(descriptor)
        return opened
