"""Limits for the result of a request, and for the size of the store after it.

A request begins with its limits, so all replicas decide the same, whatever their settings are. They are a
protobuf field with an unused number.
"""

from struct import Struct
from typing import Final

from ...classes.transactions.running import running_here
from ...rules import Rule
from ..wire.status import Code, EtcdError
from .answers import error
from .state import Component

RESULT_BYTES_MAX: Final = 8 << 20
"""Maximum size of the keys and values that a command returns. Every replica builds and keeps the result."""

OLD_RESULT_BYTES_MAX: Final = 16 << 20
"""The size limit for the result of a command before the feature level `Rule.ETCD_LIMITS`.

A command with a larger result takes effect, but its result is not built.
"""

SMALL_BYTES: Final = 16 << 10
"""The memory that a request first reserves for its result."""

KEY_READS_MAX: Final = 128
"""Maximum number of requests in one call of `Store.read_keys`."""

RESERVE_MORE: Final = -1
"""The error code for a request whose result needs more memory than its sender has reserved.

The request has had no effect, and the text of the error is the size of the result.
"""

_UNLIMITED: Final = (1 << 64) - 1
_HEAD: Final = b"\xfa\x7f\x0c"
"""The beginning of the protobuf field with the limits: the field number 2,047, and the length of 12 bytes."""
_FIELD: Final = Struct("<3sIQ")

space_exceeded: Final = error(Code.RESOURCE_EXHAUSTED, "mvcc: database space exceeded")
keys_too_many: Final = error(
    Code.RESOURCE_EXHAUSTED, "the transaction examines too many keys: use fewer ranges"
)
result_omitted: Final = error(Code.UNKNOWN, "the request took effect, but its response is too large")


def with_limits(request: bytes, reserved_bytes: int, quota_bytes: int) -> bytes:
    """Put limits in front of an encoded request.

    reserved_bytes: the memory that is reserved for the result.
    """
    return _FIELD.pack(_HEAD, min(reserved_bytes, 0xFFFF_FFFF), min(quota_bytes, _UNLIMITED)) + request


def are_in_force() -> bool:
    """Whether the current command or query fails if it exceeds a limit."""
    running = running_here()
    return running is None or running.rules >= Rule.ETCD_LIMITS


class Limits(Component):
    """Checks the limits of the current request. It is not part of the state.

    refused: the size of the store and the quota when the latest write was refused; None: it was accepted.
    """

    def __init__(self) -> None:
        self._reserved_bytes = self._quota_bytes = _UNLIMITED
        self.refused: tuple[int, int] | None = None

    def begin(self, request: bytes) -> bytes:
        """Use the limits of this request, and return the rest of it."""
        if request.startswith(_HEAD) and len(request) >= _FIELD.size:
            _, self._reserved_bytes, self._quota_bytes = _FIELD.unpack_from(request)
            return request[_FIELD.size :]
        self._reserved_bytes = self._quota_bytes = _UNLIMITED
        return request

    def fits(self, size_bytes: int) -> bool:
        """Return whether a store of this size is within the quota."""
        return size_bytes <= self._quota_bytes

    def check_space(self, used_bytes: int, added_bytes: int) -> None:
        """Check that a write stays within the quota. Raises EtcdError if it does not and limits are in force."""
        if used_bytes + added_bytes <= self._quota_bytes:
            self.refused = None
        elif are_in_force():
            self.refused = used_bytes, self._quota_bytes
            raise space_exceeded()

    def check_result(self, size_bytes: int, max_bytes: int = _UNLIMITED) -> None:
        """Check the size of a result. Raises EtcdError if it exceeds `max_bytes`, or what its sender has reserved."""
        if size_bytes > max_bytes:
            raise EtcdError(
                Code.RESOURCE_EXHAUSTED,
                f"etcdserver: the response would exceed {max_bytes} bytes: request fewer keys at a time",
            )
        if size_bytes > self._reserved_bytes:
            raise EtcdError(RESERVE_MORE, str(size_bytes))

    def check_command(self, size_bytes: int) -> bool:
        """Check the size of a command's result, and return whether to build that result.

        Raises EtcdError if it is too large. Before the feature level `Rule.ETCD_LIMITS`, the command must keep its
        effect, so this returns False instead.
        """
        running = running_here() if size_bytes else None
        if running is None or running.rules >= Rule.ETCD_LIMITS:
            self.check_result(size_bytes, RESULT_BYTES_MAX)
        elif size_bytes > OLD_RESULT_BYTES_MAX:
            running.omit_result()
            return False
        return True
