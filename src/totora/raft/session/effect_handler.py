"""`EffectHandler`: what the engine requests from its owner, for example a node on asyncio or the simulator."""

from collections.abc import Sequence
from typing import Protocol

from ...types import LogIndex, NodeId, RoleName, Term
from ..core import effects as fx
from ..core.configuration import Configuration, Member
from ..core.effects import Persist
from ..core.messages import Message, Report
from ..core.summary import Snapshot
from .forwarded import ClientKey
from .snapshots import SnapshotHandler


class EffectHandler(SnapshotHandler, Protocol):
    """Carries out the effects of the engine. Its methods must not call back into the engine."""

    def send_client(self, client: ClientKey, message: Message) -> None: ...

    def write(self, group: Sequence[Persist]) -> None:
        """Write a group of changes to stable storage, then call `Engine.written`."""
        ...

    def read_entries(self, effect: fx.ReadEntries) -> None:
        """Read entries from storage, then call `Engine.entries_read`."""
        ...

    def take_snapshot(self, due: fx.SnapshotDue) -> None:
        """Take a snapshot, then call `Engine.snapshotted` or `Engine.snapshot_failed`."""
        ...

    def install(self, snapshot: Snapshot) -> None: ...

    def compact(self, base_index: LogIndex) -> None: ...

    def committed(self, commit_index: LogIndex) -> None: ...

    def became(self, role: RoleName, term: Term, leader_id: NodeId | None) -> None: ...

    def rolled_back(self, peer: NodeId, why: str) -> None:
        """Report that a peer runs with an old copy of its data directory. `why` describes the evidence."""
        ...

    def reported(self, peer: NodeId, report: Report) -> None:
        """Handle a peer's report on its state, health or release, or its message about a SQL statement."""
        ...

    def reconfigured(self, configuration: Configuration, link_peers: Sequence[Member]) -> None: ...
