"""Turns a backup into the data directory of a new cluster, which begins with one node and all data of the backup.

    verify -> snapshot, log, configuration of the new cluster, skipped indexes -> IDENTITY

IDENTITY is written last, because no node starts without it.

The new cluster has its own ID, so it is independent of the cluster that was copied, which may still be running. The log and the
snapshot do not contain the old ID, because a node that joins takes the ID from there. The next entry gets an index that the old
cluster never reached (`raft.core.skipping`).
"""

from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import dropwhile, takewhile
from typing import Final

import msgspec

from ..errors import ConfigurationError
from ..ports import Disk
from ..raft.core.batch import Batch, Kind, join_payloads
from ..raft.core.configuration import REMOVED_MAX, Configuration, Member
from ..raft.core.effects import Base, HardState, Persist
from ..raft.core.environments import ANY, Note, encode_configuration, note_in
from ..raft.core.skipping import resume_index, skip
from ..raft.core.summary import LogSummary, Snapshot
from ..raft.storage.audit import AuditFile
from ..raft.storage.checkpoints import CheckpointFiles, state_of
from ..raft.storage.identity import FORMAT_VERSION, IDENTITY, LOCK, Identity, _Member, _write, _written
from ..raft.storage.segment import named
from ..raft.storage.snapshots import SnapshotFiles
from ..raft.storage.wal import WriteAheadLog
from ..schema.entry_types import EntryTypes
from ..types import Address, LogIndex, NodeId, Random, Term
from .backup import Backup
from .backup_format import BackupContents

GROUP_BYTES: Final = 4 << 20
"""Batches are written and synced in groups of about this size."""


@dataclass(frozen=True, slots=True)
class RestorePlan:
    """The planned restore of a backup: node `node_id` at `address` becomes the only member of a new cluster.

    account: the part of the backup that is restored.
    engine: the build of SQLite that may compute the values which the backup lacks, or empty if it has no saved rows.
        The node refuses to compute them with another build.
    accepts_replay: the node may execute the old commands with another Python or SQLite than they have run with.
    """

    account: BackupContents
    node_id: NodeId
    address: Address
    engine: str = ""
    accepts_replay: bool = False


def plan(
    backup: Backup, node_id: NodeId, address: Address | None = None, index: LogIndex | None = None
) -> RestorePlan:
    """Verify the backup and return what `restore` would do. Nothing is changed.

    address: the address of the node. Default: its address in the backup.
    index: the last entry to keep, which is not before the snapshot. Default: all.

    Raises StorageError for damage, and ConfigurationError if the address is neither given nor in the backup.
    """
    account = backup.verify()
    member = account.summary.configuration.member(node_id)
    if address is None and member is None:
        listed = ", ".join(str(each.id) for each in account.summary.configuration.members)
        raise ConfigurationError(
            f"{backup.path} knows the members {listed}, and not node {node_id}: give its address too"
        )
    if address is None:
        assert member is not None, "a known node has an address"
        address = member.address
    return RestorePlan(account if index is None else _part_of(backup, account, index), node_id, address)


def _part_of(backup: Backup, whole: BackupContents, index: LogIndex) -> BackupContents:
    """Return a description of the backup as if it ended with the entry at `index`.

    The leader logs the effects of a command before its call. If the call is cut off, those effects are ignored, as
    after a crash of the leader.
    """
    snapshot, checkpoint = backup.details.snapshot, backup.details.checkpoint
    summary = LogSummary(Configuration.unknown()) if snapshot is None else backup.snapshot()[0]
    term, batches, entries = 0 if snapshot is None else snapshot.last_included_term, 0, 0
    for batch in _batches_upto(backup, index):
        summary.append(batch)
        summary.settle(batch.last_index)
        term, batches = batch.term, batches + 1
        entries += batch.count if batch.kind == Kind.ENTRIES else 0
    if checkpoint is not None and checkpoint.last_included_index > index:
        checkpoint = None
    details = msgspec.structs.replace(backup.details, index=index, term=term, checkpoint=checkpoint)
    return replace(whole, details=details, batches=batches, entries=entries, summary=summary)


