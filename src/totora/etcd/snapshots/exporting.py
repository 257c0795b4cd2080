"""`Export`: the content of a store at one moment, as the buckets of a snapshot of etcd."""

from collections.abc import Iterator
from operator import attrgetter, itemgetter
from typing import Final

from ...state.machine.steps import Steps, sort
from ..store import Store
from ..store.versions import Version, key_of, pair_of
from ..wire.auth import Permission, PermissionType, UserAddOptions
from ..wire.kv import KeyValue
from ..wire.protobuf import encode
from . import records
from .records import REVISION, StoredLease, StoredRole, StoredUser
from .writer import Buckets, Row

_EMPTY: Final = (b"alarm", b"cluster", b"members", b"members_removed")
"""The buckets that etcd expects and that are exported empty. A restore fills them for the new cluster."""


class Export:
    """The content of a store at one moment, as the buckets of a snapshot of etcd.

    Create it between two commands. That copies nothing, and later commands do not affect it.
    """

    def __init__(self, store: Store) -> None:
        self.revision: Final = store.latest
        self.rights: Final = store.rights
        self._oldest = store.oldest
        self._live, self._past, self._granted = (
            store.live.frozen(),
            store.past.frozen(),
            store.granted.frozen(),
        )
        self._versions: list[Version] = []
        self._leases: list[tuple[bytes, int]] = []

    def buckets(self) -> Steps[Buckets]:
        """Sort the content, and return the buckets for the writer. This may be called only once."""
        versions = (each for part in (self._past, self._live) for bucket in part for each in bucket.values())
        self._versions = yield from sort(versions, attrgetter("number"))
        leases = (
            (int(id).to_bytes(8, "big", signed=True), lease.ttl_s)
            for bucket in self._granted
            for id, lease in bucket.items()
        )
        self._leases = yield from sort(leases, itemgetter(0))
        return {
            **dict.fromkeys(_EMPTY, tuple),
            records.KEYS: self._changes,
            records.META: self._compactions,
            records.LEASES: self._stored_leases,
            records.AUTH: self._settings,
            records.USERS: self._users,
            records.ROLES: self._roles,
        }

    def _changes(self) -> Iterator[Row]:
        """Yield a row for each change of a key, in order.

        That includes compacted changes that the store has not removed yet. etcd removes them at its next compaction.
        """
        revision = number = 0
        for version in self._versions:
            number = number + 1 if version.changed == revision else 0
            revision = version.changed
            key = REVISION.pack(revision, b"_", number)
            if version.count:
                yield key, pair_of(version.data)
            else:
                yield key + records.DELETED, encode(KeyValue(key=key_of(version.data)))

    def _compactions(self) -> Iterator[Row]:
        for name in records.COMPACTIONS if self._oldest >= 0 else ():
            yield name, REVISION.pack(self._oldest, b"_", 0)

    def _stored_leases(self) -> Iterator[Row]:
        for key, ttl_s in self._leases:
            yield key, encode(StoredLease(int.from_bytes(key, "big", signed=True), ttl_s))

    def _settings(self) -> Iterator[Row]:
        yield records.AUTH_ENABLED, bytes((self.rights.is_enabled,))
        yield records.AUTH_REVISION, self.rights.revision.to_bytes(8, "big")

    def _users(self) -> Iterator[Row]:
        for name in sorted(self.rights.users):
            user = self.rights.users[name]
            options = UserAddOptions(no_password=user.password is None)
            yield name.encode(), encode(StoredUser(name, user.password or "", list(user.roles), options))

    def _roles(self) -> Iterator[Row]:
        for name in sorted(self.rights.roles):
            role = [
                Permission(PermissionType(each.type), each.key, each.range_end)
                for each in self.rights.roles[name]
            ]
            yield name.encode(), encode(StoredRole(name, role))
