"""What carries out the requests of `Node` and `Client`: the runtime of a node, or the connection of a client."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence, Sized
from typing import Any, Final, Protocol, TypeAlias

from ...errors import RaftError
from ...ports import Clock, Random
from ...types import LogIndex, Membership, NodeId, Term
from ..core.batch import Batch
from ..core.configuration import Change
from ..session.groups import Appended, RequestGroup, Resolve, ResolvePart
from ..session.requests import LINEARIZABLE, Level
from .ranges import RangeGroup, ResolveRanges

Deliver: TypeAlias = Callable[[Sequence[object] | RaftError], None]
"""Gets the results of commands in their order (`msgspec.Raw`: encoded) or RaftErrors; or one error for all."""

Decode: TypeAlias = Callable[[Any, object, LogIndex], object]
"""Gets a command, its outcome and its index. Returns the result for the caller, or the error to raise."""

RENEWAL_RESULT_NS: Final = 50_000_000
"""A committed renewal waits this long for its result. The node may be applying large effects, which can outlast a lease."""


class ResultQueue(Protocol):
    """Decodes the results of commands in their order, and keeps code of the user from the event loop of a node."""

    @property
    def waiting(self) -> Sized:
        """The results that are not delivered yet. Later ones must not overtake them."""
        ...

    @property
    def passive_commands(self) -> set[type]:
        """The commands whose result types are known so far to have no code of the user."""
        ...

    def add(
        self,
        commands: Sequence[object],
        outcomes: Sequence[object],
        first_index: LogIndex,
        deadline_ns: int,
        decode: Decode,
        deliver: Deliver,
    ) -> None:
        """`decode` may be called in any thread. `deliver` is called once, on the event loop, possibly at once."""
        ...


class Backend(Protocol):
    """`timeout_s` is in seconds; None: the setting `request_timeout_s`.

    Errors that are known at once are raised: NodeStopped, Overloaded, ConfigurationError. Later ones are the outcome, which each
    callback gets exactly once.
    """

    @property
    def clock(self) -> Clock: ...

    @property
    def random(self) -> Random: ...

    def deadline_ns(self, timeout_s: float | None) -> int: ...

    # -- the log

    def submit(
        self,
        payloads: Sequence[bytes],
        condition: tuple[LogIndex, Term] | None,
        timeout_s: float | None,
        resolve: Callable[[Appended | RaftError], None],
    ) -> None:
        """Append these entries, all or none."""
        ...

    def open_group(
        self, need_bytes: int, limit_bytes: int, timeout_s: float | None, resolve: ResolvePart
    ) -> RequestGroup:
        """A group for requests with one entry each, until it is full or this iteration of the event loop ends."""
        ...

    def open_reads(
        self, timeout_s: float | None, resolve: ResolveRanges, level: Level = LINEARIZABLE
    ) -> RangeGroup:
        """A group for ranges to read, likewise. The outcome is the committed batches that contain the range."""
        ...

    async def read_index(self, timeout_s: float | None) -> LogIndex:
        """A linearizable read index that is committed here."""
        ...

    async def load_page(
        self, start: LogIndex, end: LogIndex, timeout_s: float | None
    ) -> tuple[Sequence[Batch], LogIndex]:
        """Batches with the committed entries from `start`, up to `end` or the end of a page, and the index to continue at."""
        ...

    async def await_commit(self, after: LogIndex, timeout_s: float | None = None) -> LogIndex:
        """Wait until more than `after` is committed here, or the timeout; None: without a limit. Returns the commit index."""
        ...

    # -- the state machine

    def admit(self) -> None:
        """Called before each command or query. Raises ConfigurationError if there is no state machine."""
        ...

    def renew(self, payload: bytes, timeout_s: float, resolve: Resolve) -> None:
        """Append a renewal of leases. It does not wait for earlier requests."""
        ...

    def await_results(self, index: LogIndex, count: int, deadline_ns: int, deliver: Deliver) -> None:
        """The results of `count` commands that were appended together, the first at `index`."""
        ...

    def ask_machine(
        self, query: Any, timeout_s: float | None, respond: Callable[[Any], None], level: Level
    ) -> None:
        """The answer to a query; `msgspec.Raw` if it is encoded."""
        ...

    def ask_version(self, timeout_s: float | None, respond: Callable[[Any], None]) -> None:
        """The version of the state machine, a `VersionAnswer`."""
        ...

    def run_statement(
        self, body: bytes, timeout_s: float | None, respond: Callable[[bytes | RaftError], None]
    ) -> None:
        """The leader's answer to a `RunStatement`. It may get the body several times."""
        ...

    # -- the members

    def transfer(self, target: NodeId | None, timeout_s: float | None) -> asyncio.Future[NodeId]:
        """Transfer leadership; None: to the most up-to-date voter. The outcome is the new leader."""
        ...

    def members(self, timeout_s: float | None) -> asyncio.Future[Membership]: ...

    def change(self, change: Change, timeout_s: float | None) -> asyncio.Future[Membership]:
        """Change the members. The outcome is the new list."""
        ...