def _batches_upto(backup: Backup, index: LogIndex) -> Iterator[Batch]:
    return (
        batch.upto(index) for batch in takewhile(lambda each: each.first_index <= index, backup.batches())
    )


def restore(
    backup: Backup, wanted: RestorePlan, disk: Disk, random: Random, segment_bytes: int, now_ns: int
) -> None:
    """Create the data directory from a verified backup. It must be empty or missing. If this fails, it is empty again.

    now_ns: the time since 1970.

    Raises ConfigurationError, StorageError, OSError.
    """
    with _new_directory(disk):
        _fill(backup, wanted, disk, random, segment_bytes, now_ns)


def start_from_snapshot(
    disk: Disk,
    random: Random,
    segment_bytes: int,
    node_id: NodeId,
    base: Base,
    parts: Iterable[bytes],
    types: EntryTypes,
) -> None:
    """Create the data directory for a member of a new cluster that begins with a snapshot and an empty log.

    The directory must be empty or missing. Unlike `restore`, this skips no indexes.

    base: the position and the summary of the snapshot, which are the same on all members.
    parts: its content.
    """
    store_id, configuration = random.getrandbits(128).to_bytes(16, "big"), base.summary.configuration
    identity = Identity(
        format=FORMAT_VERSION,
        node_id=node_id,
        store_id=store_id.hex(),
        incarnation=1,
        fingerprint=types.fingerprint.hex(),
        schemas=types.catalog.encode(),
        nodes=_written(configuration.members),
    )
    with _new_directory(disk):
        SnapshotFiles(disk).begin(base.index, base.term, base.summary.encode()).write_all(parts)
        with _new_log(disk, random, store_id, identity.configuration, segment_bytes) as log:
            log.write([Persist(1, None, HardState(base.term, None), (), base.index, base)])
        with named(disk, IDENTITY):
            _write(disk, identity)


@contextmanager
def _new_log(
    disk: Disk, random: Random, store_id: bytes, founders: Configuration, segment_bytes: int
) -> Generator[WriteAheadLog]:
    log = WriteAheadLog(
        disk, random, store_id=store_id, configuration=founders, segment_bytes=segment_bytes, may_create=True
    )
    try:
        log.recover()
        yield log
    finally:
        log.close()


@contextmanager
def _new_directory(disk: Disk) -> Generator[None]:
    """Lock a directory that is empty or missing. After an error in the block, it is empty again."""
    disk.prepare()
    try:
        lock = disk.lock(LOCK, directory=True)
    except BlockingIOError:
        raise ConfigurationError(f"{disk.path} is in use: give another directory") from None
    try:
        if disk.list() != [LOCK]:
            raise ConfigurationError(f"{disk.path} is not empty: give another directory")
        try:
            yield
        except BaseException:
            for name in disk.list():
                if name == LOCK:
                    continue
                with suppress(OSError):
                    disk.remove(name)
            raise
    finally:
        lock.release()


def _fill(
    backup: Backup, wanted: RestorePlan, disk: Disk, random: Random, segment_bytes: int, now_ns: int
) -> None:
    details, (host, port) = wanted.account.details, wanted.address
    store_id, cluster_id = (random.getrandbits(128).to_bytes(16, "big") for _ in range(2))
    member = Member(wanted.node_id, host, port, store_id)
    single_member = _single_member(wanted.account.summary.configuration, member, cluster_id)
    base = _keep_states(backup, wanted.account, disk, single_member)
    batches = _batches_upto(backup, details.index)
    if base is not None:
        batches = dropwhile(lambda batch: batch.last_index <= base.index, batches)
    founders = Configuration((Member(wanted.node_id, host, port),), frozenset((wanted.node_id,)))
    with _new_log(disk, random, store_id, founders, segment_bytes) as log:
        _write_log(log, batches, base, single_member)
        note = Note(ANY, since_index=1) if wanted.accepts_replay else None
        first_batches = initial_batches(
            single_member, details.term + 1, details.index, wanted.account.summary, now_ns, note
        )
        # The entries are durable on the only voter, so they are committed.
        hard_state = HardState(details.term + 1, wanted.node_id)
        log.write([Persist(1, None, hard_state, first_batches, first_batches[-1].last_index)])
    if wanted.engine:
        AuditFile(disk).update(restore_engine=wanted.engine)
    identity = Identity(
        format=FORMAT_VERSION,
        node_id=wanted.node_id,
        store_id=store_id.hex(),
        incarnation=1,
        fingerprint=details.fingerprint.hex(),
        schemas=details.schemas,
        nodes=(_Member(wanted.node_id, host, port),),
    )
    with named(disk, IDENTITY):
        _write(disk, identity)


