"""`LeaseRights`: decides whether a user may change all keys of a lease, without reading them for each request."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Self

from .rights import Access

__all__ = ["LeaseRights"]

KEYS_MIN: Final = 16
"""Decisions about leases with fewer keys are not cached."""

LEASES_MAX: Final = 16_384
"""Maximum number of leases with cached decisions. Beyond it the cache is emptied."""


class LeaseRights:
    """A cache for one `Access`. It never changes a decision, so replicas need not have the same content."""

    def __init__(self, access: Access) -> None:
        self._access = access
        self._forbidden: dict[int, dict[str, bytes | None]] = {}
        """By lease and user: a key that the lease had, and the user may not change; None: the lease has no such key."""

    def __reduce__(self) -> tuple[type[Self], tuple[Access]]:
        """Copy and compare only the rights."""
        return type(self), (self._access,)

    def attach(self, lease: int, key: bytes) -> None:
        """Must be called for each key that is put with a lease."""
        if users := self._forbidden.get(lease):
            for user, forbidden in users.items():
                if forbidden is None and not self._access.writes(user, key):
                    users[user] = key

    def may_change(
        self,
        user: str,
        lease: int,
        keys_of: Callable[[int], Sequence[bytes]],
        lease_of: Callable[[bytes], int],
    ) -> bool:
        """Whether the roles of a user permit changing all keys of a lease. The functions read the current state."""
        users = self._forbidden.get(lease, {})
        if user in users:
            forbidden = users[user]
            if forbidden is None or lease_of(forbidden) == lease:
                return forbidden is None
        keys = keys_of(lease)
        forbidden = users[user] = next((key for key in keys if not self._access.writes(user, key)), None)
        if len(keys) >= KEYS_MIN:
            if len(self._forbidden) >= LEASES_MAX:
                self._forbidden.clear()
            self._forbidden[lease] = users
        return forbidden is None
