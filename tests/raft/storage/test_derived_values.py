"""Every value that the log derives and stores equals a plain recomputation from its batches.

Random writes, snapshots, crashes and failed syncs, with small size limits. The checks read the files.
"""

import errno
import random
from contextlib import suppress

import msgspec
import pytest

from tests.machinery.marks import marked
from tests.raft.storage.compacted import base_of, check_log, take
from tests.raft.storage.crashing import CRASHES, crashes_before, end
from tests.raft.storage.directory import segments_of
from tests.raft.storage.model import CONFIGURATION, STORE_ID, Model, open_log
from tests.raft.storage.model import batch as batch_at
from totora.errors import StorageError
from totora.raft.core import summary
from totora.raft.core.batch import Batch, Kind, join_payloads
from totora.raft.core.effects import HardState, Persist
from totora.raft.core.summary import LogSummary, session_number
from totora.raft.storage import wal
from totora.raft.storage.record import RecordType, encode_record
from totora.raft.storage.recovery import valid_records
from totora.raft.storage.segment import FIRST_RECORD, Footer, opened, read_footer, read_header
from totora.raft.storage.snapshots import SnapshotFiles
from totora.raft.storage.wal import WriteAheadLog
from totora.sim.checks.plain_summary import PlainSummary
from totora.sim.env.disk import MemoryDisk


