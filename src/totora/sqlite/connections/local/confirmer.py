"""`Confirmer`: tells the worker processes of this host when the node's file is current. It never waits for a worker."""

import asyncio
import os
import socket
import sqlite3
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from ....environment import LOCAL_DATA
from ....errors import RaftError
from ....ports import Ports
from ....raft.system.disk import RealDisk
from ....raft.system.files import remove_if_present
from ....raft.system.forking import keep_socket_from_children
from ....state.node.machine_parts import ConfirmRead
from ....state.observers import Observer
from ....state.replica.context import Context
from ....types import LogIndex
from ...disk.changes import Changes
from ...machine import SqliteMachine
from ...store import WAL_BYTES_MAX
from ..steps import encode
from .protocol import CONFIRM, PROCESS, SOCKET_NAME, Greeting, open_socket

WORKERS_MAX: Final = 1_024
CONFIRM_S: Final = 1.0

WAL_PAUSE_NS: Final = 5_000_000_000
"""For how long local reads are refused whenever a WAL beyond its limit has grown.

Reads that overlap without a gap would keep SQLite from ever reusing the WAL.
"""


class Confirmer(Observer):
    """Serves the Unix socket on which client processes of this host ask whether the node's file is current.

    It runs on the event loop.

    why_not: returns why the file must not be read, as words that follow "its node", or None if it may.
    """

    def __init__(
        self,
        context: Context,
        ports: Ports,
        confirm_read: ConfirmRead,
        machine: SqliteMachine,
        why_not: Callable[[], str | None],
        *,
        has_methods: bool,
    ) -> None:
        self._context, self._ports, self._confirm_read = context, ports, confirm_read
        self._machine, self._why_not, self._has_methods = machine, why_not, has_methods
        self.confirmations = 0
        self._directory = Path()
        self._listener: socket.socket | None = None
        self._file: Changes | None = None
        """The open database file that all connected client processes were told to read."""
        self._workers: Final[set[socket.socket]] = set()
        self._asking: Final[dict[socket.socket, LogIndex | None]] = {}
        """The sockets of the processes that wait until the file is current.

        Each has the index that the node must apply first, or None until the leader has told it.
        """
        self._wal_bytes = self._paused_until_ns = 0

    def start(self) -> None:
        """Listen for local readers, if the variable `LOCAL_DATA` names this node's data directory.

        If the socket cannot be opened, the node runs without it. The processes of this host then read through the
        cluster, and log that.
        """
        disk = self._ports.disk
        with suppress(OSError):
            if isinstance(disk, RealDisk) and os.path.samefile(disk.path, os.environ.get(LOCAL_DATA, "")):
                self._loop = asyncio.get_running_loop()
                self._directory = Path(disk.path).absolute()
                self._listener = open_socket(disk.path, _listen)
                self._watch_listener()

    def stop(self) -> None:
        if self._listener is not None:
            for each in (*self._workers, self._listener):
                self._close(each)
            self._listener = None
            with suppress(OSError):
                os.unlink(self._directory / SOCKET_NAME)

    # -- stopping local reads while the data may be wrong

    def review(self) -> str | None:
        """Disconnect all processes that read the node's file, if it must not be read or has been replaced.

        Return why it must not be read, or None if it may.
        """
        if self._listener is None:
            return "has stopped"
        file = self._machine.__totora_file__()
        if file is None or file.has_changed or self._context.progress.is_restoring:
            refusal: str | None = "is replacing its file"
        else:
            refusal = self._review_wal(file.wal_bytes) or self._why_not()
        if refusal is not None or file is not self._file:
            self._file = file
            for worker in list(self._workers):
                self._close(worker)
        return refusal

    def _review_wal(self, size_bytes: int) -> str | None:
        now_ns = self._context.clock.now_ns()
        if size_bytes <= WAL_BYTES_MAX:
            self._paused_until_ns = 0
        elif size_bytes > self._wal_bytes:
            self._paused_until_ns = now_ns + WAL_PAUSE_NS
        self._wal_bytes = size_bytes
        return "has a full WAL" if now_ns < self._paused_until_ns else None

    # -- workers

    def _watch_listener(self) -> None:
        if (listener := self._listener) is not None:
            self._loop.add_reader(listener.fileno(), self._context.guard, self._accept, listener)

    def _accept(self, listener: socket.socket) -> None:
        try:
            worker, _ = listener.accept()
        except OSError:
            # Stop accepting for a while. Without a free file descriptor, the listener would stay readable, and the
            # event loop would spin.
            self._loop.remove_reader(listener.fileno())
            self._context.clock.call_at(self._context.after_timeouts(1), self._watch_listener)
            return
        worker.setblocking(False)
        keep_socket_from_children(worker)
        greeting = self.review() or self._greeting()
        with suppress(OSError):
            worker.sendall(encode(greeting))
            if isinstance(greeting, Greeting):
                self._loop.add_reader(worker.fileno(), self._context.guard, self._receive, worker)
                self._workers.add(worker)
                return
        worker.close()

    def _greeting(self) -> Greeting | str:
        assert self._file is not None, "`review` has found it"
        raft = self._context.raft
        if raft.cluster_id is None or raft.leader_id is None:
            return "has no leader"
        if len(self._workers) >= WORKERS_MAX or not self._ports.has_room():
            return "has too many connections"
        return Greeting(
            raft.cluster_id,
            PROCESS,
            sqlite3.sqlite_version,
            frozenset(self._machine.db._functions.functions),
            self._file.inodes,
            self._has_methods,
            self._context.settings.command_timeout_ns,
        )

    def _receive(self, worker: socket.socket) -> None:
        with suppress(OSError, RaftError):
            # A client process may have only one request pending. Anything else closes its socket.
            if worker.recv(2) == CONFIRM and worker not in self._asking:
                self._asking[worker] = None
                self._confirm_read(CONFIRM_S, partial(self._await_index, worker))
                return
        self._close(worker)

    def _await_index(self, worker: socket.socket, index: LogIndex | RaftError) -> None:
        if isinstance(index, RaftError) or worker not in self._asking:
            self._close(worker)
            return
        progress = self._context.progress
        self._asking[worker] = index = max(index, progress.former_index)
        if index <= progress.applied_index:
            self._confirm(worker)
        else:
            self.register()
            self._context.applier.expedite(index)

    @property
    def has_work(self) -> bool:
        return any(self._asking.values())

    def applied(self, index: LogIndex, /) -> None:
        for worker, awaited in list(self._asking.items()):
            if awaited is not None and awaited <= index:
                self._confirm(worker)

    def _confirm(self, worker: socket.socket) -> None:
        self.review()
        if self._asking.pop(worker, None) is not None:
            try:
                worker.send(CONFIRM)
                self.confirmations += 1
            except OSError:
                self._close(worker)

    def _close(self, each: socket.socket) -> None:
        self._workers.discard(each)
        self._asking.pop(each, None)
        if each.fileno() >= 0:
            self._loop.remove_reader(each.fileno())
            each.close()


def _listen(listener: socket.socket, address: str) -> None:
    # This node holds the lock of the data directory, so an existing socket file can only be left from a crash.
    remove_if_present(address)
    listener.bind(address)
    # Setting the permissions after `bind` is safe, because nobody can connect before `listen`.
    os.chmod(address, 0o600)
    listener.listen(WORKERS_MAX)
