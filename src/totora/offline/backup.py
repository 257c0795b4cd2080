"""A backup: one file with all data that a cluster had committed up to an entry, and with checksums.

    BackupWriter: write chunks of a snapshot and batches of the log -> sync -> read back and verify -> give it its name

    open_backup -> Backup: verify the file, read its snapshot and its batches

An incomplete file is called `NAME.NUMBER.part`. No other writer uses that name, and the file is locked. So the next
backup of the same name can remove files that a killed process left behind. The format of the file is described in
`backup_format`.
"""

import errno
import struct
import zlib
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from hashlib import blake2b
from typing import Final

from ..errors import ConfigurationError, ProtocolError, RaftError, StorageError
from ..ports import Disk, File, Lock
from ..raft.core.batch import Batch, Kind
from ..raft.core.configuration import Configuration
from ..raft.core.summary import LogSummary, Snapshot
from ..raft.storage.etcd_files import is_etcd_snapshot
from ..raft.storage.room import COMMIT_BYTES
from ..raft.storage.segment import opened
from ..raft.storage.snapshot_format import (
    DIGEST_BYTES,
    END_BYTES,
    Damage,
    NewerFormat,
    UnreadPart,
    decode_summary,
    encode_end,
    parts_of,
    read_end,
    read_header,
    unread_parts,
)
from .backup_format import (
    END_MAGIC,
    HEADER_BYTES,
    MAGIC,
    BackupContents,
    Details,
    encode_header,
    read_details,
)

BATCH_BYTES_MAX: Final = 64 << 20
"""An upper limit for the size of a batch. A larger size is treated as damage."""

READ_BYTES: Final = 1 << 20
SPARE_BYTES: Final = 32 << 20
"""If the disk is full, the error message asks for this much free space in addition to the bytes already written."""

ANOTHER: Final = "take another backup, or copy the file again"
"""The advice for a damaged backup. No part of it can be trusted."""

_NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT)
_NO_DIRECTORY_SYNC: Final = (errno.EINVAL, errno.EBADF, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP)
"""How file systems, such as some network shares, say that they cannot sync directories."""

_RECORD: Final = struct.Struct("<II")
_CHECKSUM: Final = struct.Struct("<I")


# -- reading


class _Within:
    """A read-only file that is embedded in another file."""

    def __init__(self, file: File, start: int, size_bytes: int) -> None:
        self._file = file
        self._start = start
        self._size_bytes = size_bytes
        self.offset = 0
        """The position at which the latest read began, to report progress."""

    def pread(self, size_bytes: int, offset: int) -> bytes:
        self.offset = offset
        return self._file.pread(max(0, min(size_bytes, self._size_bytes - offset)), self._start + offset)

    def size(self) -> int:
        return self._size_bytes

    def pwrite(self, parts: object, offset: int, *, sync: bool = False) -> None:
        raise NotImplementedError("a backup that is read is not written")

    def allocate(self, size_bytes: int) -> None:
        raise NotImplementedError("a backup that is read is not written")

    def sync(self) -> None:
        """Do nothing: the file is read-only."""

    def drop_cache(self) -> None:
        self._file.drop_cache()

    def close(self) -> None:
        """Do nothing: the outer file is closed by its owner."""


