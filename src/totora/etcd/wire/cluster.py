"""Messages about the cluster: the services Cluster and Maintenance."""

from enum import IntEnum
from typing import Annotated

from .kv import ResponseHeader
from .message import UNSIGNED, UNSIGNED_32, Message


class Member(Message):
    """A member of the cluster.

    name, client_urls: empty if it was never started.
    """

    id: Annotated[int, 1, UNSIGNED, "ID"] = 0
    name: Annotated[str, 2] = ""
    peer_urls: Annotated[list[str], 3, "peerURLs"] = []
    client_urls: Annotated[list[str], 4, "clientURLs"] = []
    is_learner: Annotated[bool, 5, "isLearner"] = False


class MemberAddRequest(Message):
    peer_urls: Annotated[list[str], 1, "peerURLs"] = []
    is_learner: Annotated[bool, 2, "isLearner"] = False


class MemberAddResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    member: Annotated[Member | None, 2] = None
    members: Annotated[list[Member], 3] = []


class MemberRemoveRequest(Message):
    id: Annotated[int, 1, UNSIGNED, "ID"] = 0


class MemberRemoveResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    members: Annotated[list[Member], 2] = []


class MemberUpdateRequest(Message):
    id: Annotated[int, 1, UNSIGNED, "ID"] = 0
    peer_urls: Annotated[list[str], 2, "peerURLs"] = []


class MemberUpdateResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    members: Annotated[list[Member], 2] = []


class MemberListRequest(Message):
    linearizable: Annotated[bool, 1] = False


class MemberListResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    members: Annotated[list[Member], 2] = []


class MemberPromoteRequest(Message):
    id: Annotated[int, 1, UNSIGNED, "ID"] = 0


class MemberPromoteResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    members: Annotated[list[Member], 2] = []


# -- Maintenance


class AlarmType(IntEnum):
    NONE = 0
    NOSPACE = 1
    CORRUPT = 2


class AlarmAction(IntEnum):
    GET = 0
    ACTIVATE = 1
    DEACTIVATE = 2


class AlarmRequest(Message):
    action: Annotated[AlarmAction, 1] = AlarmAction.GET
    member_id: Annotated[int, 2, UNSIGNED, "memberID"] = 0
    alarm: Annotated[AlarmType, 3] = AlarmType.NONE


class AlarmMember(Message):
    member_id: Annotated[int, 1, UNSIGNED, "memberID"] = 0
    alarm: Annotated[AlarmType, 2] = AlarmType.NONE


class AlarmResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    alarms: Annotated[list[AlarmMember], 2] = []


class StatusRequest(Message):
    pass


class DowngradeInfo(Message):
    enabled: Annotated[bool, 1] = False
    target_version: Annotated[str, 2, "targetVersion"] = ""


class StatusResponse(Message):
    """The state of a member. Sizes are in bytes."""

    header: Annotated[ResponseHeader | None, 1] = None
    version: Annotated[str, 2] = ""
    db_size: Annotated[int, 3, "dbSize"] = 0
    leader: Annotated[int, 4, UNSIGNED] = 0
    raft_index: Annotated[int, 5, UNSIGNED, "raftIndex"] = 0
    raft_term: Annotated[int, 6, UNSIGNED, "raftTerm"] = 0
    raft_applied_index: Annotated[int, 7, UNSIGNED, "raftAppliedIndex"] = 0
    errors: Annotated[list[str], 8] = []
    db_size_in_use: Annotated[int, 9, "dbSizeInUse"] = 0
    is_learner: Annotated[bool, 10, "isLearner"] = False
    storage_version: Annotated[str, 11, "storageVersion"] = ""
    db_size_quota: Annotated[int, 12, "dbSizeQuota"] = 0
    downgrade_info: Annotated[DowngradeInfo | None, 13, "downgradeInfo"] = None


class DefragmentRequest(Message):
    pass


class DefragmentResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None


class HashResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    hash: Annotated[int, 2, UNSIGNED_32] = 0


class HashKVRequest(Message):
    revision: Annotated[int, 1] = 0


class HashKVResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    hash: Annotated[int, 2, UNSIGNED_32] = 0
    compact_revision: Annotated[int, 3] = 0
    hash_revision: Annotated[int, 4] = 0


class MoveLeaderRequest(Message):
    target_id: Annotated[int, 1, UNSIGNED, "targetID"] = 0


class MoveLeaderResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None


class SnapshotRequest(Message):
    pass


class SnapshotResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    remaining_bytes: Annotated[int, 2, UNSIGNED] = 0
    blob: Annotated[bytes, 3] = b""
    version: Annotated[str, 4] = ""
