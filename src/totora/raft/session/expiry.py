"""When to search for requests whose deadline has passed. Each search goes through all requests, so it is not done for each
deadline.
"""

from collections.abc import Sequence
from typing import Final

from ...errors import Overloaded
from ...types import FAR_NS

FEW: Final = 64
SCAN_NS: Final = 2_000
"""The time that each pending request adds to the minimum interval between two searches for expired requests.

It is many times what the search takes, so an overloaded node with many late requests spends little time on searching.
"""


def too_late(cause: str = "") -> Overloaded:
    """Return the error for a call that was not sent or not begun, because its answer would have missed its deadline.

    cause: a sentence about the command or transaction that has delayed it, if the leader has named one.
    """
    advice = cause or "slow down, or send it again with a longer timeout"
    return Overloaded(
        0,
        why="the call waited so long behind other commands that it could not be answered within its timeout, so it was not "
        f"executed: {advice}",
    )


def next_scan_ns(deadlines: Sequence[int], now: int) -> int:
    """Return when to search for expired requests next: at the earliest deadline, or later if there are many."""
    if not deadlines:
        return FAR_NS
    earliest_ns = min(deadlines)
    return earliest_ns if len(deadlines) <= FEW else max(earliest_ns, now + SCAN_NS * len(deadlines))
