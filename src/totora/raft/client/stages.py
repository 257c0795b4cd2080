"""The stages of a `ClusterConnection`, one class each. State that exists only in one stage is only in its class.

    Idle -> Dialling -> [Sampling] -> [CatchingUp] -> Serving
    Serving -> Serving, over another stream          the client moves to the leader
    Serving -> Draining -> Dialling                  it returns to its own node
    a stage with a stream -> Failed -> Waiting -> Dialling
    any stage -> Closed

Requests are only sent in the stage `Serving`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypeAlias

from ...ports import Timer
from ..wire.handshake import Welcome
from .client_stream import ClientEnd
from .earlier_releases import EntrySample


class Idle:
    """No request has needed a node yet."""


@dataclass(slots=True)
class Waiting:
    """The timer begins the next attempt."""

    timer: Timer


class Closed:
    """The client is closed, and dials no node again."""


@dataclass(slots=True)
class WithStream:
    """The base of the stages that have a stream."""

    end: ClientEnd


class Dialling(WithStream):
    """The node has not accepted the client yet."""


class Failed(WithStream):
    """The stream has ended, and the next attempt is not planned yet. Callers that learn an outcome now must not dial."""


@dataclass(slots=True)
class Accepted(WithStream):
    """The base of the stages in which the node has accepted the client."""

    welcome: Welcome


@dataclass(slots=True)
class Sampling(Accepted):
    """The node has not checked the entry type, so the client checks the latest entries itself."""

    sample: EntrySample


@dataclass(slots=True)
class AskingWhoLeads:
    """The client waits for the status of its node, which names the leader."""

    request_id: int


@dataclass(slots=True)
class DiallingLeader:
    """A second stream is opened to the leader. The client can move when the leader has accepted it."""

    end: ClientEnd


@dataclass(slots=True)
class Serving(Accepted):
    """Requests are sent to this node, also while a move is being prepared.

    is_leader: whether the node led at the last check.
    move: how far a move to the leader has got; None: none is being prepared.
    """

    is_leader: bool = False
    move: AskingWhoLeads | DiallingLeader | None = None


@dataclass(slots=True)
class Returning(Accepted):
    """The base of the two waits on the way back to the own node. until_ns: when the client stops waiting."""

    until_ns: int


class Draining(Returning):
    """The stream is only kept for the outcomes that its node owes, because another node might not have them."""


class CatchingUp(Returning):
    """The own node confirms a read with the leader. Otherwise a stale read could miss what this client has seen."""


Stage: TypeAlias = Idle | Waiting | Dialling | Sampling | CatchingUp | Serving | Draining | Failed | Closed
