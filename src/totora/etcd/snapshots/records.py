"""What etcd stores in the buckets of its database."""

from struct import Struct
from typing import Annotated, Final

from ..wire.auth import Permission, UserAddOptions
from ..wire.message import Message

KEYS, META, LEASES, AUTH, USERS, ROLES = b"key", b"meta", b"lease", b"auth", b"authUsers", b"authRoles"

REVISION: Final = Struct(">qcq")
"""The key of a change in `KEYS`, whose value is a `KeyValue`: its revision, an underscore, and its number in the
revision.
"""

DELETED: Final = b"t"
"""The suffix after `REVISION` in the key of a change that is a deletion."""

COMPACTIONS: Final = (b"finishedCompactRev", b"scheduledCompactRev")
"""The keys in the bucket `META` that hold the `REVISION` of the last finished and the last scheduled compaction."""

STORAGE_VERSION: Final = b"storageVersion"
"""The key in the bucket `META` that holds the version of the format, from etcd 3.6 on."""

AUTH_ENABLED, AUTH_REVISION = b"authEnabled", b"authRevision"


class StoredLease(Message):
    id: Annotated[int, 1] = 0
    ttl: Annotated[int, 2] = 0


class Named(Message):
    """The beginning of a user or a role. etcd does not check that its strings are UTF-8."""

    name: Annotated[bytes, 1] = b""


class StoredUser(Message):
    name: Annotated[str, 1] = ""
    password: Annotated[str, 2] = ""
    roles: Annotated[list[str], 3] = []
    options: Annotated[UserAddOptions | None, 4] = None


class StoredRole(Message):
    name: Annotated[str, 1] = ""
    permissions: Annotated[list[Permission], 2] = []
