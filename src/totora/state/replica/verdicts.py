"""`Verdicts`: what has been decided against the state of a node, and lasts across its restarts."""

from ...raft.storage.checkpoints import Label


class Verdicts:
    """Owns the quarantine, the mismatch and the dispute of one node. Only its methods change them.

    It writes nothing. The audit file (`AuditKeeper.write`) and the label of each checkpoint make the verdicts durable.

    label: that of the state with which the node starts.
    has_peers: whether the cluster has other members. Without any, nothing could end a mismatch or a dispute.
    """

    def __init__(self, label: Label, *, has_peers: bool) -> None:
        self._quarantine = label.quarantine
        self._mismatch = label.mismatch if has_peers else None
        self._is_disputed = label.is_disputed and has_peers

    @property
    def quarantine(self) -> str | None:
        """How the state differs from that of a majority, or None if the node is not outvoted."""
        return self._quarantine

    @property
    def mismatch(self) -> str | None:
        """How a replay that the node serves has differed from the checksums in the log, or None if none has."""
        return self._mismatch

    @property
    def is_disputed(self) -> bool:
        """Whether the members have differed without a majority, and none has confirmed this state since."""
        return self._is_disputed

    def begin_quarantine(self, difference: str) -> None:
        self._quarantine = difference

    def end_quarantine(self) -> None:
        self._quarantine = None

    def report_mismatch(self, difference: str) -> None:
        self._mismatch = difference

    def begin_dispute(self) -> None:
        self._is_disputed = True

    def end_dispute(self) -> None:
        self._is_disputed = False

    def accept_state(self) -> None:
        """End a mismatch and a dispute, because the state counts as original from now on. A quarantine stays."""
        self._mismatch, self._is_disputed = None, False

    def clear(self) -> None:
        """Drop all verdicts, because a repair has replaced the state that they concern."""
        self._quarantine, self._mismatch, self._is_disputed = None, None, False
