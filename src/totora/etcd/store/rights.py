"""Users, their roles, and what they may do."""

from collections.abc import Iterator
from typing import Annotated, Final

import msgspec

from ..wire.auth import PermissionType
from ..wire.kv import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
)
from ..wire.message import Message
from .ranges import Ranges, bounds

ROOT: Final = "root"
"""The user that must exist, and the role that permits everything."""


class User(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """A user.

    password: a text from which the server can check the password; None: the user has none.
    roles: the names of its roles, in order.
    since: the revision of the rights at which the password was set, or users were disabled. Earlier logins are invalid.
    tokens: the digests of its latest tokens.
    """

    password: str | None
    roles: tuple[str, ...]
    since: int
    tokens: tuple[bytes, ...] = ()


class Permitted(msgspec.Struct, frozen=True, array_like=True):
    """A permission of a role for a range of keys. type: a `PermissionType`."""

    key: bytes
    range_end: bytes
    type: int


class Rights(msgspec.Struct, frozen=True, array_like=True):
    """All users and roles. Changes create another object.

    is_enabled: whether requests need a user.
    revision: increases with each change.
    """

    is_enabled: bool = False
    revision: int = 1
    users: dict[str, User] = {}
    roles: dict[str, tuple[Permitted, ...]] = {}


class TokenAddRequest(Message):
    """A request of a server that has checked the password of a user. It is not part of etcd's API."""

    name: Annotated[str, 1] = ""
    digest: Annotated[bytes, 2] = b""


class Access:
    """Decides what users may do. It never changes: other rights need another object."""

    def __init__(self, rights: Rights) -> None:
        self.rights: Final = rights
        self._ranges: dict[str, dict[PermissionType, Ranges]] = {}

    def __reduce__(self) -> tuple[type[Access], tuple[Rights]]:
        """Pickle only the rights, from which the rest of this object is derived."""
        return type(self), (self.rights,)

    def is_root(self, user: str) -> bool:
        """Whether a user may do everything."""
        found = self.rights.users.get(user)
        return found is not None and ROOT in found.roles

    def is_revoked(self, user: str, login: int) -> bool:
        """Whether a login is no longer valid. The arguments are those of `Store.as_user`."""
        found = self.rights.users.get(user)
        return bool(login) and (found is None or login < found.since)

    def may(self, user: str, request: Message) -> bool:
        """Return whether a user may read and change the keys of a request. Every user may, unless requests need a user.

        request: a range, a put, a deletion, a transaction or a watch.
        """
        return not self.rights.is_enabled or self.is_root(user) or all(self.checks(user, request))

    def reads(self, user: str, key: bytes, range_end: bytes = b"") -> bool:
        """Return whether the roles of a user permit reading a range."""
        return self._covers(user, PermissionType.READ, key, range_end)

    def writes(self, user: str, key: bytes, range_end: bytes = b"") -> bool:
        """Return whether the roles of a user permit changing a range."""
        return self._covers(user, PermissionType.WRITE, key, range_end)

    def checks(self, user: str, request: Message) -> Iterator[bool]:
        """Yield, for each range of a request, whether the roles of a user permit what the request does with it."""
        match request:
            case RangeRequest() | Compare():
                yield self.reads(user, request.key, request.range_end)
            case WatchCreateRequest():
                yield self.reads(user, request.key or b"\0", request.range_end)
            case PutRequest():
                yield self.writes(user, request.key) and (
                    not request.prev_kv or self.reads(user, request.key)
                )
            case DeleteRangeRequest():
                key, end = request.key, request.range_end
                yield self.writes(user, key, end) and (not request.prev_kv or self.reads(user, key, end))
            case TxnRequest():
                yield True  # An empty transaction also takes time, so it must count as a check.
                for each in (*request.compare, *request.success, *request.failure):
                    yield from self.checks(user, each)
            case RequestOp():
                for part in filter(None, msgspec.structs.astuple(request)):
                    yield from self.checks(user, part)
            case _:
                yield False

    def _covers(self, user: str, kind: PermissionType, key: bytes, range_end: bytes) -> bool:
        ranges = self._ranges.get(user)
        if ranges is None:
            ranges = self._ranges[user] = self._joined(user)
        return ranges[kind].covers(*bounds(key, range_end))

    def _joined(self, user: str) -> dict[PermissionType, Ranges]:
        """Return the ranges that all roles of a user permit together."""
        ranges = {PermissionType.READ: Ranges(), PermissionType.WRITE: Ranges()}
        found = self.rights.users.get(user)
        for role in () if found is None else found.roles:
            for permitted in self.rights.roles.get(role, ()):
                for kind, each in ranges.items():
                    if permitted.type in (kind, PermissionType.READWRITE):
                        each.add(*bounds(permitted.key, permitted.range_end))
        return ranges
