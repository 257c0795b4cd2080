"""`MachineParts`: the parts that a running node has for its state machine, and the `Site` from which they are built.

One function builds them for each kind of state machine; `plugin` says where those functions are.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from ...errors import RaftError
from ...raft.api.backend import Backend, ResultQueue
from ...raft.core.messages import Message
from ...raft.node.health.metrics import Metric
from ...raft.node.health.state_health import Fault, PeerExecutors
from ...raft.node.node_context import NodeContext
from ...raft.node.node_links import PeerReleases
from ...raft.node.peers import Peers
from ...raft.node.requests.requests import Requests
from ...raft.node.requests.statements import StepTaker
from ...raft.wire.client import Termination
from ...reasons import Explanation
from ...types import LogIndex, NodeId, NodeStatus
from ..apply.applier import Applier
from ..apply.progress import Surroundings
from ..apply.timekeeping import Timekeeper
from ..observers import Observer
from ..replica.context import Context
from ..replica.replica import Replica
from ..supervision.supervisor import Supervisor
from .optional_parts import Admitting, Executing, Migrations
lazy from ..stored.file_checker import FileChecker

# `dataclass` would complete the lazy import if an annotation named it directly.
type _FileChecker = FileChecker

type ConfirmRead = Callable[[float | None, Callable[[LogIndex | RaftError], None]], None]
"""Asks a majority to confirm the leader. It gets a timeout in seconds, and a callback for the leader's commit index."""


class Site(NamedTuple):
    """What a starting node offers to the function that builds its `MachineParts`.

    around: what an applier needs of the node.
    supervisor: watches the user's code.
    send: sends a message to another member.
    confirm_read: may be called once the node has started.
    """

    node: NodeContext
    around: Surroundings
    supervisor: Supervisor
    peers: Peers
    send: Callable[[NodeId, Message], bool]
    confirm_read: ConfirmRead


@dataclass(frozen=True, kw_only=True)
class MachineParts:
    """The parts that apply the log to a state machine and protect its state, and the functions that the node calls.

    Each kind of state machine has these:

    replica: saves, compares and repairs the state. It leads to the `context`, the `applier` and the `supervisor`.
    observers: returns the parts that act when entries are applied, in their order. It is called once, with the node's
        requests.
    next_index: returns the entry that the state machine is executing, or else the first that it has not applied.
    warning: returns a sentence for the status, if the node has nothing worse to report.

    These parts are optional:

    executor: executes commands at the leader. Without it, every node executes the commands that this one appends.
    admission: converts the calls of other releases. Without it, calls are passed on as they arrive.
    releases: tracks which calls the other members understand.
    migrations: runs migrations at the leader. Without it, the leader raises a version without trying it.
    peer_executors: lets the engines of the members decide who leads.
    file_checker: checks the file of a state on disk.
    steps: takes the statements of SQL transactions.
    replay_applier: the class that replays the log for a state in memory, before the node begins to listen.

    The node calls all functions of each of these lists, in their order:

    on_start: after the applier has started.
    on_tick: each time that it measures its delays.
    on_written: when more of the log is on its disk.
    on_sample: once a second, for the measurements from which `faults` are judged.
    describers: each adds its fields to the status.
    faults, metrics: each returns those that only this kind of state machine has.

    The remaining functions have a default that suits most kinds:

    terminate: rolls back the holder of SQLite's write lock. It gets the ID of the holder, and the operator's name.
    timer_delay_ns: returns for how long the earliest timer has been due, or 0 if none is.
    local_decoders: returns the decoders of results and of stored values for callers in this process. Each is None if
        the callers decode these themselves.
    """

    replica: Replica
    observers: Callable[[Requests], Iterable[Observer]]
    next_index: Callable[[], LogIndex]
    warning: Callable[[], Explanation | None]

    executor: Executing | None = None
    admission: Admitting | None = None
    releases: PeerReleases | None = None
    migrations: Migrations | None = None
    peer_executors: PeerExecutors | None = None
    file_checker: _FileChecker | None = None
    steps: StepTaker | None = None
    replay_applier: type[Applier] = Applier

    on_start: Sequence[Callable[[], object]] = ()
    on_tick: Sequence[Callable[[], object]] = ()
    on_written: Sequence[Callable[[], object]] = ()
    on_sample: Sequence[Callable[[], object]] = ()
    describers: Sequence[Callable[[NodeStatus], NodeStatus]] = ()
    faults: Sequence[Callable[[], Iterable[Fault]]] = ()
    metrics: Sequence[Callable[[], Iterable[Metric]]] = ()

    terminate: Callable[[str, str], Termination] = lambda *_: "unknown"
    timer_delay_ns: Callable[[], int] = lambda: 0
    local_decoders: Callable[[Callable[[], Backend]], tuple[ResultQueue | None, object]] = lambda _: (
        None,
        None,
    )

    @cached_property
    def context(self) -> Context:
        return self.replica.context

    @cached_property
    def applier(self) -> Applier:
        return self.context.applier

    @cached_property
    def supervisor(self) -> Supervisor:
        return self.context.supervisor


def common_observers(replica: Replica) -> list[Observer]:
    """Create the observers that each kind of state machine has."""
    context = replica.context
    return [
        Timekeeper(context.engine, context.local.time, context.clock, context.guard, context.log),
        replica,
    ]
