"""`Pool`: manages this process's read-only connections to the file of its host's node.

It hands one out after the node has confirmed that the file is current, and closes them if that is in doubt.

A thread watches them, because a read keeps the node from reusing its WAL, and an open file keeps its space when it is replaced.
"""

import atexit
import logging
import os
import sqlite3
import threading
import time
from typing import Final

from ....environment import LOCAL_DATA
from ....raft.system.clock import now_ns
from ....raft.system.log_messages import log_event
from ....raft.system.native_threads import new_thread, uses_gevent
from ....raft.system.process_identity import this_process
from .freshness import next_moment
from .node_socket import NodeSocket, Unusable
from .reader import Purpose, Reader

PAUSE_NS: Final = 1_000_000_000
"""After a failure of local reads, all reads go through the cluster for this time."""
FAILURES_MAX: Final = 3
"""The reason why local reads fail is logged after more than this many failures in a row. An election causes fewer."""
IDLE_READERS_MAX: Final = 32
WATCH_S: Final = 0.25

READ_SHARE: Final = 0.1
"""The share of the node's time limit that a local read gets. A read transaction gets the whole limit.

A longer read starts again at the leader, which decides whether it fails.
"""


class Pool:
    """Hands out read-only connections to the node's file, once the node has confirmed that the file is current.

    Any thread may use it.
    """

    def __init__(self) -> None:
        self._node: NodeSocket | None = None
        self._idle: Final[list[Reader]] = []
        self._lent: Final[dict[Reader, int]] = {}
        """The connections that are in use, each with the time at which it is interrupted."""
        self._begin_process()

    def _begin_process(self) -> None:
        self._lock = threading.RLock()
        """Protects the pool's fields.

        It is not held during a read or while the node is asked whether its file is current.

        It is reentrant, because the garbage collector may end a snapshot in the thread that holds it.
        """
        self._has_inherited = self._node is not None or bool(self._lent)
        """Whether this process was forked while its parent used the file, which rules out local reads.

        A child inherits SQLite's records of its locks, but not the locks. So even its new connections would lack them.
        """
        self._is_watching = False
        self._failures = self._paused_until_ns = 0
        self._logged: set[str] = set()
        self._process = this_process()

    @property
    def is_paused(self) -> bool:
        return self._paused_until_ns > 0 and now_ns() < self._paused_until_ns

    def take(self, cluster_id: bytes, purpose: Purpose, first_read: int) -> Reader | None:
        """Return a connection to the node's file once that is current, or None if the read must use the cluster."""
        # Check for a fork at each call, because a server such as uWSGI forks without running Python's fork handlers.
        if self._process != this_process():
            self._begin_process()
        reader = None
        try:
            with self._lock:
                if (node := self._node_of(cluster_id)) is None:
                    return None
                if (reader := self._idle_reader(purpose)) is None:
                    reader = Reader(node, purpose)
                    first_read = next_moment()
                share = 1 if purpose.is_snapshot else READ_SHARE
                self._lent[reader] = now_ns() + int(share * node.greeting.command_timeout_ns)
            node.confirm(first_read)
        except BaseException as error:
            if reader is not None:
                reader.interrupt()
                self.give_back(reader)
            # The TimeoutError of a signal handler has no errno, and must reach the program.
            if isinstance(error, OSError) and error.errno is not None:
                self._pause(f"it cannot use the node in {os.environ.get(LOCAL_DATA)}: {error.strerror}")
            elif isinstance(error, Unusable | sqlite3.Error):
                self._pause(str(error))
            else:
                raise
            return None
        self._failures = 0
        return reader

    def _idle_reader(self, purpose: Purpose) -> Reader | None:
        for reader in reversed(self._idle):
            if reader.purpose == purpose:
                self._idle.remove(reader)
                return reader
        return None

    def _node_of(self, cluster_id: bytes) -> NodeSocket | None:
        if (
            self._node is not None
            and self._node.greeting.cluster_id == cluster_id
            and not self._has_inherited
        ):
            return self._node
        if (directory := os.environ.get(LOCAL_DATA)) == "" or self.is_paused:
            return None
        if self._has_inherited:
            raise Unusable("it was forked while its parent used the file")
        if directory is None:
            raise Unusable(f"{LOCAL_DATA} does not name the data directory of a node on this host")
        if uses_gevent():
            raise Unusable("a read would block all greenlets of gevent")
        self._start_watching()
        self._node = self._node or NodeSocket(os.path.abspath(directory))
        # While a reader of replaced files is open, SQLite would give a new connection that reader's index of the WAL.
        if any(each.node.greeting.inodes != self._node.greeting.inodes for each in self._lent.copy()):
            raise Unusable("it still reads former files of its node")
        if self._node.greeting.cluster_id == cluster_id:
            return self._node
        # Local reads are not paused, because other connections of this process may belong to the node's cluster.
        self._log("its node belongs to another cluster")
        return None

    def give_back(self, reader: Reader) -> None:
        """End a reader's transaction, and keep the reader for reuse or close it."""
        reader.end_transaction()
        with self._lock:
            if reader.failure is not None:
                # Make `_pause` log this failure at once, because successful reads of other tables would reset the
                # count.
                self._failures = FAILURES_MAX
                self._pause("it has failed to read the file of its node: run `totora check-file`")
            if reader.node is self._node and not reader.is_interrupted and len(self._idle) < IDLE_READERS_MAX:
                self._idle.append(reader)
            else:
                reader.close()
            self._lent.pop(reader, None)

    def _pause(self, why: str) -> None:
        with self._lock:
            self.disconnect()
            # A failure is not counted while local reads are already paused, so threads that fail together count as one
            # failure.
            self._failures += not self.is_paused
            self._paused_until_ns = now_ns() + PAUSE_NS
            if self._failures > FAILURES_MAX:
                self._log(why)

    def _log(self, why: str) -> None:
        if why not in self._logged:
            self._logged.add(why)
            log_event(logging.WARNING, "reads_not_local", {"why": why})

    def disconnect(self) -> None:
        """Close the socket to the node and the idle connections. Those in use are closed when they are given back."""
        with self._lock:
            if self._node is not None and not self._has_inherited:
                self._node.close()
                self._node = None
                while self._idle:
                    self._idle.pop().close()

    def _start_watching(self) -> None:
        if not self._is_watching:
            try:
                new_thread(self._watch, "totora-local-reads").start()
            except RuntimeError:
                # No thread can start, because the process is exiting or has too many threads.
                raise Unusable("it cannot start a thread") from None
            self._is_watching = True

    def _watch(self) -> None:
        while True:
            time.sleep(WATCH_S)
            with self._lock:
                for reader, deadline_ns in self._lent.copy().items():
                    if now_ns() >= deadline_ns and reader.has_stopped():
                        self.give_back(reader)
                if self._node is not None and self._node.is_closed:
                    self.disconnect()
                if self._node is None and not self._lent:
                    self._is_watching = False
                    return

    def _before_fork(self) -> None:
        self._lock.acquire()
        self.disconnect()

    def _after_fork(self) -> None:
        self._lock.release()


POOL: Final = Pool()
atexit.register(POOL.disconnect)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=POOL._before_fork, after_in_parent=POOL._after_fork, after_in_child=POOL._begin_process
    )
