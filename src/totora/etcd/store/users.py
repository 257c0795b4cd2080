"""Executes requests about users and roles. Each function takes the rights and a request."""

from typing import Final

import msgspec
from msgspec.structs import replace

from ..wire.auth import (
    AuthStatusResponse,
    NoArguments,
    Permission,
    PermissionType,
    RoleAddRequest,
    RoleGetResponse,
    RoleGrantPermissionRequest,
    RoleListResponse,
    RoleRequest,
    RoleRevokePermissionRequest,
    UserAddRequest,
    UserChangePasswordRequest,
    UserGetResponse,
    UserGrantRoleRequest,
    UserListResponse,
    UserRequest,
    UserRevokeRoleRequest,
)
from ..wire.protobuf import encode
from ..wire.status import Code, EtcdError
from .answers import error
from .guard import has_access_rules
from .ranges import bounds
from .rights import ROOT, Permitted, Rights, TokenAddRequest, User

TOKENS_MAX: Final = 64
"""Maximum number of tokens of a user. Beyond it the oldest becomes invalid."""

USERS_MAX: Final = 10_000
RIGHTS_BYTES_MAX: Final = 2 << 20
"""Maximum encoded size of all names and permissions. The number of users limits their passwords and tokens."""

_too_large = error(Code.RESOURCE_EXHAUSTED, "too many users, roles or permissions: delete some of them")
_root_user_missing = error(Code.FAILED_PRECONDITION, "root user does not exist")
_root_role_missing = error(Code.FAILED_PRECONDITION, "root user does not have root role")
_user_exists = error(Code.FAILED_PRECONDITION, "user name already exists")
_user_missing = error(Code.FAILED_PRECONDITION, "user name not found")
_user_empty = error(Code.INVALID_ARGUMENT, "user name is empty")
_role_exists = error(Code.FAILED_PRECONDITION, "role name already exists")
_role_missing = error(Code.FAILED_PRECONDITION, "role name not found")
_role_empty = error(Code.INVALID_ARGUMENT, "role name is empty")
_role_not_granted = error(Code.FAILED_PRECONDITION, "role is not granted to the user")
_permission_empty = error(Code.INVALID_ARGUMENT, "permission not given")
_permission_not_granted = error(Code.FAILED_PRECONDITION, "permission is not granted to the role")
_not_enabled = error(Code.FAILED_PRECONDITION, "authentication is not enabled")
_not_possible = error(Code.INVALID_ARGUMENT, "invalid auth management")


def enable(rights: Rights, _: NoArguments) -> Rights:
    """Require a user for each request. There must be a user root with the role root."""
    if rights.is_enabled:
        return rights
    root = rights.users.get(ROOT)
    if root is None:
        raise _root_user_missing()
    if ROOT not in root.roles:
        raise _root_role_missing()
    return replace(rights, is_enabled=True)


def disable(rights: Rights, _: NoArguments) -> Rights:
    """Require no user, and end all logins."""
    if not rights.is_enabled:
        return rights
    revision, users = rights.revision + 1, rights.users
    if has_access_rules():
        users = {name: User(user.password, user.roles, revision) for name, user in users.items()}
    return replace(rights, is_enabled=False, revision=revision, users=users)


def status(rights: Rights, _: NoArguments) -> bytes:
    return encode(AuthStatusResponse(enabled=rights.is_enabled, auth_revision=rights.revision))


def _limited(before: Rights, after: Rights) -> Rights:
    """Return the rights after a change, or raise EtcdError if it has made them grow beyond a limit."""
    if has_access_rules():
        if len(after.users) > max(USERS_MAX, len(before.users)):
            raise _too_large()
        if (size_bytes := _size_bytes(after)) > RIGHTS_BYTES_MAX and size_bytes > _size_bytes(before):
            raise _too_large()
    return after


def _size_bytes(rights: Rights) -> int:
    granted = [user.roles for user in rights.users.values()]
    return len(msgspec.msgpack.encode((list(rights.users), granted, rights.roles)))


# -- users


def add_user(rights: Rights, request: UserAddRequest) -> Rights:
    if not request.name:
        raise _user_empty()
    if request.name in rights.users:
        raise _user_exists()
    has_password = request.options is None or not request.options.no_password
    password = _hashed(request) if has_password else None
    return _with_user(rights, request.name, User(password, (), rights.revision + 1))


def get_user(rights: Rights, request: UserRequest) -> bytes:
    return encode(UserGetResponse(roles=list(_user(rights, request.name).roles)))


def list_users(rights: Rights, _: NoArguments) -> bytes:
    return encode(UserListResponse(users=sorted(rights.users)))


def delete_user(rights: Rights, request: UserRequest) -> Rights:
    if rights.is_enabled and request.name == ROOT:
        raise _not_possible()
    _user(rights, request.name)
    users = {name: user for name, user in rights.users.items() if name != request.name}
    return replace(rights, revision=rights.revision + 1, users=users)


