"""Messages about keys: the services KV, Watch and Lease."""

from enum import IntEnum
from typing import Annotated

from .message import UNSIGNED, Message


class ResponseHeader(Message):
    """The header of every response.

    revision: the revision of the store after the request.
    """

    cluster_id: Annotated[int, 1, UNSIGNED] = 0
    member_id: Annotated[int, 2, UNSIGNED] = 0
    revision: Annotated[int, 3] = 0
    raft_term: Annotated[int, 4, UNSIGNED] = 0


class KeyValue(Message):
    """A key with its value.

    create_revision: the revision that created the key.
    mod_revision: the revision that last changed it.
    version: the number of changes since it was created.
    lease: the lease that the key depends on; 0: none.
    """

    key: Annotated[bytes, 1] = b""
    create_revision: Annotated[int, 2] = 0
    mod_revision: Annotated[int, 3] = 0
    version: Annotated[int, 4] = 0
    value: Annotated[bytes, 5] = b""
    lease: Annotated[int, 6] = 0


class EventType(IntEnum):
    """Whether a key was set or deleted."""

    PUT = 0
    DELETE = 1


class Event(Message):
    """A change of a key. The key-value pair of a deletion contains only the key and the revision of the deletion."""

    type: Annotated[EventType, 1] = EventType.PUT
    kv: Annotated[KeyValue | None, 2] = None
    prev_kv: Annotated[KeyValue | None, 3] = None


# -- KV


class SortOrder(IntEnum):
    NONE = 0
    ASCEND = 1
    DESCEND = 2


class SortTarget(IntEnum):
    KEY = 0
    VERSION = 1
    CREATE = 2
    MOD = 3
    VALUE = 4


class RangeRequest(Message):
    """Read the keys from `key` to `range_end`, which is not included.

    range_end: empty: only `key`; a zero byte: all keys from `key` on.
    limit: the maximum number of keys; 0: no limit.
    revision: the revision to read; 0: the latest.
    serializable: read the state of this member, which may be old.
    """

    key: Annotated[bytes, 1] = b""
    range_end: Annotated[bytes, 2] = b""
    limit: Annotated[int, 3] = 0
    revision: Annotated[int, 4] = 0
    sort_order: Annotated[SortOrder, 5] = SortOrder.NONE
    sort_target: Annotated[SortTarget, 6] = SortTarget.KEY
    serializable: Annotated[bool, 7] = False
    keys_only: Annotated[bool, 8] = False
    count_only: Annotated[bool, 9] = False
    min_mod_revision: Annotated[int, 10] = 0
    max_mod_revision: Annotated[int, 11] = 0
    min_create_revision: Annotated[int, 12] = 0
    max_create_revision: Annotated[int, 13] = 0


class RangeResponse(Message):
    """The keys of a range.

    more: whether `limit` left out some of them.
    count: the number of keys in the whole range.
    """

    header: Annotated[ResponseHeader | None, 1] = None
    kvs: Annotated[list[KeyValue], 2] = []
    more: Annotated[bool, 3] = False
    count: Annotated[int, 4] = 0


class PutRequest(Message):
    """Set the value of a key.

    lease: the lease with which the key ends; 0: none.
    prev_kv: return the former value.
    ignore_value, ignore_lease: keep the present value or lease. The key must exist.
    """

    key: Annotated[bytes, 1] = b""
    value: Annotated[bytes, 2] = b""
    lease: Annotated[int, 3] = 0
    prev_kv: Annotated[bool, 4] = False
    ignore_value: Annotated[bool, 5] = False
    ignore_lease: Annotated[bool, 6] = False


class PutResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    prev_kv: Annotated[KeyValue | None, 2] = None


class DeleteRangeRequest(Message):
    """Delete the keys from `key` to `range_end`, as in `RangeRequest`. prev_kv: return the deleted keys with their values."""

    key: Annotated[bytes, 1] = b""
    range_end: Annotated[bytes, 2] = b""
    prev_kv: Annotated[bool, 3] = False


class DeleteRangeResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    deleted: Annotated[int, 2] = 0
    prev_kvs: Annotated[list[KeyValue], 3] = []


class CompareResult(IntEnum):
    """How the property of a key must compare with the value of the condition."""

    EQUAL = 0
    GREATER = 1
    LESS = 2
    NOT_EQUAL = 3


class CompareTarget(IntEnum):
    """The property of a key that a condition compares. CREATE and MOD are the revisions that created and last changed it."""

    VERSION = 0
    CREATE = 1
    MOD = 2
    VALUE = 3
    LEASE = 4


class Compare(Message):
    """A condition of a transaction: a property of a key, or of all keys of a range, compared with a value.

    At most one of the fields from `version` to `lease` is set, and `target` must name it:
    `Compare(key=b"owner", target=CompareTarget.VALUE, value=b"ann")`. A missing one counts as zero or empty.
    """

    result: Annotated[CompareResult, 1] = CompareResult.EQUAL
    target: Annotated[CompareTarget, 2] = CompareTarget.VERSION
    key: Annotated[bytes, 3] = b""
    version: Annotated[int | None, 4] = None
    create_revision: Annotated[int | None, 5] = None
    mod_revision: Annotated[int | None, 6] = None
    value: Annotated[bytes | None, 7] = None
    lease: Annotated[int | None, 8] = None
    range_end: Annotated[bytes, 64] = b""


