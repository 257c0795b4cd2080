"""What a node and the client processes (workers) of its host exchange on the Unix socket in its data directory.

    worker: connects      node: a `Greeting`, or a text that says why it refuses
    worker: `CONFIRM`     node: `CONFIRM`, once its file has every entry that was committed before the question

In any doubt, the node closes the socket. So an answer also shows that the file is still that of the greeting.
"""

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
"""A random name for this process and its forks, which share SQLite's records of open files.

A process ID would not do, because it may recur in another container.
"""

_ADDRESS_BYTES_MAX: Final = 103


class Greeting(msgspec.Struct, frozen=True):
    """The node's first message to a local client process, which decides from it whether it can read the file.

    functions: the names of the Python functions that the node provides for SQL.
    inodes: identify the files of the database; see `Changes`.
    has_methods: whether the node's class has commands or queries besides those for connections.
    """

    cluster_id: bytes
    process: bytes
    sqlite_version: str
    functions: frozenset[str]
    inodes: tuple[int, ...]
    has_methods: bool
    command_timeout_ns: int


def open_socket(directory: str, use: Callable[[socket.socket, str], None]) -> socket.socket:
    """Open a non-blocking Unix socket for the address in this data directory. Raises OSError.

    use: binds or connects the socket to that address.
    """
    if sys.platform == "win32":
        raise OSError(errno.ENOSYS, posix_refusal("this option"))
    else:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        opened = None
        try:
            address = os.path.join(directory, SOCKET_NAME)
            # A path that is too long for a socket is shortened through /proc. That works only on Linux.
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