def change_password(rights: Rights, request: UserChangePasswordRequest) -> Rights:
    user = _user(rights, request.name)
    password = None if user.password is None else _hashed(request)
    return _with_user(rights, request.name, User(password, user.roles, rights.revision + 1))


def grant_role(rights: Rights, request: UserGrantRoleRequest) -> Rights:
    user = _user(rights, request.user)
    if request.role != ROOT:
        _role(rights, request.role)
    if request.role in user.roles:
        return rights
    return _with_user(rights, request.user, replace(user, roles=tuple(sorted((*user.roles, request.role)))))


def revoke_role(rights: Rights, request: UserRevokeRoleRequest) -> Rights:
    if rights.is_enabled and request.name == request.role == ROOT:
        raise _not_possible()
    user = _user(rights, request.name)
    if request.role not in user.roles:
        raise _role_not_granted()
    return _with_user(rights, request.name, _without(user, request.role))


def _hashed(request: UserAddRequest | UserChangePasswordRequest) -> str:
    """Return the password as the server has encoded it. The log must never contain the password itself."""
    if request.password:
        raise EtcdError(Code.INTERNAL, "the server must replace the password by its hash")
    return request.hashed_password


def _user(rights: Rights, name: str) -> User:
    user = rights.users.get(name)
    if user is None:
        raise _user_missing()
    return user


def _with_user(rights: Rights, name: str, user: User) -> Rights:
    return _limited(rights, replace(rights, revision=rights.revision + 1, users={**rights.users, name: user}))


def _without(user: User, role: str) -> User:
    return replace(user, roles=tuple(name for name in user.roles if name != role))


# -- tokens


def add_token(rights: Rights, request: TokenAddRequest) -> Rights:
    """Make a token valid. As in etcd, a login does not change the revision of the rights."""
    if not rights.is_enabled:
        raise _not_enabled()
    user = _user(rights, request.name)
    if request.digest in user.tokens:
        return rights
    user = replace(user, tokens=(request.digest, *user.tokens)[:TOKENS_MAX])
    return replace(rights, users={**rights.users, request.name: user})


# -- roles


def add_role(rights: Rights, request: RoleAddRequest) -> Rights:
    if not request.name:
        raise _role_empty()
    if request.name in rights.roles:
        raise _role_exists()
    return _with_role(rights, request.name, ())


def get_role(rights: Rights, request: RoleRequest) -> bytes:
    permissions = _role(rights, request.role)
    if request.role == ROOT:
        permissions = (Permitted(b"", b"\0", PermissionType.READWRITE),)
    return encode(
        RoleGetResponse(
            perm=[Permission(PermissionType(each.type), each.key, each.range_end) for each in permissions]
        )
    )


def list_roles(rights: Rights, _: NoArguments) -> bytes:
    return encode(RoleListResponse(roles=sorted(rights.roles)))


def delete_role(rights: Rights, request: RoleRequest) -> Rights:
    if rights.is_enabled and request.role == ROOT:
        raise _not_possible()
    _role(rights, request.role)
    return replace(
        rights,
        revision=rights.revision + 1,
        users={name: _without(user, request.role) for name, user in rights.users.items()},
        roles={name: permissions for name, permissions in rights.roles.items() if name != request.role},
    )


def grant_permission(rights: Rights, request: RoleGrantPermissionRequest) -> Rights:
    granted = request.perm
    if granted is None:
        raise _permission_empty()
    begin, end = bounds(granted.key, granted.range_end)
    if not granted.key or end <= begin or granted.type not in frozenset(PermissionType):
        raise _not_possible()
    others = _others(_role(rights, request.name), granted.key, granted.range_end)
    permissions = (*others, Permitted(granted.key, granted.range_end, int(granted.type)))
    return _with_role(rights, request.name, tuple(sorted(permissions, key=lambda each: each.key)))


def revoke_permission(rights: Rights, request: RoleRevokePermissionRequest) -> Rights:
    permissions = _role(rights, request.role)
    others = _others(permissions, request.key, request.range_end)
    if len(others) == len(permissions):
        raise _permission_not_granted()
    return _with_role(rights, request.role, others)


def _others(permissions: tuple[Permitted, ...], key: bytes, range_end: bytes) -> tuple[Permitted, ...]:
    """Return the permissions without those for exactly this range of keys."""
    return tuple(each for each in permissions if (each.key, each.range_end) != (key, range_end))


def _role(rights: Rights, name: str) -> tuple[Permitted, ...]:
    permissions = rights.roles.get(name)
    if permissions is None:
        raise _role_missing()
    return permissions


def _with_role(rights: Rights, name: str, permissions: tuple[Permitted, ...]) -> Rights:
    roles = {**rights.roles, name: permissions}
    return _limited(rights, replace(rights, revision=rights.revision + 1, roles=roles))
