"""Chooses the parts of a node for its kind of state machine. Each kind has a `NodeSide`, which is loaded at its first use."""

from collections.abc import Callable
from dataclasses import dataclass
from pkgutil import resolve_name
from typing import Any

from ...config import Settings
from ..machine.signature import Signature
lazy from ...raft.node.directory.restoring import Restore
lazy from ..apply.local_machine import LocalMachine
lazy from .in_memory import SIDE as IN_MEMORY
lazy from .machine_parts import MachineParts, Site
lazy from .on_disk import SIDE as ON_DISK

# `dataclass` would complete the lazy imports if an annotation named them directly.
type _RestoreOf[LocalT] = Callable[[LocalT], Restore]
type _Build[LocalT] = Callable[[LocalT, Site], MachineParts]


@dataclass(frozen=True)
class NodeSide[LocalT: LocalMachine]:
    """What a node needs to run a kind of state machine.

    local_kind: the class that calls, saves and restores the state machine. Its instance is created with the `Node`.
    restore_of: returns what the opening of the data directory needs of that instance.
    build: creates the parts that apply the log to that instance, when the node starts.
    check: gets the machine, the objects that the node will bind (or None), and the settings, before anything is opened.
        It raises ConfigurationError if a node cannot run that program.
    """

    local_kind: type[LocalT]
    restore_of: _RestoreOf[LocalT]
    build: _Build[LocalT]
    check: Callable[[object, object | None, Settings], None] = lambda *_: None


def node_side(signature: Signature) -> NodeSide[Any]:
    """Load the `NodeSide` for a state machine. A client never needs it, nor does a node with a plain log."""
    # Higher layers name their side by its path, because this layer may not import them.
    path = signature.methods_side if signature.plugin is None else signature.plugin.node
    if path is None:
        return ON_DISK if signature.is_stored else IN_MEMORY
    side: NodeSide[Any] = resolve_name(path)
    return side
