"""The optional parts that a `MachineRuntime` can add to a node. Only replicated objects have them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from ...types import LogIndex, NodeId, Term
from ..core.batch import Batch
from ..core.messages import InterfaceReport, Propose
from ..machine.migration_failed import MigrationFailed
from ..schema.interface import Interface
from ..session.arrivals import Admits, Executes
from ..wire.handshake import Hello


class Executing(Executes, Protocol):
    """Executes commands at the leader, before they are in the log."""

    @property
    def is_busy(self) -> bool: ...
    @property
    def running_ns(self) -> int: ...
    @property
    def late_calls(self) -> int: ...
    def review(self) -> None: ...
    def take_outcomes(self, index: LogIndex, term: Term) -> list[object] | None: ...


class Admitting(Admits, Protocol):
    """Converts or refuses the calls of other releases."""

    def interface_of(self, hello: Hello, described: bytes) -> Interface | None: ...
    def from_other_release(self, message: Propose, caller: Interface) -> Propose: ...
    def query(
        self, query: bytes, caller: Interface, remaining_ns: int, respond: Callable[[object], None]
    ) -> tuple[bytes, Callable[[object], None]]: ...


class PeerReleases(Protocol):
    """Learns which calls the other members understand."""

    @property
    def yields(self) -> bool: ...
    def link_up(self, peer: NodeId, digest: int) -> None: ...
    def link_lost(self, peer: NodeId) -> None: ...
    def received(self, peer: NodeId, report: InterfaceReport) -> None: ...


class Attempt(Protocol):
    is_over: bool

    def start(self) -> None: ...
    def review(self) -> None: ...


class Migrations(Protocol):
    """Runs migrations at the leader, before their version is in the log."""

    def can_run_alone(self, version: int) -> bool: ...
    def alone(
        self,
        batch: Batch,
        is_wanted: Callable[[], bool],
        failed: Callable[[MigrationFailed], object],
        succeeded: Callable[[], None],
    ) -> Attempt: ...
    def tentative(
        self,
        batch: Batch,
        decide: Callable[[MigrationFailed | None, str | None], bool],
        is_wanted: Callable[[], bool],
    ) -> Attempt: ...


class Supervising(Protocol):
    """Has threads that run code of the user."""

    @property
    def lingering(self) -> int: ...
    @property
    def abandoned_ns(self) -> int: ...
    def note_stop(self, cause: BaseException | None) -> None: ...
    def stop(self) -> None: ...
