"""`QueryGroup`: queries of a node's own process that share one read index, one deadline and one place in the queue."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, NoReturn, TypeAlias

import msgspec

from ...errors import RaftError
from ...raft.api.futures import own_copy
from ...raft.session.requests import Level
from .parked import Wait

Member: TypeAlias = tuple[object, Callable[[Any], None], asyncio.Future[Any] | None]
"""A query, the callback for its outcome, and the future that its caller may cancel."""


class QueryGroup(msgspec.Struct, eq=False):
    """Queries that share a read. Its `members` are those that have not begun, in the order of their calls.

    The group waits in `Calls` as one `Query`, whose `ask` it is, so a timeout, a refusal or a repair treats it like any
    query. Each member counts as a pending call. A member is removed before it runs, so it gets only one outcome.

    new_wait: makes the `Wait` of a member that leaves the group. Most never do, and each object costs time.
    """

    members: deque[Member]
    timeout_s: float | None
    level: Level
    deadline_ns: int
    new_wait: Callable[[QueryGroup, Member], Wait]

    def __call__(self) -> NoReturn:
        raise AssertionError("the scheduler runs the members of a group one by one")

    def fail(self, error: RaftError) -> None:
        """End the remaining queries with an error."""
        while self.members:
            _, respond, _ = self.members.popleft()
            respond(own_copy(error))


def query_count(ask: Callable[[], object]) -> int:
    """Return how many pending queries a place in the queue stands for. `ask` is that of its `Query`."""
    return len(ask.members) if isinstance(ask, QueryGroup) else 1