def _single_member(configuration: Configuration, single_member: Member, cluster_id: bytes) -> Configuration:
    """Return the configuration of the new cluster. All other members are listed as removed."""
    others = sorted(member.id for member in configuration.members if member.id != single_member.id)
    earlier = [id for id in configuration.removed if id not in configuration.demoted]
    gone = [id for id in (*earlier, *others) if id != single_member.id]
    return Configuration(
        (single_member,),
        frozenset((single_member.id,)),
        cluster_id=cluster_id,
        version=configuration.version + 1,
        removed=tuple(gone[-REMOVED_MAX:]),
        lease_ns=configuration.lease_ns,
    )


def initial_batches(
    single_member: Configuration,
    term: Term,
    last_index: LogIndex,
    summary: LogSummary,
    now_ns: int,
    note: Note | None = None,
) -> tuple[Batch, ...]:
    """Build the batches that follow a restored log: the configuration of the new cluster, then the skipped indexes.

    summary: the summary of the copy. Its version and its feature level stay in force, so that the state does not
        change.
    note: changes the environment of the old commands.

    If a crash leaves only some of them, the configuration is the first, so the log belongs to the new cluster.
    """
    version, rules = summary.machine_version, summary.rules
    body = join_payloads([encode_configuration(single_member, note)])
    first = Batch.build(
        Kind.CONFIGURATION, term, last_index + 1, 1, body, machine_version=version, rules=rules
    )
    end = resume_index(first.last_index, now_ns)
    return first, *skip(term, first.last_index + 1, end, version, rules)


def _keep_states(
    backup: Backup, account: BackupContents, disk: Disk, single_member: Configuration
) -> Base | None:
    """Write the backup's snapshot and checkpoint to the new directory.

    Returns the position after which the log begins, or None if the whole log is restored.
    """
    details = account.details
    snapshot, checkpoint = details.snapshot, details.checkpoint
    if checkpoint is not None:
        if details.checkpoint_replaces_log:
            summary = _part_of(backup, account, checkpoint.last_included_index).summary
            return _keep_snapshot(checkpoint, summary, state_of(backup.checkpoint()), disk, single_member)
        CheckpointFiles(disk).copy(checkpoint, backup.checkpoint())
    return None if snapshot is None else _keep_snapshot(snapshot, *backup.snapshot(), disk, single_member)


def _keep_snapshot(
    saved: Snapshot, summary: LogSummary, parts: Iterator[bytes], disk: Disk, single_member: Configuration
) -> Base:
    """Write a state to a snapshot with the ID of the new cluster. Nodes that join receive this snapshot."""
    index, term = saved.last_included_index, saved.last_included_term
    summary.configurations = [(entry_index, single_member) for entry_index, _ in summary.configurations[-1:]]
    summary.configuration = single_member
    SnapshotFiles(disk).begin(index, term, summary.encode()).write_all(parts)
    return Base(index, term, summary)


def _write_log(
    log: WriteAheadLog, batches: Iterable[Batch], base: Base | None, single_member: Configuration
) -> None:
    """Write the batches of a backup to the new log.

    Each configuration of the old cluster is replaced by that of the new one.
    """
    if base is not None:
        log.write([Persist(1, None, None, (), base.index, base)])
    group: list[Batch] = []
    size_bytes = 0
    for batch in batches:
        if batch.kind == Kind.CONFIGURATION:
            batch = batch.with_payloads([encode_configuration(single_member, note_in(batch))])
        group.append(batch)
        size_bytes += len(batch.data)
        if size_bytes >= GROUP_BYTES:
            _write_group(log, group)
            group, size_bytes = [], 0
    if group:
        _write_group(log, group)


def _write_group(log: WriteAheadLog, group: list[Batch]) -> None:
    log.write([Persist(1, None, None, tuple(group), group[-1].last_index)])
