"""`Fragment`: some bytes of a part of a snapshot."""

from collections.abc import Callable
from typing import NamedTuple


class Fragment(NamedTuple):
    """Some bytes of a part of a snapshot. A large part consists of several, so that it can be saved in short steps.

    data: the bytes, which are empty if the step has only done other work.
    verify: checks the data, and adds it to the checksums. Another thread may call these functions, in their order.
    """

    data: bytes
    verify: Callable[[], None] | None = None
    ends_part: bool = False
