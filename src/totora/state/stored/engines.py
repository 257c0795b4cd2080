"""`EngineCheck`: warns if the engine of a stored machine differs from that of the leader (`stored.DescribesEngine`).

If any two members differ, one of the followers differs from the leader. So only the leader announces its engine.
It also announces its scripts, because the handshake admits a member whose later migrations differ.
"""

from typing import Final

import msgspec

from ...raft.core.batch import Batch, Kind
from ...raft.node.node_context import NodeContext
from ...raft.system.platforms import processors_differ
from ...types import NodeId, Term


class _Announcement(msgspec.Struct, frozen=True):
    """The leader's database engine, its processor and the checksums of its migration scripts, as it announces them in the log.

    It is not encoded as an array, so it cannot be mistaken for a checksum entry.
    """

    leader: NodeId
    engine: str
    scripts: dict[int, str] = {}
    processor: str = ""


_DECODE: Final = msgspec.msgpack.Decoder(_Announcement).decode


class EngineCheck:
    """Announces this node's database engine while it leads, and compares it with the leader's while it follows.

    engine: the machine's description of its engine, which is empty if it has none.
    scripts: the checksums of its migration scripts, by version.
    processor: this host's kind of processor.
    """

    def __init__(self, node: NodeContext, engine: str, scripts: dict[int, str], processor: str) -> None:
        self._scripts, self._processor = scripts, processor
        self._node, self._raft, self._engine = node, node.engine.raft, engine
        self._announced: tuple[Term, frozenset[NodeId]] = 0, frozenset()
        """The term in which this leader last logged its database engine, and the members connected ever since."""
        self._difference: str | None = None
        self._difference_term: Term = 0
        self.foreign_term: Term = 0
        """The last term whose leader has announced another database engine than this node has."""

    @property
    def difference(self) -> str | None:
        """A sentence about how the database engine or the migration scripts differ from the leader's, or None.

        A difference ends with its term, because a snapshot may skip the next announcement.
        """
        return self._difference if self._difference_term == self._raft.current_term else None

    def tick(self) -> None:
        """Log this leader's database engine in each term, and when a member connects, whose own may have changed."""
        raft, linked = self._raft, frozenset(self._node.engine.linked)
        if not self._engine or raft.role_name != "leader":
            return
        self._difference = None
        term, members = self._announced
        if linked and (term != raft.current_term or not linked <= members):
            last_index = raft.log.last_index
            own = _Announcement(raft.id, self._engine, self._scripts, self._processor)
            self._node.engine.keep_time(msgspec.msgpack.encode(own))
            if raft.log.last_index == last_index:
                # The leader cannot append now, so the next tick tries again.
                return
        self._announced = raft.current_term, linked

    def passed(self, batch: Batch) -> None:
        """Compare this node's database engine with the leader's, if this internal entry announces that.

        An announcement of an earlier term causes no warning, because it may be outdated.
        """
        if batch.kind != Kind.NOOP or batch.count != 1:
            return
        try:
            leader = _DECODE(next(batch.each_payload()))
        except ValueError:
            return
        if leader.engine != self._engine:
            self.foreign_term = batch.term
        if batch.term != self._raft.current_term:
            return
        # Another processor is only logged, once in each term. As a `difference`, it would fail `status --check` and
        # all deploys until a host is replaced.
        if batch.term != self._difference_term and processors_differ(self._processor, leader.processor):
            why = (
                f"its processor is {self._processor}, and that of node {leader.leader} is {leader.processor}, so "
                "floating-point numbers may differ in their last digit: use one kind of processor on all members"
            )
            self._node.log("warning", "engine_differs", why=why)
        before, self._difference_term = self._difference, batch.term
        self._difference = None if leader.leader == self._raft.id else self._difference_from(leader)
        if self.difference not in (None, before):
            self._node.log("warning", "engine_differs", why=self.difference)

    def _difference_from(self, leader: _Announcement) -> str | None:
        id = self._raft.id
        for version, checksum in sorted(self._scripts.items()):
            if leader.scripts.get(version, checksum) != checksum:
                return (
                    f"nodes {id} and {leader.leader} have different scripts for the tables of version {version}: "
                    "start the same release on all members, and run `totora compare`"
                )
        if self._engine and leader.engine != self._engine:
            return (
                f"node {id} uses {self._engine}, and node {leader.leader} uses {leader.engine}, so commands may "
                "have different effects: use one version on all members, and run `totora compare`"
            )
        return None
