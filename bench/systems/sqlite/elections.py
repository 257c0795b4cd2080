"""Collects what a node knows about the reason for an election.

A leader that "waits for a leader" in its own term has stepped down, because its disk has stalled or it has lost its majority.
If a follower first "asks whether it could win", it has not heard the leader. The long durations tell these causes apart.
"""

import logging
from collections import deque
from collections.abc import Iterator
from typing import Any, Final

EVENTS: Final = frozenset(
    (
        "became_follower",
        "became_pre_candidate",
        "became_candidate",
        "became_leader",
        "handing_over",
        "link_lost",
        "slow",
    )
)
LINES_MAX: Final = 20
LONG_S: Final = "0.5"
"""The bound of a bucket in the histograms of a node."""


class ElectionLog(logging.Handler):
    """The last events around elections, with their times."""

    def __init__(self) -> None:
        super().__init__()
        self.setFormatter(logging.Formatter("%(asctime)s %(message)s"))
        self.lines: deque[str] = deque(maxlen=LINES_MAX)

    def listen(self) -> None:
        logger = logging.getLogger("totora")
        logger.setLevel(logging.INFO)
        logger.addHandler(self)
        # Python prints warnings by itself only as long as there is no handler.
        warnings = logging.StreamHandler()
        warnings.setLevel(logging.WARNING)
        logger.addHandler(warnings)

    def emit(self, record: logging.LogRecord) -> None:
        if getattr(record, "event", None) in EVENTS:
            self.lines.append(self.format(record))


def long_durations(node: Any) -> Iterator[str]:
    """A line for each histogram with long durations, such as writes to the log or delays of the event loop."""
    for metric in node.metrics():
        total = sum(each.value for each in metric.samples if each.labels.get("le") == "+Inf")
        short = sum(each.value for each in metric.samples if each.labels.get("le") == LONG_S)
        if total > short:
            yield f"{metric.name}: {total - short:.0f} over {LONG_S} s since the start"