class Backup:
    """An open backup. All methods raise StorageError with file and offset for damage."""

    def __init__(self, path: str, file: File) -> None:
        self.path = path
        self._file = file
        self.fraction_read: float | None = None
        """How much of a snapshot or checkpoint has been read, from 0 to 1. It is None while neither is being read."""
        with self._reading():
            if is_etcd_snapshot(file):
                raise ConfigurationError(
                    f"{path} is a snapshot of etcd: `totora restore` checks and imports it"
                )
            self.details, self._start = read_details(file)
            snapshot, checkpoint = self.details.snapshot, self.details.checkpoint
            self._checkpoint = self._start + (0 if snapshot is None else snapshot.size_bytes)
            self._log = self._checkpoint + (0 if checkpoint is None else checkpoint.size_bytes)
            read_end(file, END_MAGIC)
            self._end = file.size() - END_BYTES
            if self._log > self._end:
                raise Damage(self._start, "the file is cut off here")

    @contextmanager
    def _reading(self, base: int = 0) -> Generator[None]:
        try:
            yield
        except Damage as error:
            raise StorageError(self.path, base + error.offset, f"{error}: {ANOTHER}") from error
        except NewerFormat as error:
            raise ConfigurationError(f"{self.path} {error}") from error
        except OSError as error:
            raise StorageError(self.path, None, error.strerror or str(error)) from error

    def verify(self) -> BackupContents:
        """Read the whole backup, and check that every part is valid and fits the other parts."""
        details = self.details
        summary, is_trimmed = self._verify_snapshot()
        for _ in self.checkpoint():
            pass
        batches = entries = 0
        for batch in self.batches():
            batches += 1
            entries += batch.count if batch.kind == Kind.ENTRIES else 0
            with self._reading():
                try:
                    summary.append(batch)
                except ProtocolError as error:
                    raise Damage(self._log, f"entry {batch.first_index:,} cannot be: {error}") from error
            summary.settle(batch.last_index)
        size_bytes = self._file.size()
        with self._reading():
            expected, _ = encode_end(batches, entries, size_bytes, self._digest(), END_MAGIC)
            if self._file.pread(END_BYTES, self._end) != expected:
                raise Damage(self._end, "the end does not match the data before it")
            if summary.cluster_id != details.cluster_id:
                raise Damage(HEADER_BYTES, "it names another cluster than the log")
        return BackupContents(details, batches, entries, size_bytes, summary, is_trimmed)

    def _verify_snapshot(self) -> tuple[LogSummary, bool]:
        """Return the summary of the log before the first entry, and `BackupContents.is_trimmed`."""
        if self.details.snapshot is None:
            return LogSummary(Configuration.unknown()), False
        summary, parts = self.snapshot()
        count = sum(1 for _ in parts)
        # A state machine whose state is empty may save no parts either.
        return summary, not count and not summary.machine_version

    def _digest(self) -> blake2b:
        """Return the digest of everything before the end block."""
        before = blake2b(digest_size=DIGEST_BYTES)
        for offset in range(0, self._end, READ_BYTES):
            before.update(self._file.pread(min(READ_BYTES, self._end - offset), offset))
        return before

    def snapshot(self) -> tuple[LogSummary, Iterator[bytes]]:
        """Return the summary in the snapshot, and the parts of the snapshot, each verified.

        The backup must contain a snapshot.
        """
        within, snapshot = self._snapshot()
        with self._reading(self._start):
            return decode_summary(read_header(within)), self._parts(self._start, snapshot)

    def _snapshot(self) -> tuple[_Within, Snapshot]:
        snapshot = self.details.snapshot
        assert snapshot is not None, "it holds a snapshot"
        return _Within(self._file, self._start, snapshot.size_bytes), snapshot

    def _parts(self, start: int, saved: Snapshot) -> Iterator[bytes]:
        within = _Within(self._file, start, saved.size_bytes)
        with self._reading(start):
            for part in parts_of(within, saved):
                self.fraction_read = within.offset / saved.size_bytes
                yield part
                # A part may be large, so it is freed before the next one is read.
                del part
        self.fraction_read = None

    def checkpoint(self) -> Iterator[bytes]:
        """Yield the parts of the backup's checkpoint, including its metadata (`Label`), and verify each.

        Yield nothing if it has none.
        """
        if (checkpoint := self.details.checkpoint) is not None:
            yield from self._parts(self._checkpoint, checkpoint)

    def unread_parts(self, saved: Snapshot) -> Iterator[UnreadPart]:
        """Yield handles to the parts of the snapshot or the checkpoint, so that the caller reads only those that it
        needs.
        """
        start = self._checkpoint if saved is self.details.checkpoint else self._start
        with self._reading(start):
            yield from unread_parts(_Within(self._file, start, saved.size_bytes), saved)

    def batches(self) -> Iterator[Batch]:
        """Yield the batches of the log after the snapshot, each verified.

        There are no gaps, and the last entry is `Details.index`.
        """
        with self._reading():
            yield from self._batches()

    def _batches(self) -> Iterator[Batch]:
        next_index, term = self.details.first_index, 0
        offset = base = self._log
        data = memoryview(b"")
        while offset < self._end:
            if offset - base + _RECORD.size > len(data):
                data, base = memoryview(self._file.pread(READ_BYTES, offset)), offset
            if self._end - offset < _RECORD.size:
                raise Damage(offset, "the batch is damaged")
            size_bytes, checksum = _RECORD.unpack_from(data, offset - base)
            after = offset + _RECORD.size + size_bytes
            if size_bytes > BATCH_BYTES_MAX or after > self._end:
                raise Damage(offset, "the batch is damaged")
            if after - base > len(data):
                data, base = memoryview(self._file.pread(max(READ_BYTES, after - offset), offset)), offset
            record = data[offset - base : after - base]
            if zlib.crc32(record[_RECORD.size :], zlib.crc32(record[:4])) != checksum:
                raise Damage(offset, "the batch is damaged")
            try:
                batch = Batch.parse(bytes(record[_RECORD.size :]))
            except ProtocolError as error:
                raise Damage(offset, f"the batch is damaged: {error}") from error
            if batch.first_index != next_index or batch.term < term:
                raise Damage(offset, f"entry {batch.first_index:,} does not follow the previous entry")
            yield batch
            offset, next_index, term = after, batch.last_index + 1, batch.term
        if next_index != self.details.index + 1:
            raise Damage(offset, f"the log ends before entry {next_index:,}, not with {self.details.index:,}")


