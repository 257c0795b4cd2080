"""Checks that no waiting query has missed the change that answers it."""

from __future__ import annotations

from ...aio.server.apply.parked import Query
from ...aio.server.runtime import Runtime
from ...errors import NotYet
from ...machines.waiters import topic_of

WOKEN = "a query that has an answer is woken"


def check_parked(runtime: Runtime) -> None:
    """Repeat the parked queries of an idle node. Raises AssertionError if one has an answer."""
    applier = runtime.applier
    if applier is not None and applier.is_between_batches and not applier._scheduled:
        for query in applier.calls.parked:
            assert not _has_answer(query), f"{WOKEN}: it still waits with {query.refusal!r}"


def _has_answer(query: Query) -> bool:
    topic = query.refusal and topic_of(query.refusal)
    if topic and topic.reports_progress:
        return False  # A watch that is not woken loses the change, which its workload finds.
    try:
        query.ask()
    except Exception as error:
        return not isinstance(error, NotYet)
    return True
