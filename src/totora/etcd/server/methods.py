"""The methods of etcd's API: the right that each requires, their messages, and their addresses for gRPC and JSON."""

from collections.abc import Iterable
from enum import Enum, auto
from typing import Final, NamedTuple

from ..wire import auth, cluster, elections, health, kv
from ..wire.message import Message
from ..wire.protobuf import decode


class Right(Enum):
    """Who may call a method while users are enabled. The rights are those of etcd 3.6.14."""

    PROBE = auto()
    """Anybody may call the method, even before the member has loaded its state. It must reveal nothing of the store."""
    ANYBODY = auto()
    """Anybody may call the method, even with an invalid token."""
    USER = auto()
    """Every authenticated user may call the method."""
    PERMISSION = auto()
    """The user's roles must permit what the request refers to. The store decides that (`store.guard`)."""
    ROOT = auto()
    """The user must have the role root. If the store executes the request, it checks this again."""
    CURRENT_ROOT = auto()
    """The user must have the role root after a linearizable read.

    This is for effects outside the store, which nothing checks again.
    """


class Method(NamedTuple):
    """A method of the API.

    package, service, name: as in the protocol, for example etcdserverpb, KV and Range.
    paths: the addresses of the JSON gateway.
    """

    service: str
    name: str
    right: Right
    request: type[Message]
    response: type[Message]
    paths: tuple[str, ...]
    package: str


def _json_paths(paths: str) -> tuple[str, ...]:
    return tuple(f"/{version}/{path}" for version in ("v3", "v3beta") for path in paths.split())


def _service(
    name: str,
    methods: Iterable[tuple[str, Right, type[Message], type[Message], str]],
    package: str = "etcdserverpb",
) -> list[Method]:
    return [
        Method(name, method, right, request, response, _json_paths(paths), package)
        for method, right, request, response, paths in methods
    ]


