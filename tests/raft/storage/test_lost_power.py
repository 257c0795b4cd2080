"""Tests of power failures in the first start, in a repair, and in the update of the number of starts."""

import random
from contextlib import suppress
from typing import Final, Literal

import pytest

from tests.machinery.marks import marked
from tests.machinery.sizes import sized
from tests.raft.storage.directory import (
    SEGMENT_BYTES,
    WatchedDisk,
    Writer,
    closed_directory,
    disk_of,
    files_of,
    open_node,
    record_spans,
    segments_of,
    write_sample_log,
)
from tests.raft.storage.model import Model, batch, contents, open_log
from totora.errors import StorageError
from totora.raft.core.effects import HardState, Persist
from totora.raft.storage.record import RecordType
from totora.sim.env.disk import Fate, MemoryDisk

FATES: Final[tuple[Fate, ...]] = ("lost", "kept", "torn")
CHANGES: Final = ("pwrite", "allocate", "sync", "create", "rename", "remove", "sync_dir")


class PowerFailure(Exception):
    """The simulated power failure. It is not an OSError, so no code handles it."""


def fail_at(disk: MemoryDisk, number: int) -> None:
    """Make the power fail before the change with this number. Numbers begin at 0."""
    left = number

    def fault(what: str, name: str) -> None:
        nonlocal left
        if what in CHANGES:
            left -= 1
            if left < 0:
                raise PowerFailure

    disk.fault = fault


def start_until_it_fails(disk: MemoryDisk, number: int, seed: int = 1) -> bool:
    """Start a node. Return False if the power failed during the start."""
    fail_at(disk, number)
    try:
        open_node(disk, seed=seed)
    except PowerFailure:
        return False
    finally:
        disk.fault = None
    return True


def test_lost_unsynced_writes() -> None:
    """All data after the last sync is lost or torn. A rename is lost if its directory was not synced."""
    for seed in range(sized(small=60, large=200)):
        rng = random.Random(seed)
        disk = MemoryDisk()
        opened = open_node(disk)
        writer = write_sample_log(opened)
        acknowledged = writer.model
        fail_at(disk, rng.randrange(12))
        try:
            for _ in range(6):
                writer.write(900, 800, 700, term=9, hard_state=HardState(9, 1))
                acknowledged = writer.model
                opened.log.reserve()
        except PowerFailure:
            pass
        disk.fault = None
        disk.crash(rng, rng.choice(FATES))
        found = open_node(disk).contents()
        assert found in [acknowledged, *writer.possible]
        assert found.batches[: len(acknowledged.batches)] == acknowledged.batches


@pytest.mark.parametrize("fate", FATES)
def test_power_loss_anywhere_in_first_start(fate: Fate) -> None:
    """The next start succeeds with an empty log, and the store keeps the identity that it reported."""
    number = 0
    while True:
        disk = WatchedDisk()
        complete = start_until_it_fails(disk, number)
        disk.crash(random.Random(number), fate)
        opened = open_node(disk, seed=2)
        assert opened.contents() == Model()
        assert opened.directory.identity.incarnation in ((2,) if complete else (1, 2))
        writer = Writer(opened.log)
        writer.write(10, hard_state=HardState(1, 1))
        disk.crash(random.Random(number), "lost")
        assert open_node(disk, seed=3).contents() == writer.model
        if complete:
            break
        number += 1
    assert number > 15, "there are many places to fail at"


@pytest.mark.parametrize("fate", FATES)
def test_incarnation_never_decreases(fate: Fate) -> None:
    """The power fails at any change of a start.

    A number of starts that was reported is never used again, and the directory stays usable.
    """
    files, model = closed_directory()
    number = 0
    complete = False
    while not complete:
        disk = disk_of(files)
        shown = 1
        for life in range(4):
            complete = start_until_it_fails(disk, number, seed=life)
            shown += complete
            disk.crash(random.Random(number * 10 + life), fate)
            opened = open_node(disk, seed=9)
            assert opened.directory.identity.incarnation > shown
            shown = opened.directory.identity.incarnation
            assert opened.contents() == model
            disk.crash(random.Random(life), "lost")
        number += 1
    assert number > 8


