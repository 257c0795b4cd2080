"""A simple in-memory model of a log, with which the tests compare the write-ahead log."""

import random
from dataclasses import dataclass, field

from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.core.configuration import Configuration, Member
from totora.raft.core.effects import HardState, Persist
from totora.raft.core.log import Recovered
from totora.raft.core.summary import LogSummary
from totora.raft.storage.recovery import Kept
from totora.raft.storage.wal import WriteAheadLog
from totora.sim.env.disk import MemoryDisk

STORE_ID = b"s" * 16
CONFIGURATION = Configuration((Member(1, "127.0.0.1", 1), Member(2, "127.0.0.1", 2)), frozenset((1, 2)))


def open_log(
    disk: MemoryDisk, seed: int = 1, segment_bytes: int = 16 << 10
) -> tuple[WriteAheadLog, Recovered]:
    log = WriteAheadLog(
        disk,
        random.Random(seed),
        store_id=STORE_ID,
        configuration=CONFIGURATION,
        segment_bytes=segment_bytes,
        may_create=True,
    )
    return log, log.recover()


def check_integrity(disk: MemoryDisk, kept: Kept | None = None, store_id: bytes = STORE_ID) -> None:
    """Check that a read-only scan of the whole log finds no damage.

    kept: the newest valid snapshot.
    """
    if not disk.names:
        return
    log = WriteAheadLog(
        disk,
        random.Random(1),
        store_id=store_id,
        configuration=CONFIGURATION,
        segment_bytes=1,
        may_create=True,
    )
    log.inspect(kept)
    assert [str(damage) for damage in log.verify()] == []


def batch(
    first_index: int, term: int = 1, count: int = 1, size: int = 16, *, session: int = 0, sequence: int = 0
) -> Batch:
    payloads = [b"%d.%d." % (first_index + n, term) + b"x" * size for n in range(count)]
    return Batch.build(
        Kind.ENTRIES, term, first_index, count, join_payloads(payloads), session=session, sequence=sequence
    )


@dataclass
class Model:
    """The content of a correct log after some writes."""

    batches: list[Batch] = field(default_factory=list)
    hard_state: HardState = field(default_factory=HardState)

    def stages(self, write: Persist) -> list[Model]:
        """Return the states that the log has during a write, in order. Each part of the write is a separate record."""
        stages = []
        batches, hard_state = self.batches, self.hard_state
        if write.truncate_after is not None:
            batches = [kept for kept in batches if kept.last_index <= write.truncate_after]
            stages.append(Model(batches, hard_state))
        hard_state = write.hard_state or hard_state
        ends = range(len(write.batches) + 1)
        return stages + [Model([*batches, *write.batches[:end]], hard_state) for end in ends]

    @property
    def last_index(self) -> int:
        return self.batches[-1].last_index if self.batches else 0

    @property
    def last_term(self) -> int:
        return self.batches[-1].term if self.batches else 0


def contents(log: WriteAheadLog, recovered: Recovered) -> Model:
    """Read the complete content of a reopened log from the disk."""
    batches: list[Batch] = []
    next_index = recovered.base_index + 1
    while next_index <= recovered.last_index:
        batches += log.read(next_index, recovered.last_index, 4_096)
        next_index = batches[-1].last_index + 1
    return Model(batches, recovered.hard_state)


def check_summary(recovered: Recovered, model: Model, kept: list[Batch] | None = None) -> None:
    """Check that the summary from footers and records is equal to a summary of the complete log.

    kept: the batches that are still in the log.
    """
    kept = model.batches if kept is None else kept
    fresh = LogSummary(CONFIGURATION)
    for one in model.batches:
        fresh.append(one)
    fresh.settle(recovered.commit_index)
    found = recovered.summary
    assert (found.last_user_index, found.last_user_term) == (fresh.last_user_index, fresh.last_user_term)
    assert found.encode() == fresh.encode()
    runs: list[tuple[int, int]] = []
    for one in kept:
        if not runs or runs[-1][1] != one.term:
            runs.append((one.first_index, one.term))
    assert recovered.runs == runs
    if recovered.tail:
        assert recovered.tail == model.batches[-len(recovered.tail) :]
