"""`Snapshots`: takes snapshots while commands continue, stores those that come from a peer, reads them for peers, and restores
them.

    Checkpoint -> its entries are executed -> the state in pieces, a few at a time -> verified and written on the keeper
    pieces from a peer -> written on the keeper -> verified -> installed

Files are accessed on the keeper, a worker of its own, so the log never waits for them. The keeper also decodes the state of
replicated objects as a restart would, before the snapshot counts. If a snapshot fails, the log is not compacted, and the next one
may succeed.
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final, Protocol

from ...core import effects as fx
from ...core.messages import RequestChunk
from ...core.summary import LogSummary, Snapshot
from ...errors import Overloaded, ProtocolError, RaftError, SnapshotFailed, StorageError
from ...ports import Clock, Worker
from ...session.engine import Engine
from ...storage.snapshots import Incoming, SnapshotFiles, SnapshotWriter
from ...types import LogIndex, NodeId
from .parts import Piece

__all__ = ["Snapshots"]

KEPT: Final = 2
"""The older one serves if the newest turns out to be damaged; the log begins behind it."""

PIECES_UNDER_WAY_MAX: Final = 4
PIECES_WAITING_MAX: Final = 16
"""The maximum number of chunks that client processes wait for."""

GROUP_BYTES: Final = 256 << 10
"""Pieces of this total size are written by one job. A large dictionary has thousands of small pieces, and each job
switches threads twice."""

TURN_NS: Final = 2_000_000
"""The time in one iteration of the event loop for encoding parts of a snapshot."""


class Machine(Protocol):
    """The applier, as the owner of the state."""

    def at(self, index: LogIndex, begin: Callable[[], None]) -> None:
        """Call `begin` when exactly the entries up to `index` are executed. Never, if later ones are."""
        ...

    def pieces(self) -> Iterator[Piece]: ...

    def suspend(self) -> None: ...

    def restore(self, pieces: Iterator[bytes]) -> None: ...

    def restored(self, index: LogIndex) -> None: ...


class Snapshots:
    """The snapshots of one node. machine: None: the log is the state.

    guard: calls a function, unless the node has stopped. fail: stops the node. log: logs an event.
    """

    def __init__(
        self,
        files: SnapshotFiles,
        engine: Engine,
        machine: Machine | None,
        clock: Clock,
        keeper: Worker,
        guard: Callable[..., None],
        fail: Callable[[BaseException], None],
        log: Callable[..., None],
    ) -> None:
        self._files = files
        self._engine = engine
        self._machine = machine
        self._clock = clock
        self._keeper = keeper
        self._guard = guard
        self._fail = fail
        self._log = log
        self._taking: _Taking | None = None
        self._incoming: Incoming | None = None
        self._pieces = 0
        self._checking: set[Snapshot] = set()

    # -- taking one

    def checkpoint(self, checkpoint: fx.Checkpoint) -> None:
        """A snapshot is due. If another one is being taken, this one is left out."""
        if self._taking is not None:
            return
        self._taking = taking = _Taking(checkpoint)
        if self._machine is None:
            self._begin(taking, iter(()))
        else:
            self._machine.at(checkpoint.index, partial(self._applied, taking, self._machine))

    def _applied(self, taking: _Taking, machine: Machine) -> None:
        if self._taking is taking:
            try:
                pieces = machine.pieces()
            except Exception as error:
                self._give_up(taking, error)
            else:
                self._begin(taking, pieces)

    def _begin(self, taking: _Taking, pieces: Iterator[Piece]) -> None:
        at = taking.checkpoint
        taking.pieces = pieces

        def begin() -> None:
            taking.writer = self._files.begin(at.index, at.term, at.summary.encode())

        self._keeper.submit(begin, partial(self._written, taking))
        taking.under_way += 1
        self._clock.call_soon(partial(self._turn, taking))

    def _turn(self, taking: _Taking) -> None:
        taking.scheduled = False
        self._guard(self._take_pieces, taking)

    def _take_pieces(self, taking: _Taking) -> None:
        """Take as many pieces as fit into this iteration of the event loop and into the queue."""
        until_ns = self._clock.now_ns() + TURN_NS
        while self._taking is taking and taking.under_way < PIECES_UNDER_WAY_MAX and not taking.ended:
            group: list[Piece] = []
            size_bytes = 0
            try:
                for piece in taking.pieces:
                    group.append(piece)
                    size_bytes += len(piece.data)
                    if size_bytes >= GROUP_BYTES or self._clock.now_ns() >= until_ns:
                        break
                else:
                    taking.ended = True
            except Exception as error:
                self._give_up(taking, error)
                return
            if group:
                taking.under_way += 1
                self._keeper.submit(partial(taking.write, group), partial(self._written, taking))
            if taking.ended:
                self._keeper.submit(taking.finish, partial(self._finished, taking))
                return
            if self._clock.now_ns() >= until_ns:
                self._schedule(taking)
                return

    def _schedule(self, taking: _Taking) -> None:
        if not taking.scheduled:
            taking.scheduled = True
            self._clock.call_soon(partial(self._turn, taking))

    def _written(self, taking: _Taking, _: None, error: BaseException | None) -> None:
        taking.under_way -= 1
        if self._taking is not taking:
            return
        if error is not None:
            self._give_up(taking, error)
        elif not taking.ended:
            self._schedule(taking)

    def _give_up(self, taking: _Taking, error: BaseException | None) -> None:
        self._taking = None
        if error is not None:
            why = error.why if isinstance(error, SnapshotFailed) else str(error) or type(error).__name__
            self._log("warning", "snapshot_failed", index=taking.checkpoint.index, cause=why)
            self._guard(self._engine.snapshot_failed, why)
        self._keeper.submit(taking.abandon, _ignore)

    def _finished(self, taking: _Taking, snapshot: Snapshot | None, error: BaseException | None) -> None:
        if self._taking is not taking:
            return
        if error is not None or snapshot is None:
            self._give_up(taking, error)
            return
        self._taking = None
        self._log("info", "snapshotted", index=snapshot.last_included_index, size_bytes=snapshot.size_bytes)
        self._guard(self._engine.snapshotted, snapshot)
        self._tidy()

    def _tidy(self) -> None:
        """Keep the two newest snapshots, and those that followers are downloading."""
        offered, files = self._engine.raft.offered, self._files
        self._keeper.submit(lambda: files.remove_older(offered.union(files.found()[:KEPT])), _ignore)

    # -- for peers

    def read_chunk(self, peer: NodeId, call: RequestChunk) -> None:
        def done(data: bytes | None, _: BaseException | None) -> None:
            self._guard(self._engine.snapshots.chunk_read, peer, call, data)

        self._read(call.snapshot, call.offset, call.size_bytes, done)

    def _read(
        self,
        snapshot: Snapshot,
        offset: int,
        size_bytes: int,
        done: Callable[[bytes | None, BaseException | None], None],
    ) -> None:
        """Read a chunk. After the last one or an error, verify the file: its receiver can detect damage, but not repair it."""

        def has_read(data: bytes | None, error: BaseException | None) -> None:
            done(data, error)
            if data is None or len(data) < size_bytes or offset + size_bytes >= snapshot.size_bytes:
                self._guard(self._check, snapshot)

        self._keeper.submit(lambda: self._files.read(snapshot, offset, size_bytes), has_read)

    def _check(self, snapshot: Snapshot) -> None:
        damages: list[StorageError] = []

        def done(summary: LogSummary | None, error: BaseException | None) -> None:
            self._checking.remove(snapshot)
            for damage in damages:
                self._log("warning", "snapshot_damaged", cause=str(damage))
            if summary is None and error is None:
                self._guard(self._engine.snapshot_lost, snapshot)

        if snapshot not in self._checking:
            self._checking.add(snapshot)
            self._keeper.submit(lambda: self._files.check(snapshot, damages.append), done)

    # -- for client processes

    def read_piece(
        self, snapshot: Snapshot, offset: int, size_bytes: int, resolve: Callable[[bytes | RaftError], None]
    ) -> None:
        """Read a piece of a snapshot file. `resolve` is called once, with SnapshotFailed if the file no longer exists."""
        if self._pieces >= PIECES_WAITING_MAX:
            resolve(Overloaded(PIECES_WAITING_MAX, "pieces of snapshots"))
            return

        def done(data: bytes | None, error: BaseException | None) -> None:
            self._pieces -= 1
            resolve(SnapshotFailed(str(error)) if data is None else data)

        self._pieces += 1
        self._read(snapshot, offset, size_bytes, done)

    def choose(self, chosen: Callable[[Snapshot | None], None]) -> None:
        """The snapshot that a backup of this node begins with. `chosen` is called later. None: the log is complete.

        With a state machine, it is the newest one. Otherwise the entries are the state, and it is the oldest one after which the
        log is kept.
        """

        def done(found: list[Snapshot] | None, error: BaseException | None) -> None:
            base_index = self._engine.raft.log.base_index
            found = [each for each in found or () if each.last_included_index >= base_index]
            whole = self._machine is None and base_index == 0
            if whole or not found:
                chosen(None)
            else:
                chosen(found[-1] if self._machine is None else found[0])

        self._keeper.submit(self._files.found, done)

    # -- from a peer

    def keep_chunk(self, snapshot: Snapshot, offset: int, data: bytes) -> None:
        def keep() -> None:
            if offset == 0:
                if self._incoming is not None:
                    self._incoming.abandon()
                self._incoming = self._files.receive(snapshot)
            assert self._incoming is not None, "a file begins with its first piece"
            self._incoming.write(offset, data)

        def done(_: None, error: BaseException | None) -> None:
            if error is not None:
                self._spoilt(snapshot, error)
            else:
                self._guard(self._engine.snapshots.chunk_kept, snapshot, offset + len(data))

        self._keeper.submit(keep, done)

    def keep_snapshot(self, snapshot: Snapshot) -> None:
        def keep() -> LogSummary:
            incoming, self._incoming = self._incoming, None
            assert incoming is not None, "a file ends after it began"
            return incoming.finish()

        def done(summary: LogSummary | None, error: BaseException | None) -> None:
            if error is not None:
                self._spoilt(snapshot, error)
            else:
                self._guard(self._engine.snapshots.snapshot_kept, snapshot, summary)

        self._keeper.submit(keep, done)

    def _spoilt(self, snapshot: Snapshot, error: BaseException) -> None:
        if not isinstance(error, RaftError | ProtocolError):
            self._fail(error)
            return
        self._log("warning", "snapshot_not_kept", index=snapshot.last_included_index, cause=str(error))
        self._guard(self._engine.snapshots.snapshot_kept, snapshot, None)

    # -- into the machine

    def install(self, snapshot: Snapshot) -> None:
        """A downloaded snapshot is in force. Restore the state machine from it."""
        if (taking := self._taking) is not None:
            self._give_up(taking, None)
        index = snapshot.last_included_index
        self._log("info", "snapshot_installed", index=index, size_bytes=snapshot.size_bytes)
        machine = self._machine
        if machine is not None:
            machine.suspend()

            def done(_: None, error: BaseException | None) -> None:
                if error is not None:
                    self._fail(error)
                else:
                    self._guard(machine.restored, index)

            self._keeper.submit(lambda: machine.restore(self._files.parts(snapshot)), done)
        self._tidy()

    # -- the end

    def close(self) -> None:
        """Runs last on the keeper. Remove unfinished files."""
        if self._taking is not None:
            self._taking.abandon()
        if self._incoming is not None:
            self._incoming.abandon()


class _Taking:
    """A snapshot that is being taken. Its writer belongs to the keeper."""

    def __init__(self, checkpoint: fx.Checkpoint) -> None:
        self.checkpoint = checkpoint
        self.pieces: Iterator[Piece] = iter(())
        self.writer: SnapshotWriter | None = None
        self.under_way = 0
        self.scheduled = self.ended = False

    def write(self, group: Sequence[Piece]) -> None:
        if self.writer is None:
            return
        try:
            for piece in group:
                if piece.verify is not None:
                    _without_collections(piece.verify)
                self.writer.write(piece.data)
        except BaseException:
            self.abandon()  # Do this at once, because later jobs for this file may already be submitted.
            raise

    def finish(self) -> Snapshot | None:
        writer, self.writer = self.writer, None
        return None if writer is None else writer.finish()

    def abandon(self) -> None:
        writer, self.writer = self.writer, None
        if writer is not None:
            writer.abandon()


def _without_collections(work: Callable[[], None]) -> None:
    """Run this without garbage collections. Its objects are freed at once anyway, and a collection would stop all threads to
    search the whole state.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        work()
    finally:
        if was_enabled:
            gc.enable()


def _ignore(_: Any, error: BaseException | None) -> None:
    """The next start removes files that remain."""
