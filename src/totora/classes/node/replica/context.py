"""`ObjectsContext`: a `Context` with threads for the code of the user."""

from __future__ import annotations

from ....raft.state.apply.applier import Applier
from ....raft.state.replica.context import Context
from ....raft.state.replica.node_context import NodeContext
from ....raft.state.replica.saver import StateSaver
from ....raft.state.supervision.supervisor import Supervisor


class ObjectsContext(Context):
    def __init__(self, node: NodeContext, applier: Applier, supervisor: Supervisor) -> None:
        super().__init__(node, applier, StateSaver(node, applier))
        self.supervisor = supervisor
