"""`KeptLog`: checks that nodes without a state machine keep as much of their log as their settings promise."""

from ...raft.core.effects import Compact, Effect, Install
from ...raft.core.events import Event, Trimmed
from ...raft.core.raft import Raft
from ...trace.spec.rules import require
from ...types import LogIndex, NodeId
from ..world import World
from .derived_state import DerivedState


class KeptLog:
    """Observes nodes without a state machine (`ports.Observer`), and raises Violation if one deletes too many entries.

    derived: gets each call first, and knows the size of the log at each entry.
    """

    def __init__(self, world: World, derived: DerivedState) -> None:
        self._world = world
        self._derived = derived
        self._committed_bytes = 0
        self._trimmed: dict[NodeId, LogIndex] = {}
        """The last entry that each node may delete, by the calls of `trim` since its start."""
        self._trimmed_anywhere: LogIndex = 0

    def opened(self, raft: Raft) -> None:
        self._derived.opened(raft)
        self._trimmed[raft.id] = 0
        self._check(raft, self._trimmed_anywhere, "after its start")

    def stepped(self, raft: Raft, event: Event, effects: list[Effect]) -> None:
        self._derived.stepped(raft, event, effects)
        self._committed_bytes = max(self._committed_bytes, self._bytes_upto(raft, raft.commit_index))
        if isinstance(event, Trimmed):
            self._trimmed[raft.id] = max(self._trimmed[raft.id], min(event.before - 1, raft.commit_index))
            self._trimmed_anywhere = max(self._trimmed_anywhere, self._trimmed[raft.id])
        for effect in effects:
            if isinstance(effect, Compact):
                self._check(raft, self._trimmed[raft.id], "after a compaction")
            elif isinstance(effect, Install):
                self._check(raft, self._trimmed_anywhere, "after a download")

    def _bytes_upto(self, raft: Raft, index: LogIndex) -> int:
        return self._derived.log(raft.id, index, raft.log.term_at(index) or 0).summary.log_bytes

    def _check(self, raft: Raft, trimmed_index: LogIndex, when: str) -> None:
        """Check that a node has deleted no more of its log than `snapshot_bytes` and the calls of `trim` allow.

        All committed entries after the start of its log count as kept, because a lagging follower will still get them.
        """
        base_index, promised_bytes = raft.log.base_index, self._world.settings.snapshot_bytes
        if not base_index:
            return
        if self._world.settings.keep_until_trimmed:
            why = f"lacks entry {base_index} {when}, but only entries up to {trimmed_index} are trimmed"
            require(base_index <= trimmed_index, "Kept Log", raft.id, why)
        kept_bytes = self._committed_bytes - self._bytes_upto(raft, base_index)
        why = f"keeps {kept_bytes:,} bytes {when}, from index {base_index + 1}, and should keep {promised_bytes}"
        require(promised_bytes is not None and kept_bytes >= promised_bytes, "Kept Log", raft.id, why)
