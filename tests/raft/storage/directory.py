"""Helpers that open a data directory as a node does, fill its log, and inspect its files."""

import random
import struct
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from tests.raft.storage.model import CONFIGURATION, Model, batch, check_summary, contents
from totora.errors import StorageError
from totora.raft.core.batch import HEADER_BYTES, join_payloads
from totora.raft.core.configuration import Configuration
from totora.raft.core.effects import HardState, Persist
from totora.raft.core.log import Recovered
from totora.raft.storage.identity import DataDirectory, open_directory
from totora.raft.storage.record import RECORD_HEADER_BYTES, RecordType
from totora.raft.storage.segment import (
    FIRST_RECORD,
    FOOTER_PAIR_BYTES,
    SegmentHeader,
    is_shortage,
    read_header,
)
from totora.raft.storage.wal import WriteAheadLog
from totora.raft.wire.entries import EntryCodec
from totora.schema.entry_types import EntryTypes
from totora.sim.env.disk import Inode, MemoryDisk, MemoryFile

SEGMENT_BYTES: Final = 8 << 10
ENTRIES: Final = EntryCodec(bytes)
TYPES: Final = ENTRIES.types


class WatchedDisk(MemoryDisk):
    """A disk that records which files are open."""

    def __init__(self, path: str = "/disk") -> None:
        super().__init__(path)
        self._opened: list[MemoryFile] = []

    def open(self, name: str, *, create: bool = False) -> MemoryFile:
        file = super().open(name, create=create)
        self._opened.append(file)
        return file

    @property
    def open_files(self) -> list[str]:
        self._opened = [file for file in self._opened if not file._closed]
        return [file._name for file in self._opened]


def files_of(disk: MemoryDisk) -> dict[str, bytes]:
    """Return the content of all files in the directory."""
    return {name: bytes(inode.data) for name, inode in disk.names.items()}


def disk_of(files: dict[str, bytes]) -> WatchedDisk:
    """Return a disk on which these files are durable."""
    disk = WatchedDisk()
    for name, data in files.items():
        disk.names[name] = Inode(bytearray(data), bytearray(data))
    disk.durable_names = dict(disk.names)
    disk.used_bytes = sum(map(len, files.values()))
    return disk


def segments_of(files: dict[str, bytes] | MemoryDisk) -> list[str]:
    names = files.names if isinstance(files, MemoryDisk) else files
    return sorted(name for name in names if name.endswith(".log"))


@dataclass
class Opened:
    """The objects that `totora.raft.node.directory.opening` opens for a node."""

    directory: DataDirectory
    log: WriteAheadLog
    recovered: Recovered

    def close(self) -> None:
        try:
            self.log.close()
        finally:
            self.directory.release()

    def contents(self) -> Model:
        """Read the complete log, and check the summary against it."""
        found = contents(self.log, self.recovered)
        check_summary(self.recovered, found)
        return found


def open_node(
    disk: MemoryDisk,
    *,
    node_id: int = 1,
    configuration: Configuration = CONFIGURATION,
    types: EntryTypes = TYPES,
    seed: int = 1,
    segment_bytes: int = SEGMENT_BYTES,
) -> Opened:
    """Open the directory and its log, and increment the number of starts."""
    rng = random.Random(seed)
    directory = open_directory(disk, rng, node_id, configuration, types)
    try:
        directory.check_without_version()
        log = WriteAheadLog(
            disk,
            rng,
            store_id=directory.store_id,
            configuration=directory.identity.configuration,
            segment_bytes=segment_bytes,
            may_create=directory.identity.incarnation == 0,
        )
        recovered = log.recover()
        try:
            directory.begin()
        except BaseException:
            log.close()
            raise
    except BaseException:
        directory.release()
        raise
    return Opened(directory, log, recovered)