def torn_directory(seed: int) -> tuple[WatchedDisk, list[Model]]:
    """Return a disk after a power failure in a truncation, a rotation or a group, and the states that its log may have."""
    rng = random.Random(seed)
    disk = WatchedDisk()
    opened = open_node(disk)
    writer = write_sample_log(opened)
    fail_at(disk, rng.randrange(20))
    try:
        writer.write(*[rng.choice([20, 700])] * 5, truncate_after=rng.randrange(9, 28), term=9)
        writer.write(900, 800, 900, 800, 900, term=9)
        writer.write(20, 30, term=9)
    except PowerFailure:
        pass
    disk.fault = None
    disk.crash(rng, "torn")
    return disk, writer.possible


@pytest.mark.parametrize("seed", marked(range(80), slow_from=12, release_from=20))
def test_repeated_power_loss_during_repair(seed: int) -> None:
    """The power fails at every change of the start that repairs the log, one after the other on one disk.

    The result is always the same.
    """
    disk, possible = torn_directory(seed)
    rng = random.Random(seed)
    found: Model | None = None
    number = 0
    while not start_until_it_fails(disk, number, seed=number):
        disk.crash(rng, rng.choice(FATES))
        copy = open_node(disk_of(files_of(disk)))
        assert copy.contents() in possible
        assert found in (None, copy.contents()), "what one start found is what the next one finds"
        found = copy.contents()
        number += 1
    disk.crash(rng, "lost")
    opened = open_node(disk)
    assert opened.contents() in possible
    assert found in (None, opened.contents())
    writer = Writer(opened.log, opened.contents())
    writer.write(700, 600, 500, term=10)
    disk.crash(rng, "lost")
    assert open_node(disk).contents() == writer.model


def test_open_syncs_writes_of_killed_process() -> None:
    """The kernel still has a group that was never synced. The start uses it, so it syncs it first."""
    disk = MemoryDisk()
    opened = open_node(disk)
    fail_at(disk, 1)
    with pytest.raises(PowerFailure):
        opened.log.write([Persist(1, None, HardState(3, 2), (batch(1, 3), batch(2, 3)), 0)])
    disk.fault = None
    disk.process_died()
    held = Model([batch(1, 3), batch(2, 3)], HardState(3, 2))
    assert open_node(disk).contents() == held
    disk.crash(random.Random(1), "lost")
    assert open_node(disk).contents() == held


@pytest.mark.parametrize("fate", ["lost", "killed"])
def test_repaired_data_is_marked_as_synced(fate: Fate | Literal["killed"]) -> None:
    """The start synced the end of the log, and no write follows. Later damage there must not be truncated as a torn tail."""
    disk = WatchedDisk()
    writer = Writer(open_node(disk).log)
    writer.write(100, 110)
    writer.write(120, 130)
    if fate == "killed":
        disk.process_died()
    else:
        disk.crash(random.Random(1), fate)
    assert open_node(disk).contents() == writer.model
    disk.crash(random.Random(1), "lost")
    name = segments_of(disk)[-1]
    last = [span for span in record_spans(files_of(disk)[name]) if span.type == RecordType.BATCH][-1]
    disk.flip(name, last.offset + 40)
    with pytest.raises(StorageError, match=f"{name} at offset {last.offset:,}: damaged"):
        open_node(disk)


def test_sync_mark_is_written_after_its_data() -> None:
    """The power fails while a start writes its mark. If only the mark was on disk, a torn tail would be reported as damage."""
    for seed in range(12):
        disk = MemoryDisk()
        opened = open_node(disk)
        fail_at(disk, 1)
        with suppress(PowerFailure):
            opened.log.write([Persist(1, None, None, (batch(1, size=3_000),), 0)])
        disk.fault = None
        disk.process_died()
        writes = 0

        def fail(what: str, name: str) -> None:
            nonlocal writes
            writes += (what, name) == ("pwrite", "000000000001.log")
            if writes == 2 and what == "sync":
                raise PowerFailure

        disk.fault = fail
        with suppress(PowerFailure):
            open_node(disk)
        disk.fault = None
        disk.crash(random.Random(seed), "torn")
        assert [one.first_index for one in open_node(disk).contents().batches] == [1]


def test_starts_after_crashes_do_not_fill_the_log() -> None:
    """If a mark already covers the data, a start writes no other record."""
    disk = WatchedDisk()
    opened = open_node(disk)
    Writer(opened.log).write(10)
    name = segments_of(disk)[0]
    sizes = []
    for _ in range(3):
        disk.crash(random.Random(1), "lost")
        open_node(disk)
        sizes.append(len(record_spans(files_of(disk)[name])))
    assert sizes == [2, 2, 2]