@contextmanager
def open_backup(disk: Disk, name: str) -> Generator[Backup]:
    """Open a backup in this directory.

    Raises StorageError with file and offset for damage, ConfigurationError, OSError.
    """
    with opened(disk, name) as file:
        yield Backup(f"{disk.path}/{name}", file)


# -- writing


def _create_part(disk: Disk, name: str, number: int) -> tuple[str, File]:
    """Create the file for an incomplete backup. Numbers that are already used are skipped."""
    while True:
        part = f"{name}.{number}.part"
        try:
            return part, disk.open(part, create=True)
        except FileExistsError:
            number += 1


def _remove_leftovers(disk: Disk, name: str) -> None:
    """Remove incomplete backups of this name whose writers have ended, so that their locks are free."""
    for part in disk.list():
        if not (part.startswith(f"{name}.") and part.endswith(".part")):
            continue
        if not part[len(name) + 1 : -len(".part")].isdecimal():
            continue
        with suppress(OSError), opened(disk, part) as file:
            if file.pread(len(MAGIC), 0) != MAGIC:
                continue
            lock = disk.lock(part)
            try:
                disk.remove(part)
            finally:
                lock.release()


class BackupWriter:
    """Writes a backup, under a temporary name until it is complete. All methods raise StorageError.

    replace: whether a file of this name may be replaced. It stays until the new backup is complete. If it may not be replaced,
        ConfigurationError is raised.
    """

    def __init__(self, disk: Disk, name: str, details: Details, *, replace: bool = False) -> None:
        self._disk = disk
        self._name = name
        self._replace = replace
        self._end = 0
        self._batches = self._entries = 0
        self._before = blake2b(digest_size=DIGEST_BYTES)
        self.part = name
        """The name of the file until it is complete."""
        self._require_free()
        with self._writing():
            _remove_leftovers(disk, name)
            self.part, file = _create_part(disk, name, details.made_ns)
        self._file: File | None = file
        self._lock: Lock | None = None
        with suppress(OSError):
            # Lock the file before the first byte is written. Without locks, `_remove_leftovers` removes nothing.
            self._lock = disk.lock(self.part)
        try:
            self._put(encode_header(details))
        except RaftError:
            self.abandon()
            raise

    @property
    def size_bytes(self) -> int:
        """The number of bytes written to the file so far."""
        return self._end

    def write_piece(self, data: bytes) -> None:
        """Write the next bytes of the snapshot file. The snapshot comes before all batches."""
        assert not self._batches, "a snapshot comes before the log behind it"
        self._put(data)

    def write_batch(self, batch: Batch) -> None:
        """Write the next batch of the log."""
        size = len(batch.data).to_bytes(4, "little")
        self._put(size + _CHECKSUM.pack(zlib.crc32(batch.data, zlib.crc32(size))), batch.data)
        self._batches += 1
        self._entries += batch.count if batch.kind == Kind.ENTRIES else 0

    def _put(self, *pieces: bytes) -> None:
        for piece in pieces:
            self._before.update(piece)
        assert self._file is not None, "a file that is finished or abandoned is not written"
        with self._writing():
            size_bytes = sum(map(len, pieces))
            # A node may use this disk too, so leave room for its commits. The disk is asked once for each MiB.
            # If it reports 0, the write decides, because root can still use the reserved blocks of ext4.
            is_due = (self._end + size_bytes) >> 20 > self._end >> 20
            if is_due and 0 < self._disk.free_bytes() < size_bytes + COMMIT_BYTES:
                raise OSError(errno.ENOSPC, "too little space left")
            self._file.pwrite(pieces, self._end)
            self._end += size_bytes

    def finish(self) -> BackupContents:
        """Complete the file, make it durable, verify it, and give it its final name. If this fails, the file is removed."""
        file = self._file
        assert file is not None, "a file is finished once"
        try:
            size_bytes = self._end + END_BYTES
            end, _ = encode_end(self._batches, self._entries, size_bytes, self._before, END_MAGIC)
            with self._writing():
                file.pwrite([end], self._end)
                file.sync()
                file.drop_cache()
            account = Backup(f"{self._disk.path}/{self.part}", file).verify()
            self._require_free()
            with self._writing():
                try:
                    self._disk.rename(self.part, self._name, replace=self._replace)
                except FileExistsError:
                    raise self._taken() from None
                self._file = None
                file.close()
            self._sync_name()
        except RaftError:
            self.abandon()
            raise
        self._release()
        return account

    def _sync_name(self) -> None:
        """Make the final name durable, if the file system offers that. The content is durable already."""
        try:
            self._disk.sync_dir()
        except OSError as error:
            if error.errno in _NO_DIRECTORY_SYNC:
                return
            # A file that has replaced another one stays, because it may be the only backup now.
            if not self._replace:
                with suppress(OSError):
                    self._disk.remove(self._name)
            raise StorageError(
                f"{self._disk.path}/{self._name}",
                None,
                f"its directory cannot be synced: {error.strerror or error}: check the disk, or write elsewhere",
            ) from error

    def abandon(self) -> None:
        """Remove the file if it is not finished. May be called again."""
        file, self._file = self._file, None
        if file is not None:
            with suppress(OSError):
                file.close()
                self._disk.remove(self.part)
        self._release()

    def _release(self) -> None:
        lock, self._lock = self._lock, None
        if lock is not None:
            with suppress(OSError):
                lock.release()

    def _require_free(self) -> None:
        if not self._replace and self._name in self._disk.list():
            raise self._taken()

    def _taken(self) -> ConfigurationError:
        return ConfigurationError(
            f"{self._disk.path}/{self._name} is there already: it is not overwritten unless you say so"
        )

    @contextmanager
    def _writing(self) -> Generator[None]:
        try:
            yield
        except OSError as error:
            remedy = "check the disk and its permissions"
            if error.errno in _NO_SPACE:
                remedy = f"free at least {self._end + SPARE_BYTES:,} bytes there"
            raise StorageError(
                f"{self._disk.path}/{self.part}",
                None,
                f"{error.strerror or error}: {remedy}, or write elsewhere",
            ) from error
