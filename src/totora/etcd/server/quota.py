"""`Quota`: the alarm NOSPACE of one member, and the warning before it."""

import logging
from typing import Final

from ...raft.node.health.faults import QuotaState
from ...raft.system.log_messages import log_event
from ...types import NodeId
from ..store import Store
from ..store.limits import space_exceeded
from .sender import REQUEST_BYTES_MAX

WARN_AT: Final = 0.8
"""The part of the quota at which a warning is logged."""


class Quota:
    """Keeps writes out of the log while the store is full.

    The store itself refuses the first write that does not fit, so all members raise the alarm.
    """

    def __init__(self, id: NodeId, store: Store, quota_bytes: int) -> None:
        self._id, self._store, self._quota_bytes = id, store, quota_bytes
        self._has_warned = False

    @property
    def is_full(self) -> bool:
        """Whether the alarm is active: from a refused write until the store is smaller than it was then."""
        return self._is_full_at(self._store.used_bytes)

    @property
    def state(self) -> QuotaState:
        if self.is_full:
            return "full"
        return "near" if self._store.used_bytes > WARN_AT * self._quota_bytes else None

    def _is_full_at(self, used_bytes: int) -> bool:
        refused = self._store.limits.refused
        if refused is None or used_bytes >= self._quota_bytes:
            return used_bytes >= self._quota_bytes
        then_bytes, quota_bytes = refused
        # The alarm needs a store that is really near this member's quota. Otherwise a refused transaction that copies
        # many values, or a member with a lower quota, would stop all writes.
        is_near = used_bytes + REQUEST_BYTES_MAX > quota_bytes >= self._quota_bytes
        return is_near and used_bytes >= then_bytes

    def disarm(self) -> None:
        """End the alarm until the next write that does not fit."""
        self._store.limits.refused = None

    def require_space(self) -> None:
        """Check that the store has room for a write, and warn near the quota. Raises EtcdError during the alarm."""
        used_bytes = self._store.used_bytes
        if self._is_full_at(used_bytes):
            raise space_exceeded()
        is_near = used_bytes > WARN_AT * self._quota_bytes
        if is_near and not self._has_warned:
            fields = {"node": self._id, "used_bytes": used_bytes, "quota_bytes": self._quota_bytes}
            log_event(logging.WARNING, "quota_near", fields)
        self._has_warned = is_near
