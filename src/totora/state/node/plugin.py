"""Chooses the parts of a node for its kind of state machine. Each kind has a `NodeSide`, which is loaded at its first use."""

from __future__ import annotations

from pkgutil import resolve_name
from typing import TYPE_CHECKING, Final, Protocol

from ...config import Settings
from ..machine.signature import Signature

if TYPE_CHECKING:
    from ..apply.local_machine import LocalMachine
    from .machine_runtime import MachineRuntime

_IN_MEMORY: Final = "totora.state.node.machine_runtime:SIDE"
_ON_DISK: Final = "totora.state.node.stored_runtime:SIDE"


class NodeSide(Protocol):
    """What a node needs to run a kind of state machine."""

    def check(self, machine: object, objects: object | None, settings: Settings) -> None:
        """Check the program before anything is opened, and raise ConfigurationError if a node cannot run it.

        objects: those that the node will bind, or None if it binds none.
        """
        ...

    @property
    def local_kind(self) -> type[LocalMachine]:
        """The class that calls, saves and restores the state machine. Its instance is created with the `Node`."""
        ...

    @property
    def runtime_kind(self) -> type[MachineRuntime]:
        """The class that applies the log to the state machine while the node runs, and owns the `optional_parts`.

        The node creates an instance when it starts, and passes it the instance of `local_kind`.
        """
        ...


def node_side(signature: Signature) -> NodeSide:
    """Load the `NodeSide` for a state machine. A client never needs it, nor does a node with a plain log."""
    if signature.plugin is not None:
        name = signature.plugin.node
    else:
        name = signature.methods_side or (_ON_DISK if signature.is_stored else _IN_MEMORY)
    side: NodeSide = resolve_name(name)
    return side