METHODS: Final = (
    *_service(
        "KV",
        (
            ("Range", Right.PERMISSION, kv.RangeRequest, kv.RangeResponse, "kv/range"),
            ("Put", Right.PERMISSION, kv.PutRequest, kv.PutResponse, "kv/put"),
            (
                "DeleteRange",
                Right.PERMISSION,
                kv.DeleteRangeRequest,
                kv.DeleteRangeResponse,
                "kv/deleterange",
            ),
            ("Txn", Right.PERMISSION, kv.TxnRequest, kv.TxnResponse, "kv/txn"),
            ("Compact", Right.ROOT, kv.CompactionRequest, kv.CompactionResponse, "kv/compaction"),
        ),
    ),
    *_service("Watch", (("Watch", Right.PERMISSION, kv.WatchRequest, kv.WatchResponse, "watch"),)),
    *_service(
        "Lease",
        (
            ("LeaseGrant", Right.USER, kv.LeaseGrantRequest, kv.LeaseGrantResponse, "lease/grant"),
            (
                "LeaseRevoke",
                Right.PERMISSION,
                kv.LeaseRevokeRequest,
                kv.LeaseRevokeResponse,
                "lease/revoke kv/lease/revoke",
            ),
            (
                "LeaseKeepAlive",
                Right.PERMISSION,
                kv.LeaseKeepAliveRequest,
                kv.LeaseKeepAliveResponse,
                "lease/keepalive",
            ),
            (
                "LeaseTimeToLive",
                Right.PERMISSION,
                kv.LeaseTimeToLiveRequest,
                kv.LeaseTimeToLiveResponse,
                "lease/timetolive kv/lease/timetolive",
            ),
            (
                "LeaseLeases",
                Right.PERMISSION,
                kv.LeaseLeasesRequest,
                kv.LeaseLeasesResponse,
                "lease/leases kv/lease/leases",
            ),
        ),
    ),
    *_service(
        "Cluster",
        (
            (
                "MemberAdd",
                Right.CURRENT_ROOT,
                cluster.MemberAddRequest,
                cluster.MemberAddResponse,
                "cluster/member/add",
            ),
            (
                "MemberRemove",
                Right.CURRENT_ROOT,
                cluster.MemberRemoveRequest,
                cluster.MemberRemoveResponse,
                "cluster/member/remove",
            ),
            (
                "MemberUpdate",
                Right.CURRENT_ROOT,
                cluster.MemberUpdateRequest,
                cluster.MemberUpdateResponse,
                "cluster/member/update",
            ),
            (
                "MemberList",
                Right.USER,
                cluster.MemberListRequest,
                cluster.MemberListResponse,
                "cluster/member/list",
            ),
            (
                "MemberPromote",
                Right.CURRENT_ROOT,
                cluster.MemberPromoteRequest,
                cluster.MemberPromoteResponse,
                "cluster/member/promote",
            ),
        ),
    ),
    *_service(
        "Maintenance",
        (
            ("Hash", Right.ROOT, auth.NoArguments, cluster.HashResponse, "maintenance/hash"),
            ("Alarm", Right.CURRENT_ROOT, cluster.AlarmRequest, cluster.AlarmResponse, "maintenance/alarm"),
            ("Status", Right.USER, cluster.StatusRequest, cluster.StatusResponse, "maintenance/status"),
            (
                "Defragment",
                Right.ROOT,
                cluster.DefragmentRequest,
                cluster.DefragmentResponse,
                "maintenance/defragment",
            ),
            ("HashKV", Right.ROOT, cluster.HashKVRequest, cluster.HashKVResponse, "maintenance/hashkv"),
            (
                "Snapshot",
                Right.CURRENT_ROOT,
                cluster.SnapshotRequest,
                cluster.SnapshotResponse,
                "maintenance/snapshot",
            ),
            (
                "MoveLeader",
                Right.CURRENT_ROOT,
                cluster.MoveLeaderRequest,
                cluster.MoveLeaderResponse,
                "maintenance/transfer-leadership",
            ),
        ),
    ),
    *_service(
        "Auth",
        (
            ("AuthEnable", Right.ROOT, auth.NoArguments, auth.Empty, "auth/enable"),
            ("AuthDisable", Right.ROOT, auth.NoArguments, auth.Empty, "auth/disable"),
            ("AuthStatus", Right.ROOT, auth.NoArguments, auth.AuthStatusResponse, "auth/status"),
            (
                "Authenticate",
                Right.ANYBODY,
                auth.AuthenticateRequest,
                auth.AuthenticateResponse,
                "auth/authenticate",
            ),
            ("UserAdd", Right.ROOT, auth.UserAddRequest, auth.Empty, "auth/user/add"),
            ("UserGet", Right.PERMISSION, auth.UserRequest, auth.UserGetResponse, "auth/user/get"),
            ("UserList", Right.ROOT, auth.NoArguments, auth.UserListResponse, "auth/user/list"),
            ("UserDelete", Right.ROOT, auth.UserRequest, auth.Empty, "auth/user/delete"),
            (
                "UserChangePassword",
                Right.ROOT,
                auth.UserChangePasswordRequest,
                auth.Empty,
                "auth/user/changepw",
            ),
            ("UserGrantRole", Right.ROOT, auth.UserGrantRoleRequest, auth.Empty, "auth/user/grant"),
            ("UserRevokeRole", Right.ROOT, auth.UserRevokeRoleRequest, auth.Empty, "auth/user/revoke"),
            ("RoleAdd", Right.ROOT, auth.RoleAddRequest, auth.Empty, "auth/role/add"),
            ("RoleGet", Right.PERMISSION, auth.RoleRequest, auth.RoleGetResponse, "auth/role/get"),
            ("RoleList", Right.ROOT, auth.NoArguments, auth.RoleListResponse, "auth/role/list"),
            ("RoleDelete", Right.ROOT, auth.RoleRequest, auth.Empty, "auth/role/delete"),
            (
                "RoleGrantPermission",
                Right.ROOT,
                auth.RoleGrantPermissionRequest,
                auth.Empty,
                "auth/role/grant",
            ),
            (
                "RoleRevokePermission",
                Right.ROOT,
                auth.RoleRevokePermissionRequest,
                auth.Empty,
                "auth/role/revoke",
            ),
        ),
    ),
    *_service(
        "Lock",
        (
            ("Lock", Right.PERMISSION, elections.LockRequest, elections.LockResponse, "lock/lock"),
            ("Unlock", Right.PERMISSION, elections.UnlockRequest, auth.Empty, "lock/unlock"),
        ),
        "v3lockpb",
    ),
    *_service(
        "Election",
        (
            (
                "Campaign",
                Right.PERMISSION,
                elections.CampaignRequest,
                elections.CampaignResponse,
                "election/campaign",
            ),
            ("Proclaim", Right.PERMISSION, elections.ProclaimRequest, auth.Empty, "election/proclaim"),
            (
                "Leader",
                Right.PERMISSION,
                elections.LeaderRequest,
                elections.LeaderResponse,
                "election/leader",
            ),
            (
                "Observe",
                Right.PERMISSION,
                elections.LeaderRequest,
                elections.LeaderResponse,
                "election/observe",
            ),
            ("Resign", Right.PERMISSION, elections.ResignRequest, auth.Empty, "election/resign"),
        ),
        "v3electionpb",
    ),
    *_service(
        "Health",
        (
            ("Check", Right.PROBE, health.HealthCheckRequest, health.HealthCheckResponse, ""),
            ("Watch", Right.PROBE, health.HealthCheckRequest, health.HealthCheckResponse, ""),
        ),
        "grpc.health.v1",
    ),
)

BY_GRPC_PATH: Final = {f"/{method.package}.{method.service}/{method.name}": method for method in METHODS}
BY_JSON_PATH: Final = {path: method for method in METHODS for path in method.paths}
BY_NAME: Final = {method.name: method for method in METHODS if method.right is not Right.PROBE}


def right_of_alarm(request: bytes) -> Right:
    """Return the right that an Alarm request needs: every user may list alarms, but only root may change them.

    No other method's right depends on its request. Raises InvalidMessage if the request cannot be decoded.
    """
    is_listing = decode(cluster.AlarmRequest, request).action == cluster.AlarmAction.GET
    return Right.USER if is_listing else BY_NAME["Alarm"].right
