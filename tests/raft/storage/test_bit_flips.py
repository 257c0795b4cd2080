"""Tests that flip any single bit of a data directory.

The node returns all acknowledged data, or an error names the damaged position.
"""

import random
from collections.abc import Callable

import pytest

from tests.machinery.marks import marked
from tests.raft.storage.directory import (
    Opened,
    WatchedDisk,
    closed_directory,
    disk_of,
    files_of,
    open_node,
    record_spans,
    segments_of,
    write_sample_log,
)
from tests.raft.storage.model import Model, batch
from totora.errors import ConfigurationError, StorageError
from totora.raft.core.effects import HardState, Persist
from totora.raft.storage.record import RecordType
from totora.sim.env.disk import MemoryDisk

FILES, MODEL = closed_directory()
SEGMENTS = segments_of(FILES)
NEWEST = SEGMENTS[-1]
SEALED = SEGMENTS[0]


def flipped(files: dict[str, bytes], name: str, offset: int, bit: int = 0) -> WatchedDisk:
    disk = disk_of(files)
    disk.flip(name, offset, bit)
    return disk


def read_all(disk: MemoryDisk) -> Model | str:
    """Open the directory and return its complete content, or the error."""
    try:
        opened: Opened = open_node(disk)
        found = opened.contents()
        damage = list(opened.log.verify())
    except (StorageError, ConfigurationError) as error:
        return str(error)
    return str(damage[0]) if damage else found


def any_bit(rng: random.Random, files: dict[str, bytes]) -> tuple[str, int, int]:
    """Return a random bit, usually of a byte that is not zero."""
    while True:
        name = rng.choice(sorted(files))
        offset = rng.randrange(len(files[name]))
        if files[name][offset] or rng.random() < 0.02:
            return name, offset, rng.randrange(8)


@pytest.mark.parametrize("part", marked(range(20), slow_from=4))
def test_flip_after_clean_close_is_harmless_or_detected(part: int) -> None:
    """The mark of a clean shutdown proves that all data before it is on stable storage.

    Therefore no flipped bit looks like a torn tail.
    """
    rng = random.Random(part)
    for _ in range(150):
        name, offset, bit = any_bit(rng, FILES)
        outcome = read_all(flipped(FILES, name, offset, bit))
        assert outcome == MODEL or str(outcome).startswith("/disk/"), f"{name} at {offset}, bit {bit}"


def crashed_directory() -> tuple[dict[str, bytes], Model, list[Model]]:
    """Return a directory after a crash that follows a group of three writes.

    Also return the content of the log, and its states after each part of the group.
    """
    disk = WatchedDisk()
    opened = open_node(disk)
    writer = write_sample_log(opened)
    before = model = writer.model
    group = []
    stages = [before]
    for n, hard_state in enumerate((None, HardState(9, 2), None)):
        write = Persist(100 + n, None, hard_state, (batch(model.last_index + 1, 9, size=30 + n),), 0)
        group.append(write)
        stages += model.stages(write)
        model = stages[-1]
    opened.log.write(group)
    disk.crash(random.Random(1), "lost")
    return files_of(disk), model, stages


@pytest.mark.parametrize("part", marked(range(20), slow_from=4))
def test_flip_after_crash_is_detected_except_in_last_group(part: int) -> None:
    """Damage in the last group of writes looks like a torn tail, because no record proves yet that the group was synced.

    In this case the log keeps the part of the group before the damage and all writes before the group. Damage anywhere else
    is detected.
    """
    files, model, stages = CRASHED
    records = record_spans(files[NEWEST])
    last_group = [span for span in records if span.synced == records[-1].synced]
    assert len(last_group) == 4
    rng = random.Random(part)
    flips = [any_bit(rng, files) for _ in range(110)]
    start, end = last_group[0].offset, last_group[-1].end
    flips += [(NEWEST, rng.randrange(start, end), rng.randrange(8)) for _ in range(40)]
    for name, offset, bit in flips:
        outcome = read_all(flipped(files, name, offset, bit))
        if outcome == model or isinstance(outcome, str):
            assert outcome == model or str(outcome).startswith("/disk/"), "it is named"
            continue
        assert name == NEWEST, f"{name} at {offset}, bit {bit}"
        assert start <= offset < end, f"{name} at {offset}, bit {bit}"
        assert outcome in stages
        damaged = next(span for span in last_group if span.offset <= offset < span.end)
        kept = [span for span in last_group if span.offset < damaged.offset]
        batches = [span for span in kept if span.type == RecordType.BATCH]
        assert len(outcome.batches) == len(stages[0].batches) + len(batches), "all before the flip is there"


CRASHED = crashed_directory()


def test_next_write_protects_last_group() -> None:
    """Every record after the group proves that the group was synced."""
    files, _, _ = CRASHED
    group = [
        span for span in record_spans(files[NEWEST]) if span.synced == record_spans(files[NEWEST])[-1].synced
    ]
    offset = group[1].offset + 40
    assert isinstance(read_all(flipped(files, NEWEST, offset)), Model)
    ends: list[Callable[[Opened], object]] = [
        lambda opened: opened.close(),
        lambda opened: opened.log.write([Persist(1, None, HardState(10, None), (), 0)]),
    ]
    for end in ends:
        disk = disk_of(files)
        end(open_node(disk))
        outcome = read_all(flipped(files_of(disk), NEWEST, offset))
        assert isinstance(outcome, str)
        assert f"/disk/{NEWEST} at offset {group[1].offset:,}: damaged" in outcome


def test_torn_record_proves_earlier_sync() -> None:
    """The body of the newest batch is torn but its header is intact. The header proves which data was synced before it."""
    disk = MemoryDisk()
    opened = open_node(disk)
    opened.log.write([Persist(1, None, None, (batch(1),), 0)])
    opened.log.write([Persist(2, None, None, (batch(2, size=900),), 0)])
    disk.crash(random.Random(1), "lost")
    first, second = record_spans(files_of(disk)[SEALED])
    disk.flip(SEALED, second.end - 5)
    assert open_node(disk_of(files_of(disk))).contents() == Model([batch(1)])
    disk.flip(SEALED, first.end - 5)
    with pytest.raises(StorageError) as raised:
        open_node(disk)
    assert raised.value.offset == first.offset
