"""The methods of the store that take a request of the API: the type of the request, and the function that executes it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeAlias

from ..wire import auth, cluster, kv
from ..wire.message import Message
from ..wire.protobuf import encode
from . import users
from .answers import Answer
from .guard import GuardedRequests
from .rights import Rights, TokenAddRequest

__all__ = ["COMMANDS", "QUERIES", "Method"]

Method: TypeAlias = tuple[type[Message], Callable[[Any, Any], bytes | Answer]]
"""The function gets the store and the request. It returns the encoded response without its header, or an answer with another
revision than the current one. It raises EtcdError if it refuses the request.
"""

_Requests = GuardedRequests


def _sets(change: Callable[[Rights, Any], Rights]) -> Callable[[GuardedRequests, Any], bytes]:
    return lambda store, request: store._set_rights(change, request)


def _reads(read: Callable[[Rights, Any], bytes]) -> Callable[[GuardedRequests, Any], bytes]:
    return lambda store, request: read(store.rights, request)


COMMANDS: Final[dict[str, Method]] = {
    "put": (kv.PutRequest, _Requests._put_key),
    "delete_range": (kv.DeleteRangeRequest, _Requests._delete_keys),
    "txn": (kv.TxnRequest, _Requests._execute_txn),
    "compact": (kv.CompactionRequest, _Requests._compact_history),
    "grant": (kv.LeaseGrantRequest, _Requests._grant),
    "revoke": (kv.LeaseRevokeRequest, _Requests._revoke),
    "keep_alive": (kv.LeaseKeepAliveRequest, _Requests._keep_alive),
    "auth_enable": (auth.NoArguments, _sets(users.enable)),
    "auth_disable": (auth.NoArguments, _sets(users.disable)),
    "user_add": (auth.UserAddRequest, _sets(users.add_user)),
    "user_delete": (auth.UserRequest, _sets(users.delete_user)),
    "user_change_password": (auth.UserChangePasswordRequest, _sets(users.change_password)),
    "user_grant_role": (auth.UserGrantRoleRequest, _sets(users.grant_role)),
    "user_revoke_role": (auth.UserRevokeRoleRequest, _sets(users.revoke_role)),
    "token_add": (TokenAddRequest, _sets(users.add_token)),
    "role_add": (auth.RoleAddRequest, _sets(users.add_role)),
    "role_delete": (auth.RoleRequest, _sets(users.delete_role)),
    "role_grant_permission": (auth.RoleGrantPermissionRequest, _sets(users.grant_permission)),
    "role_revoke_permission": (auth.RoleRevokePermissionRequest, _sets(users.revoke_permission)),
}

QUERIES: Final[dict[str, Method]] = {
    "range": (kv.RangeRequest, _Requests._read_range),
    "txn_reads": (kv.TxnRequest, _Requests._read_txn),
    "watch": (kv.WatchCreateRequest, _Requests._next_changes),
    "hash_kv": (cluster.HashKVRequest, _Requests._hash),
    "time_to_live": (kv.LeaseTimeToLiveRequest, _Requests._time_to_live),
    "leases": (kv.LeaseLeasesRequest, _Requests._list_leases),
    "quota": (
        auth.NoArguments,
        lambda store, _: encode(cluster.StatusResponse(db_size_quota=store.quota_bytes)),
    ),
    "auth_status": (auth.NoArguments, _reads(users.status)),
    "user_get": (auth.UserRequest, _reads(users.get_user)),
    "user_list": (auth.NoArguments, _reads(users.list_users)),
    "role_get": (auth.RoleRequest, _reads(users.get_role)),
    "role_list": (auth.NoArguments, _reads(users.list_roles)),
}