class Run:
    """One disk on which a log is started several times.

    logs: the batches of the log that ends with an entry, by its index and term.
    committed: the entries that the log was told are committed. If a crash loses one, another may take its index.
    """

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.disk = MemoryDisk()
        self.logs = {(0, 0): []}
        self.summaries = {(0, 0): PlainSummary()}
        self.committed = set()
        self.batches = []
        self.term = self.commit_index = self.time_ns = 0

    def start(self):
        self.files = SnapshotFiles(self.disk)
        self.files.open()
        self.log = WriteAheadLog(
            self.disk,
            self.random,
            store_id=STORE_ID,
            configuration=CONFIGURATION,
            segment_bytes=FIRST_RECORD + self.random.choice([0, 600, 2_000]),
            may_create=True,
            threshold=lambda _: self.random.choice([1, 3, 500, 1 << 20]),
        )
        found = self.log.recover(self.files.newest(pytest.fail))
        last = found.last_index, found.runs[-1][1] if found.runs else found.base_term
        self.batches, self.commit_index = self.logs[last], found.commit_index
        assert PlainSummary.of(found.summary) == self.summaries[last], "summary after a start"
        self.check_commit_index(found.commit_index, self.batches)
        check_log(self.log, found, Model(self.batches, found.hard_state))
        assert list(self.log.verify()) == [], "no damage"
        for extent in self.log._segments.extents[:-1]:
            file = self.disk.names[extent.name]
            assert file.durable[extent.end :] == file.data[extent.end :], "footers are durable"
        self.commit_index = max([0, *(each.last_index for each in self.batches if each in self.committed)])
        self.term += 1

    def append(self):
        choice, before = self.random.choice, Model(self.batches)
        kind = choice([Kind.ENTRIES] * 4 + [Kind.NOOP, Kind.CONFIGURATION])
        payloads = [bytes(choice([0, 200]))] * (choice([1, 3]) if kind == Kind.ENTRIES else 1)
        if kind == Kind.CONFIGURATION:
            payloads = [msgspec.structs.replace(CONFIGURATION, version=len(self.logs)).encode()]
        self.time_ns += choice([1, 1, summary.SESSION_IDLE_NS // 2])
        batch = Batch.build(
            kind,
            self.term,
            before.last_index + 1,
            len(payloads),
            join_payloads(payloads),
            session=session_number(choice(range(1, 6)), choice([0, 0, 1])),
            sequence=len(self.logs),
            leader_time_ns=self.time_ns,
            machine_version=self.term // 4,
            rules=choice(range(4)),
        )
        last = batch.last_index, batch.term
        self.logs[last] = self.batches = [*self.batches, batch]
        self.summaries[last] = self.summaries[before.last_index, before.last_term].after(batch)
        return batch

    def uncommitted_ends(self):
        return [each.last_index for each in self.batches if each.last_index > self.commit_index]

    def truncate(self):
        index = self.random.choice([self.commit_index, *self.uncommitted_ends()[:-1]])
        self.batches = up_to(self.batches, index)
        self.term += 1
        return index

    def commit(self, index):
        self.commit_index = index
        self.committed.update(up_to(self.batches, index))

    def next_write(self):
        rng = self.random
        index = self.truncate() if rng.random() < 0.3 else None
        batches = tuple(self.append() for _ in range(rng.choice([0, 1, 1, 4])))
        if rng.random() < 0.4:
            self.commit(rng.choice([self.commit_index, *self.uncommitted_ends()]))
        write = Persist(1, index, rng.choice([None, HardState(self.term)]), batches, self.commit_index)
        if rng.random() < 0.15:
            write.summary = LogSummary(CONFIGURATION)
            for batch in self.batches:
                write.summary.append(batch)
            write.summary.settle(self.commit_index)
        return write

    def compact(self):
        if self.commit_index:
            take(self.files, up_to(self.batches, self.commit_index), [])
            self.log.compact(self.commit_index)

    def install_snapshot(self):
        self.truncate()
        self.commit(self.append().last_index)
        take(self.files, self.batches, [])
        self.log.write([Persist(1, None, None, (), self.commit_index, base_of(self.batches))])

    def write(self):
        self.log.write([self.next_write() for _ in range(self.random.choice([1, 1, 3]))])

    def stop(self):
        self.commit(self.random.choice([self.commit_index, *self.uncommitted_ends()]))
        self.log.write([Persist(1, None, None, (), self.commit_index)])
        self.log.close()
        _, records, _ = self.read(segments_of(self.disk)[-1])
        assert not records or records[-1][0].type == RecordType.MARK, "mark after a clean stop"
        assert (records[-1][0].commit_index if records else 0) == self.commit_index, (
            "commit index after a clean stop"
        )

    def fail_some_syncs(self, operation, name):
        if operation == "sync" and self.random.random() < 0.2:
            raise OSError(errno.EIO, "Input/output error")

    def start_and_write(self):
        self.start()
        if self.random.random() < 0.3:
            self.disk.fault = self.fail_some_syncs
        with suppress(StorageError):
            for _ in range(self.random.choice([0, 1, 6])):
                self.random.choice([self.write] * 10 + [self.compact, self.install_snapshot])()
            if self.random.random() < 0.5:
                self.stop()

    def read(self, name):
        with opened(self.disk, name) as file:
            header = read_header(self.disk, name, file, STORE_ID)
            records, _ = valid_records(file.pread(file.size(), FIRST_RECORD), header)
            return header, records, read_footer(file, header)

    def check_commit_index(self, index, batches):
        assert index <= Model(batches).last_index, "commit index within the log"
        assert self.committed.issuperset(up_to(batches, index)), "commit index covers only committed entries"

    def check_segment(self, name):
        header, records, sealed = self.read(name)
        batches = self.logs[header.prev_log_index, header.prev_log_term]
        for record, batch in records:
            if batch is not None:
                batches = [*batches, batch]
            elif record.type == RecordType.TRUNCATION:
                batches = up_to(batches, record.truncate_after())
            self.check_commit_index(record.commit_index, batches)
        if sealed is not None:
            self.check_footer(sealed[0], up_to(batches, sealed[0].last_index))

    def check_footer(self, footer, batches):
        self.check_commit_index(footer.commit_index, batches)
        starts = {
            each.term: each.first_index for each in batches[::-1] if each.first_index >= footer.first_index
        }
        assert footer.runs == sorted((index, term) for term, index in starts.items()), "terms in a footer"
        if footer.summary:
            expected = self.summaries[footer.last_index, Model(batches).last_term]
            assert PlainSummary.of(LogSummary.decode(footer.summary)) == expected, "summary in a footer"


def up_to(batches, index):
    return [each for each in batches if each.last_index <= index]


@pytest.mark.parametrize("seed", marked(range(300), slow_from=60, release_from=120))
def test_derived_values_equal_recomputation(seed, monkeypatch):
    monkeypatch.setattr(summary, "SESSIONS_MAX", 3)
    monkeypatch.setattr(summary, "RUNS_MAX", 2)
    run = Run(seed)
    for _ in range(8):
        crashes_before(run.random.randrange(run.random.choice([15, 60, 400])), run.disk, run.start_and_write)
        end(run.disk, run.random.choice([*CRASHES, "killed"]), run.random)
        for name in segments_of(run.disk):
            run.check_segment(name)
    run.start()


@pytest.mark.parametrize(
    "kind", [RecordType.TRUNCATION, RecordType.HARD_STATE, RecordType.BATCH, RecordType.FOOTER]
)
def test_early_commit_index_of_old_release_is_limited(kind, monkeypatch):
    """A record claims entry 2 before it is written. After a crash, an old leader fills this index."""
    disk = MemoryDisk()
    log, _ = open_log(disk)
    write = Persist(1, None, None, (batch_at(1),), 0)
    if kind != RecordType.BATCH:
        log.write([write])
        write = Persist(1, None, HardState(1), (), 0)
    if kind == RecordType.TRUNCATION:
        log.write([Persist(1, None, None, (batch_at(2),), 0)])
        write = Persist(1, 1, None, (), 0)
    with monkeypatch.context() as patch:
        patch.setattr(wal, "encode_record", lambda *fields: encode_record(*fields[:-1], 2))
        patch.setattr(wal, "Footer", lambda first, last, _, *rest: Footer(first, last, 2, *rest))
        if kind == RecordType.FOOTER:
            log._rotate(0)
        else:
            log.write([write])
    log.write([Persist(1, None, None, (batch_at(2),), 0)])
    disk.process_died()
    _, found = open_log(disk)
    assert (found.commit_index, found.last_index) == (1, 2)
