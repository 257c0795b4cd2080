"""Messages of the services Lock and Election."""

from typing import Annotated

from .kv import KeyValue, ResponseHeader
from .message import Message


class LockRequest(Message):
    name: Annotated[bytes, 1] = b""
    lease: Annotated[int, 2] = 0


class LockResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    key: Annotated[bytes, 2] = b""


class UnlockRequest(Message):
    key: Annotated[bytes, 1] = b""


class LeaderKey(Message):
    """Identifies the leader of an election.

    rev: the revision that created its key.
    """

    name: Annotated[bytes, 1] = b""
    key: Annotated[bytes, 2] = b""
    rev: Annotated[int, 3] = 0
    lease: Annotated[int, 4] = 0


class CampaignRequest(Message):
    name: Annotated[bytes, 1] = b""
    lease: Annotated[int, 2] = 0
    value: Annotated[bytes, 3] = b""


class CampaignResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    leader: Annotated[LeaderKey | None, 2] = None


class ProclaimRequest(Message):
    leader: Annotated[LeaderKey | None, 1] = None
    value: Annotated[bytes, 2] = b""


class ResignRequest(Message):
    leader: Annotated[LeaderKey | None, 1] = None


class LeaderRequest(Message):
    name: Annotated[bytes, 1] = b""


class LeaderResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    kv: Annotated[KeyValue | None, 2] = None