class RequestOp(Message):
    """An operation of a transaction. Exactly one field is set."""

    request_range: Annotated[RangeRequest | None, 1] = None
    request_put: Annotated[PutRequest | None, 2] = None
    request_delete_range: Annotated[DeleteRangeRequest | None, 3] = None
    request_txn: Annotated[TxnRequest | None, 4] = None


class TxnRequest(Message):
    """Execute `success` if all conditions hold, otherwise `failure`, in one step."""

    compare: Annotated[list[Compare], 1] = []
    success: Annotated[list[RequestOp], 2] = []
    failure: Annotated[list[RequestOp], 3] = []


class ResponseOp(Message):
    response_range: Annotated[RangeResponse | None, 1] = None
    response_put: Annotated[PutResponse | None, 2] = None
    response_delete_range: Annotated[DeleteRangeResponse | None, 3] = None
    response_txn: Annotated[TxnResponse | None, 4] = None


class TxnResponse(Message):
    """The result of a transaction.

    succeeded: whether all conditions held.
    responses: the results of the executed requests, in order.
    """

    header: Annotated[ResponseHeader | None, 1] = None
    succeeded: Annotated[bool, 2] = False
    responses: Annotated[list[ResponseOp], 3] = []


class CompactionRequest(Message):
    """Forget the history before a revision."""

    revision: Annotated[int, 1] = 0
    physical: Annotated[bool, 2] = False


class CompactionResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None


# -- Watch


class FilterType(IntEnum):
    NOPUT = 0
    NODELETE = 1


class WatchCreateRequest(Message):
    """Report the changes of a range.

    start_revision: the first revision to report; 0: the next one.
    watch_id: the ID of the watch; 0: the server chooses one.
    fragment: whether the changes of one revision may be split over several responses.
    """

    key: Annotated[bytes, 1] = b""
    range_end: Annotated[bytes, 2] = b""
    start_revision: Annotated[int, 3] = 0
    progress_notify: Annotated[bool, 4] = False
    filters: Annotated[list[FilterType], 5] = []
    prev_kv: Annotated[bool, 6] = False
    watch_id: Annotated[int, 7] = 0
    fragment: Annotated[bool, 8] = False


class WatchCancelRequest(Message):
    watch_id: Annotated[int, 1] = 0


class WatchProgressRequest(Message):
    pass


class WatchRequest(Message):
    """A message of a client on a watch stream. Exactly one field is set."""

    create_request: Annotated[WatchCreateRequest | None, 1] = None
    cancel_request: Annotated[WatchCancelRequest | None, 2] = None
    progress_request: Annotated[WatchProgressRequest | None, 3] = None


class WatchResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    watch_id: Annotated[int, 2] = 0
    created: Annotated[bool, 3] = False
    canceled: Annotated[bool, 4] = False
    compact_revision: Annotated[int, 5] = 0
    cancel_reason: Annotated[str, 6] = ""
    fragment: Annotated[bool, 7] = False
    events: Annotated[list[Event], 11] = []


# -- Lease


class LeaseGrantRequest(Message):
    """Create a lease.

    ttl: its duration in seconds.
    id: its ID; 0: the server chooses one.
    """

    ttl: Annotated[int, 1, "TTL"] = 0
    id: Annotated[int, 2, "ID"] = 0


class LeaseGrantResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    id: Annotated[int, 2, "ID"] = 0
    ttl: Annotated[int, 3, "TTL"] = 0
    error: Annotated[str, 4] = ""


class LeaseRevokeRequest(Message):
    id: Annotated[int, 1, "ID"] = 0


class LeaseRevokeResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None


class LeaseKeepAliveRequest(Message):
    id: Annotated[int, 1, "ID"] = 0


class LeaseKeepAliveResponse(Message):
    """The answer to the renewal of a lease. A `ttl` of 0 means that the lease has ended."""

    header: Annotated[ResponseHeader | None, 1] = None
    id: Annotated[int, 2, "ID"] = 0
    ttl: Annotated[int, 3, "TTL"] = 0


class LeaseTimeToLiveRequest(Message):
    id: Annotated[int, 1, "ID"] = 0
    keys: Annotated[bool, 2] = False


class LeaseTimeToLiveResponse(Message):
    """The state of a lease. ttl: the remaining seconds; -1: the lease has ended."""

    header: Annotated[ResponseHeader | None, 1] = None
    id: Annotated[int, 2, "ID"] = 0
    ttl: Annotated[int, 3, "TTL"] = 0
    granted_ttl: Annotated[int, 4, "grantedTTL"] = 0
    keys: Annotated[list[bytes], 5] = []


class LeaseLeasesRequest(Message):
    pass


class LeaseStatus(Message):
    id: Annotated[int, 1, "ID"] = 0


class LeaseLeasesResponse(Message):
    header: Annotated[ResponseHeader | None, 1] = None
    leases: Annotated[list[LeaseStatus], 2] = []
