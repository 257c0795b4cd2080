"""Messages about users and roles: the service Auth."""

from enum import IntEnum
from typing import Annotated

from .kv import ResponseHeader
from .message import UNSIGNED, Message


class Empty(Message):
    """A response that contains only a header, for example to AuthEnable or UserAdd."""

    header: Annotated[ResponseHeader | None, 1] = None


class NoArguments(Message):
    """A request without fields, for example AuthEnable or UserList."""


class AuthStatusResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    enabled: Annotated[bool, 2] = False
    auth_revision: Annotated[int, 3, UNSIGNED, "authRevision"] = 0


class AuthenticateRequest(Message):
    name: Annotated[str, 1] = ""
    password: Annotated[str, 2] = ""


class AuthenticateResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    token: Annotated[str, 2] = ""


# -- users


class UserAddOptions(Message):
    no_password: Annotated[bool, 1] = False


class UserAddRequest(Message):
    name: Annotated[str, 1] = ""
    password: Annotated[str, 2] = ""
    options: Annotated[UserAddOptions | None, 3] = None
    hashed_password: Annotated[str, 4, "hashedPassword"] = ""


class UserRequest(Message):
    """A request about one user: UserGet and UserDelete."""

    name: Annotated[str, 1] = ""


class UserGetResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    roles: Annotated[list[str], 2] = []


class UserListResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    users: Annotated[list[str], 2] = []


class UserChangePasswordRequest(Message):
    name: Annotated[str, 1] = ""
    password: Annotated[str, 2] = ""
    hashed_password: Annotated[str, 3, "hashedPassword"] = ""


class UserGrantRoleRequest(Message):
    user: Annotated[str, 1] = ""
    role: Annotated[str, 2] = ""


class UserRevokeRoleRequest(Message):
    name: Annotated[str, 1] = ""
    role: Annotated[str, 2] = ""


# -- roles


class PermissionType(IntEnum):
    READ = 0
    WRITE = 1
    READWRITE = 2


class Permission(Message):
    """What a role may do with the keys from `key` to `range_end`."""

    type: Annotated[PermissionType, 1, "permType"] = PermissionType.READ
    key: Annotated[bytes, 2] = b""
    range_end: Annotated[bytes, 3] = b""


class RoleAddRequest(Message):
    name: Annotated[str, 1] = ""


class RoleRequest(Message):
    """A request about one role: RoleGet and RoleDelete."""

    role: Annotated[str, 1] = ""


class RoleGetResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    perm: Annotated[list[Permission], 2] = []


class RoleListResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    roles: Annotated[list[str], 2] = []


class RoleGrantPermissionRequest(Message):
    name: Annotated[str, 1] = ""
    perm: Annotated[Permission | None, 2] = None


class RoleRevokePermissionRequest(Message):
    role: Annotated[str, 1] = ""
    key: Annotated[bytes, 2] = b""
    range_end: Annotated[bytes, 3] = b""