def test_unsynced_data_is_not_reported_as_corruption() -> None:
    """A start uses the data of a killed process and continues to write.

    Then the power fails, and only the newer write is on disk.
    """
    disk = MemoryDisk()
    opened = open_node(disk)
    fail_at(disk, 1)
    with pytest.raises(PowerFailure):
        opened.log.write([Persist(1, None, None, (batch(1, size=2_000),), 0)])
    disk.fault = None
    disk.process_died()
    opened = open_node(disk)
    fail_at(disk, 1)
    with pytest.raises(PowerFailure):
        opened.log.write([Persist(2, None, None, (batch(2, size=1_000),), 0)])
    disk.fault = None
    disk.crash(random.Random(1), "kept")
    assert [one.first_index for one in open_node(disk).contents().batches] == [1, 2]


def test_open_syncs_segment_name() -> None:
    """The process was killed between the rename and its sync.

    After a start, a write and a power failure, no written data is lost.
    """
    disk = WatchedDisk()
    log, _ = open_log(disk, segment_bytes=SEGMENT_BYTES)
    writer = Writer(log)
    writer.fill()

    def kill(what: str, name: str) -> None:
        if what == "sync_dir":
            raise PowerFailure

    disk.fault = kill
    with pytest.raises(PowerFailure):
        writer.write(10)
    disk.fault = None
    disk.process_died()
    assert len(segments_of(disk)) == 2
    log, recovered = open_log(disk, segment_bytes=SEGMENT_BYTES)
    writer = Writer(log, contents(log, recovered))
    writer.write(20)
    disk.crash(random.Random(1), "lost")
    log, recovered = open_log(disk, segment_bytes=SEGMENT_BYTES)
    assert contents(log, recovered) == writer.model


def test_open_syncs_footer() -> None:
    """The process was killed between the footer and its sync.

    After a start, a write and a power failure, the footer must be there, because opening reads only footers.
    """
    disk = WatchedDisk()
    opened = open_node(disk)
    writer = Writer(opened.log)
    writer.fill()
    first, second = "000000000001.log", "000000000002.log"

    def kill(what: str, name: str) -> None:
        if what == "sync" and second in disk.names:
            raise PowerFailure

    disk.fault = kill
    with pytest.raises(PowerFailure):
        writer.write(10)
    disk.fault = None
    disk.process_died()
    assert record_spans(files_of(disk)[first])[-1].type == RecordType.FOOTER
    opened = open_node(disk)
    writer = Writer(opened.log, opened.contents())
    writer.fill()
    writer.write(10)
    disk.crash(random.Random(1), "lost")
    for name in (first, second):
        assert record_spans(files_of(disk)[name])[-1].type == RecordType.FOOTER
    assert open_node(disk).contents() == writer.model


def test_torn_tail_is_erased_before_next_write() -> None:
    """The start erases all data that could be read as a record later: complete records after a torn one, and
    bytes that look like the start of a record.
    """
    disk = WatchedDisk()
    opened = open_node(disk)
    writer = Writer(opened.log)
    writer.write(10)
    name = segments_of(disk)[0]
    salt = files_of(disk)[name][12:16]
    end = record_spans(files_of(disk)[name])[-1].end
    durable = disk.names[name].durable
    durable[end + 500 : end + 504] = salt
    durable[end + 2_000 : end + 2_004] = salt
    disk.crash(random.Random(1), "lost")
    opened = open_node(disk)
    assert opened.contents() == writer.model
    disk.crash(random.Random(1), "lost")
    data = files_of(disk)[name]
    mark = record_spans(data)[-1]
    assert (mark.type, mark.offset) == (RecordType.MARK, end)
    assert not any(data[mark.end :])


def test_nothing_is_repaired_in_a_log_that_is_refused() -> None:
    """The newest segment has a torn tail, and an older one is damaged. The tail stays for an investigation."""
    disk = WatchedDisk()
    opened = open_node(disk)
    writer = write_sample_log(opened)
    opened.log.write(
        [Persist(9, None, None, tuple(batch(writer.model.last_index + n, 9) for n in (1, 2)), 0)]
    )
    disk.crash(random.Random(1), "lost")
    newest, older = segments_of(disk)[-1], segments_of(disk)[-2]
    torn = record_spans(files_of(disk)[newest])[-2]
    disk.flip(newest, torn.offset + 40)
    assert open_node(disk_of(files_of(disk))).contents() == writer.model
    disk.flip(older, record_spans(files_of(disk)[older])[0].offset + 40)
    before = files_of(disk)
    with pytest.raises(StorageError, match=f"/disk/{older} at offset"):
        open_node(disk)
    assert files_of(disk) == before
