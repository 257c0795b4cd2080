"""Opens the data directory and the log of a node, or a log in memory. This blocks, so `open_node` does it on the writer.

directory (lock, identity) -> snapshot (verified, restored) -> log (recovered) -> this start is counted -> the node may send
messages
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from ....config import SNAPSHOT_BYTES, UDP_BATCH_BYTES_MAX, Settings
from ....core.configuration import Configuration, Member
from ....core.log import Recovered
from ....core.summary import Snapshot
from ....core.version_numbers import program_of
from ....core.versions import known_here, require_known
from ....errors import ConfigurationError, StorageError
from ....machines.program.usability import Usability
from ....ports import Ports
from ....schema.catalog import Catalog
from ....schema.entry_types import NodeTypes
from ....storage.audit import AuditFile
from ....storage.checkpoints import CheckpointFiles, Labelled, state_of
from ....storage.identity import DataDirectory, open_directory, require_same_list
from ....storage.memory import MemoryDisk, MemoryStore
from ....storage.snapshots import SnapshotFiles
from ....storage.store import LogStore
from ....storage.wal import WriteAheadLog
from ....types import Address, NodeId, format_address
from ....wire.entries import EntryCodec
from ...system.worker import on_worker
from ..apply.machine_state import parts_of_machine
from ..apply.stored_values import StoredValues
from ..earlier_releases import batches_after, require_decodable
from .restoring import Origin, Restore, Restorer, index_of, with_audit


@dataclass(slots=True)
class Opened:
    """An open store, with its owner. `close` closes both.

    founders: the first members of the cluster, if this node knows them. types: the entry types, for handshakes.
    take_fingerprint, record_removal: see `DataDirectory`; blocking. must_decode: see `Surroundings`.
    warnings: damage that does no harm, for the operator.
    """

    store: LogStore
    recovered: Recovered
    store_id: bytes
    incarnation: int
    volatile: bool
    founders: Configuration
    close: Callable[[], None]
    snapshots: SnapshotFiles
    checkpoints: CheckpointFiles
    audit: AuditFile
    types: NodeTypes
    take_fingerprint: Callable[[bytes], None]
    record_removal: Callable[[], None]
    must_decode: bool = False
    warnings: list[str] = field(default_factory=list)
    origin: Origin = field(default_factory=Origin)

    @property
    def checkpoint(self) -> Snapshot | None:
        """The checkpoint that the state was restored from, if any."""
        return self.origin.checkpoint


async def open_node(
    ports: Ports,
    node_id: NodeId,
    nodes: Mapping[NodeId, Address],
    entries: EntryCodec[Any],
    settings: Settings,
    restore: Restore | None,
    *,
    join: bool,
) -> Opened:
    """Open everything on the writer. After an error, or if the caller is cancelled, nothing stays open.

    join: a node with a new directory waits to be added to a cluster.
    """
    configuration = Configuration.unknown()
    if not join:
        members = tuple(Member(id, host, port) for id, (host, port) in nodes.items())
        configuration = Configuration(members, frozenset(nodes))
    opened: list[Opened] = []

    def open_now() -> None:
        opened.append(open_store(ports, node_id, configuration, entries, settings, restore=restore))

    def close() -> None:
        for each in opened:
            each.close()

    try:
        await on_worker(ports.writer, open_now)
    except BaseException:
        try:
            # This runs after the opening, even if nobody waits for it any more.
            await on_worker(ports.writer, close)
        finally:
            close_workers(ports)
        raise
    return opened[0]


def close_workers(ports: Ports) -> None:
    ports.writer.close()
    ports.reader.close()
    ports.keeper.close()
    if ports.calls is not None:
        ports.calls.close()


def open_store(
    ports: Ports,
    node_id: NodeId,
    configuration: Configuration,
    entries: EntryCodec[Any],
    settings: Settings,
    *,
    restore: Restore | None = None,
) -> Opened:
    """Open everything, and restore the state machine from the newest intact snapshot. Raises ConfigurationError, StorageError."""
    if ports.disk is None:
        return _open_volatile(ports, configuration, entries)
    directory = open_directory(ports.disk, ports.random, node_id, configuration, entries.types)
    with ExitStack() as stack:
        stack.callback(directory.release)
        entries.stored = directory.identity.catalog
        files = _Files(directory, ports, settings, stack)
        recovered, must_decode = files.recovered, directory.must_decode
        _require_compatible(directory, recovered, settings)
        if must_decode:
            require_decodable(ports.disk.path, files.store, recovered, entries)
        usable = list(files.checkpoints.usable(recovered, files.warn))
        values = StoredValues() if restore is None else restore.values
        version = recovered.summary.machine_version
        _check_types(directory, version, settings, partial(files.logged_types, values, usable))
        origin = Origin() if restore is None else files.restore(restore, usable, entries.stored)
        if recovered.summary.configuration.cluster_id is None:
            require_same_list(ports.disk.path, directory.identity, configuration)
        directory.begin(
            version,
            values.checksums,
            partial(values.completed, summary=recovered.summary, execute_on=settings.execute_on),
            is_logged=values.found_catalog or not recovered.last_index,
        )
        entries.stored = directory.identity.catalog
        close = stack.pop_all().close
    identity = directory.identity
    recovered.was_added = identity.was_added
    return Opened(
        files.store,
        recovered,
        directory.store_id,
        identity.incarnation,
        False,
        identity.configuration,
        close,
        files.snapshots,
        files.checkpoints,
        files.audit,
        directory.node_types,
        directory.take_fingerprint,
        directory.record_removal,
        must_decode and recovered.last_index == 0,
        files.warnings,
        origin,
    )


class _Files:
    """Opens the saved states of a directory, and recovers its log. stack: closes the log."""

    def __init__(self, directory: DataDirectory, ports: Ports, settings: Settings, stack: ExitStack) -> None:
        self._disk = disk = directory.disk
        self.snapshots, self.checkpoints = SnapshotFiles(disk), CheckpointFiles(disk)
        self.snapshots.open()
        self.checkpoints.open()
        self.audit = AuditFile(disk)
        self.warnings = [str(damage) for damage in (*self.snapshots.damaged, *self.checkpoints.damaged)]
        kept = self.snapshots.newest(self.warn)
        self.store = WriteAheadLog(
            disk,
            ports.random,
            store_id=directory.store_id,
            configuration=directory.identity.configuration,
            segment_bytes=settings.segment_bytes,
            may_create=directory.identity.incarnation == 0,
            threshold=settings.threshold,
        )
        stack.callback(self.store.close)
        self.recovered = self.store.recover(kept)
        self.snapshots.log_needs_bytes = self.checkpoints.log_needs_bytes = self.store.missing_bytes

    def warn(self, damage: StorageError) -> None:
        self.warnings.append(str(damage))

    def logged_types(self, values: StoredValues, usable: list[Labelled]) -> Usability | None:
        """The types at the end of the log, see `StoredValues.logged_types`. usable: the checkpoints, newest first."""
        snapshot = self.recovered.snapshot
        base = max([snapshot, *(each.checkpoint for each in usable[:1])], key=index_of)
        pieces: Iterator[bytes] = iter(())
        if base is not None:
            pieces = (
                self.snapshots.parts(base) if base is snapshot else state_of(self.checkpoints.parts(base))
            )
        later = batches_after(self.store, index_of(base), self.recovered)
        return values.logged_types(parts_of_machine(pieces), later)

    def restore(self, machine: Restore, usable: list[Labelled], former: Catalog | None) -> Origin:
        """Restore the newest state, and check that the program can use the log after it. See `Restorer.restore_newest`."""
        recovered, snapshots, checkpoints = self.recovered, self.snapshots, self.checkpoints
        origin = Restorer(machine, recovered.snapshot, snapshots, checkpoints).restore_newest(usable, former)
        later = batches_after(self.store, index_of(origin.checkpoint or recovered.snapshot), recovered)
        machine.values.require_usable(self._disk.path, former, later)
        if origin.label is None:
            origin = origin._replace(label=checkpoints.overtaken_label(recovered.base_index, self.warn))
        if machine.has_snapshots:
            origin = with_audit(origin, self.audit.stored, recovered, snapshots.found(), checkpoints.found())
        if (newest := origin.skipped or origin.checkpoint) is not None:  # It contains only committed entries.
            recovered.commit_index = max(recovered.commit_index, newest.last_included_index)
            recovered.summary.settle(recovered.commit_index)
        return origin


def _check_types(
    directory: DataDirectory, version: int, settings: Settings, logged_types: Callable[[], Usability | None]
) -> None:
    """A catalog in the log overrules that of the directory. It is only read if the latter objects. Raises ConfigurationError."""
    try:
        directory.check_commands(version)
    except ConfigurationError:
        path, types, former = directory.disk.path, directory.types, directory.identity.catalog
        if former is None or (logged := logged_types()) is None:
            raise
        types.require_executable(path, version)
        for conflict in logged.conflicts_at_start(former, types.catalog, version):
            raise ConfigurationError(f"{path} holds data of another type: {conflict.text}") from None
        directory.correct_types(logged.corrected(former))
        if settings.execute_on == "all":  # Its additions need marks.
            directory.check_commands(version)


def _open_volatile(ports: Ports, configuration: Configuration, entries: EntryCodec[Any]) -> Opened:
    store = MemoryStore(configuration)
    return Opened(
        store,
        store.recover(),
        ports.random.getrandbits(128).to_bytes(16, "big"),
        1,
        True,
        configuration,
        store.close,
        SnapshotFiles(MemoryDisk()),
        CheckpointFiles(MemoryDisk()),
        AuditFile(MemoryDisk()),
        NodeTypes(entries.types.fingerprint, entries.types, takes_fingerprint=True),
        lambda fingerprint: None,
        lambda: None,
    )


def cannot_listen(bind: Address, error: OSError) -> ConfigurationError:
    advice = ""
    if error.errno == errno.EADDRINUSE:
        advice = "; does another node run there?"
    elif isinstance(error, socket.gaierror) or error.errno == errno.EADDRNOTAVAIL:
        advice = (
            ": if this machine does not have this address itself, pass `bind` (--bind) with one that it has"
        )
    return ConfigurationError(f"cannot listen on {format_address(bind)}: {error.strerror or error}{advice}")


def _require_compatible(directory: DataDirectory, recovered: Recovered, settings: Settings) -> None:
    """Raises ConfigurationError if the log has batches that are too large for the transport, or commands of a later version."""
    version, own = recovered.summary.machine_version, directory.types.version
    if program_of(version) > program_of(own):
        directory.check_commands(0, may_add=True)  # If a mark was deleted, this names the remedy.
    require_known(version, known_here(own))
    if settings.transport == "udp" and recovered.largest_batch_bytes > UDP_BATCH_BYTES_MAX:
        raise ConfigurationError(
            f"the log holds a batch of {recovered.largest_batch_bytes:,} bytes, udp carries "
            f"{UDP_BATCH_BYTES_MAX:,}: start this node with transport 'tcp', and the others too"
        )


def with_snapshots(settings: Settings, takes_snapshots: bool | None) -> Settings:
    """The settings for snapshots. By default a state machine takes them, and a log without one (None) does not."""
    if takes_snapshots is None:
        return settings
    if not takes_snapshots:
        return replace(settings, snapshot_bytes=None, snapshot_s=None)
    return replace(settings, snapshot_bytes=settings.snapshot_bytes or SNAPSHOT_BYTES)
