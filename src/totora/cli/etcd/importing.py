"""The part of `totora restore` that makes a member of a new cluster from a snapshot of etcd."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ...classes.node.apply.local import LocalObjects
from ...classes.objects import Objects
from ...etcd.api import Etcd
from ...etcd.snapshots.importing import load
from ...facade.machine_api import codec_of
from ...offline.first_state import write_first_state
from ...raft.storage.segment import opened
from ...raft.system.disk import RealDisk
from ...rules import Rule
from ...types import Address, NodeId
from ..support.progress import Progress
from ..support.text import count
from .served_objects import served_objects

_NEEDED_RULES: Final = Rule.ETCD_PEER_URLS.value
"""The feature level with which an imported cluster begins: the latest that has changed the content of its state.

With the highest level of this release, members could neither form one cluster with those of the previous release, nor
go back to it.
"""


@dataclass(frozen=True, slots=True)
class Contents:
    """A summary of what a snapshot of etcd contains.

    compacted: the first revision that can be read, or None if there was no compaction.
    """

    revision: int
    compacted: int | None
    keys: int
    leases: int
    users: int
    roles: int
    auth_enabled: bool
    size_bytes: int


class Imported:
    """A snapshot of etcd that was checked and read. The arguments and errors are those of `load`."""

    def __init__(self, file: Path, *, bump: int, verify: bool) -> None:
        self._file, self._progress = file, Progress()
        etcd = Etcd()
        self._objects, store = Objects(served_objects(etcd)), etcd.machine
        with opened(RealDisk(str(file.parent), read_only=True), file.name) as source:
            self._digest = load(store, str(file), source, bump=bump, verify=verify, report=self._progress)
        rights = store.rights
        self.contents = Contents(
            revision=store.latest,
            compacted=None if store.oldest < 0 else store.oldest,
            keys=len(store.live),
            leases=len(store.granted),
            users=len(rights.users),
            roles=len(rights.roles),
            auth_enabled=rights.is_enabled,
            size_bytes=sum(len(each.data) for part in (store.live, store.past) for each in part.values()),
        )

    def write(self, data: Path, id: NodeId, nodes: Mapping[NodeId, Address], token: str = "") -> None:
        """Create the data directory of a member. Members form one cluster if they have the same file, nodes and token."""
        contents, signature = self.contents, self._objects.signature
        # Begin the log at the index that equals etcd's revision.
        # After a restore, `Store.skip_numbers` derives an unused revision from the index, which must not be lower.
        write_first_state(
            data,
            id,
            nodes,
            LocalObjects(self._objects, codec_of(None, signature), signature),
            _NEEDED_RULES,
            contents.revision,
            self._digest + token.encode(errors="surrogateescape"),
            lambda size_bytes: self._progress(
                "writing the data directory", size_bytes / (contents.size_bytes or 1)
            ),
        )

    def lines(self) -> list[str]:
        """Return the lines that describe the content of the snapshot to the user."""
        found = self.contents
        history = "its whole history" if found.compacted is None else f"history from {found.compacted:,} on"
        counts = count(found.leases, "lease"), count(found.users, "user"), count(found.roles, "role")
        return [
            f"{self._file} is a snapshot of etcd: {count(found.keys, 'key')}, {', '.join(counts)}",
            f"the store continues at revision {found.revision:,}, with {history}, and has {count(found.size_bytes, 'byte')}",
        ]