class Writer:
    """A writer that applies each write to a log and to a model of it.

    possible: the states that the log may have after a failure at this moment. The last one is the state after the complete
    write.
    """

    def __init__(self, log: WriteAheadLog, model: Model | None = None) -> None:
        self.log = log
        self.possible = [model or Model()]
        self._token = 0

    @property
    def model(self) -> Model:
        return self.possible[-1]

    def write(
        self,
        *sizes: int,
        term: int | None = None,
        truncate_after: int | None = None,
        hard_state: HardState | None = None,
        session: int = 0,
        sequence: int = 0,
        commit_index: int = 0,
    ) -> None:
        """Write one group that consists of one write. Each batch has one entry, and `sizes` are the sizes of the entries."""
        self._token += 1
        model = self.model
        last_index = model.last_index if truncate_after is None else truncate_after
        term = term or max(1, model.last_term)
        batches = tuple(
            batch(
                last_index + 1 + n,
                term,
                size=size,
                session=session,
                sequence=sequence + n if session else 0,
            )
            for n, size in enumerate(sizes)
        )
        write = Persist(self._token, truncate_after, hard_state, batches, commit_index)
        self.possible += model.stages(write)
        self.log.write([write])
        self.possible = [self.possible[-1]]

    def fill(self) -> None:
        """Fill the newest segment completely with one batch."""
        last = self.model.last_index + 1, max(1, self.model.last_term)
        overhead = RECORD_HEADER_BYTES + HEADER_BYTES + len(join_payloads([b"%d.%d." % last]))
        self.write(self.log._room_bytes - overhead - 2 * FOOTER_PAIR_BYTES)
        assert 0 <= self.log._room_bytes <= 2 * FOOTER_PAIR_BYTES


def write_sample_log(opened: Opened) -> Writer:
    """Write a log that contains all cases: full segments, and truncations within one segment, across several,
    and of a full one.
    """
    writer = Writer(opened.log)
    write_samples(writer)
    return writer


def prepare(log: WriteAheadLog, *, all_of_it: bool = False) -> None:
    """Prepare a part of the next segment, or all of it.

    If space is missing, skip the preparation, as a node does.
    """
    with suppress_shortages():
        log.reserve()
        while all_of_it and log.wants_reserve:
            log.reserve()


@contextmanager
def suppress_shortages() -> Generator[None]:
    try:
        yield
    except StorageError as error:
        if not is_shortage(error):
            raise


def write_samples(writer: Writer) -> None:
    """Write the log of `write_sample_log` with an existing writer, which the caller can inspect after a failure."""
    writer.write(hard_state=HardState(1, 1))
    for sequence in range(1, 18, 3):
        writer.write(700, 20, 800, session=7, sequence=sequence)
        prepare(writer.log)
    writer.write(20, 30, 40, hard_state=HardState(2, 2), term=2, commit_index=3)
    writer.write(50, truncate_after=writer.model.last_index - 1, term=3)
    writer.write(60, truncate_after=9, term=4, hard_state=HardState(4, 1))
    prepare(writer.log, all_of_it=True)
    writer.write(70, 80, 90, term=4)
    writer.write(75, 85, truncate_after=writer.model.last_index - 2, term=5)
    writer.fill()
    for _ in range(3):
        writer.write(1_500, 1_400, term=5)
        writer.write(20, term=5)
    writer.write(12_000, 10, 20, term=6)
    writer.write(hard_state=HardState(7, None), commit_index=8)
    writer.write(100, 110, 115, term=7)
    writer.write(105, 125, truncate_after=writer.model.last_index - 2, term=8)
    writer.write(120, 130, term=8)


def closed_directory(segment_bytes: int = SEGMENT_BYTES) -> tuple[dict[str, bytes], Model]:
    """Return the files of a directory after a clean shutdown, and the content of its log."""
    disk = WatchedDisk()
    opened = open_node(disk, segment_bytes=segment_bytes)
    model = write_sample_log(opened).model
    opened.close()
    return files_of(disk), model


@dataclass(frozen=True)
class RecordSpan:
    """The position of a record or footer in a segment."""

    type: int
    offset: int
    end: int
    synced: int


def record_spans(data: bytes) -> list[RecordSpan]:
    """Return the records of a segment. They are found only by their lengths."""
    found: list[RecordSpan] = []
    salt, offset = data[12:16], FIRST_RECORD
    while data[offset : offset + 4] == salt and (not found or found[-1].type != RecordType.FOOTER):
        length, synced = struct.unpack_from("<II", data, offset + 8)
        end = offset + RECORD_HEADER_BYTES + length
        found.append(RecordSpan(data[offset + 24], offset, end, synced))
        offset = end
    return found


def header_of(name: str, data: bytes) -> SegmentHeader:
    """Return the decoded header block."""
    disk = disk_of({name: data})
    return read_header(disk, name, disk.open(name), data[16:32])


@contextmanager
def unchanged(disk: MemoryDisk) -> Generator[None]:
    """Check that the block changes no file on the disk and leaves no file open and no lock held."""
    before = files_of(disk)
    locks = set(disk.locks)
    opened = disk.open_files if isinstance(disk, WatchedDisk) else []
    yield
    assert files_of(disk) == before, "nothing on disk changed"
    assert disk.locks == locks, "the lock is given back"
    if isinstance(disk, WatchedDisk):
        assert disk.open_files == opened, "no file stays open"
