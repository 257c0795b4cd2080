"""Compacts the history regularly, as etcd's `--auto-compaction-retention` does."""

import asyncio
import logging
from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from ...errors import RaftError
from ...facade.node import Node
from ...raft.system.log_messages import log_event
from ..store import Store
from ..store.rights import ROOT
from ..wire.kv import CompactionRequest
from ..wire.protobuf import encode
from ..wire.status import EtcdError
from .python_calls import PythonCalls
from .readiness import Readiness

BY_REVISIONS_S: Final = 300.0
"""The time between two compactions if the retention is a number of revisions."""

PERIOD_S_MIN, PERIOD_S_MAX = 1.0, 3_600.0
"""The limits for the time between two compactions if the retention is a time. Within them, both times are equal."""

SAMPLES: Final = 10
"""How many times the current revision is noted between two compactions."""

SAMPLES_MAX: Final = 1 << 20
"""The maximum number of noted revisions, which is enough for a retention of more than ten years."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Retention:
    """How much history is kept: a time, or a number of revisions."""

    time_s: float = 0.0
    revisions: int = 0


class Schedule:
    """Decides when to compact, and up to which revision. Call `due` every `step_s`."""

    def __init__(self, retention: Retention) -> None:
        period_s = (
            min(max(retention.time_s, PERIOD_S_MIN), PERIOD_S_MAX) if retention.time_s else BY_REVISIONS_S
        )
        self.step_s: Final = period_s / SAMPLES
        self._retention = retention
        self._samples: deque[tuple[float, int]] = deque(maxlen=SAMPLES_MAX)
        self._steps = 0

    def due(self, now_s: float, revision: int) -> int:
        """Return the first revision to keep, given the current one, or 0 if no compaction is due."""
        self._samples.append((now_s, revision))
        self._steps += 1
        first = 0
        if self._steps > SAMPLES:
            while self._samples and now_s - self._samples[0][0] >= self._retention.time_s:
                first, self._steps = self._samples.popleft()[1] - self._retention.revisions, 1
        return max(first, 0)


async def compact_forever(
    node: Node[Any, Any, Any, Any], store: Store, readiness: Readiness, retention: Retention
) -> None:
    """Compact the history regularly while this node is the leader.

    Every member notes the revisions, so that a new leader can continue.
    """
    schedule, calls = Schedule(retention), PythonCalls(store, ROOT)
    while True:
        # A failed compaction is not repeated, because the next one also removes its revisions.
        with suppress(RaftError, EtcdError):
            first = (
                schedule.due(node.clock.now_ns() / 1e9, store.feed.revision) if readiness.is_serving else 0
            )
            if first > max(store.compacted, 1) and node.status().role == "leader":
                answer = await calls.call("compact", encode(CompactionRequest(revision=first)), {})
                if not answer.code:
                    log_event(logging.INFO, "compacted", {"node": node.status().id, "revision": first})
        await asyncio.sleep(schedule.step_s)
