"""Chooses the parts of a node for its kind of state machine. Those for objects and methods come from a `NodeSide`."""

from __future__ import annotations

from inspect import Parameter
from pkgutil import resolve_name
from typing import Any, Protocol

from ...config import Settings
from ...errors import ConfigurationError
from ..machine.signature import Signature, index_parameter
from ..state.apply.local_machine import LocalMachine
from ..state.apply.progress import Surroundings
from ..state.replica.node_context import NodeContext
from ..state.stored.local import LocalStored
from ..wire.entries import EntryCodec
from .machine_runtime import MachineRuntime, StoredRuntime
from .node_links import NodeLinks


class NodeSide(Protocol):
    """What a node needs to run a kind of state machine that the library does not know."""

    def check(self, machine: object, objects: object | None, settings: Settings) -> None:
        """Refuse a program before anything is opened. Raises ConfigurationError.

        objects: those that the node will bind; None: it binds none.
        """
        ...

    @property
    def local_kind(self) -> type[LocalMachine]:
        """Calls, saves and restores the state machine. It is created with the `Node`."""
        ...

    @property
    def runtime_kind(self) -> type[MachineRuntime]:
        """Has the applier and the `optional_parts`. It is created at the start, and gets an object of `local_kind`."""
        ...


def node_side(signature: Signature) -> NodeSide | None:
    """Load that of a state machine; None: the library runs it alone. A client never needs it."""
    name = signature.methods_side if signature.plugin is None else signature.plugin.node
    side: NodeSide | None = None if name is None else resolve_name(name)
    return side


def local_machine_of(
    machine: object, codec: EntryCodec[Any], signature: Signature, *, is_dry_run: bool
) -> LocalMachine:
    """The implementation for this kind of state machine. Raises ConfigurationError."""
    kind = LocalMachine
    if (side := node_side(signature)) is not None:
        kind = side.local_kind
    elif signature.is_stored:
        kind = LocalStored
    elif (index := _required_index(machine)) is not None:
        raise ConfigurationError(
            f"{type(machine).__name__}.apply needs `{index.name}`, but only a machine that keeps its data on disk gets "
            "the index of a command: give it a method applied_index(), or remove the parameter"
        )
    return kind(machine, codec, signature, is_dry_run=is_dry_run)


def _required_index(machine: object) -> Parameter | None:
    """A decorator may supply further arguments itself, so only the parameters of the outermost function count."""
    index = index_parameter(machine, follow_wrapped=False)
    return index if index is not None and index.default is index.empty else None


def runtime_of(
    local: LocalMachine, around: Surroundings, node: NodeContext, links: NodeLinks
) -> MachineRuntime:
    """The runtime that belongs to this implementation of `LocalMachine`."""
    if (side := node_side(local.signature)) is not None:
        return side.runtime_kind(local, around, node, links)
    if isinstance(local, LocalStored):
        return StoredRuntime(local, around, node, links)
    return MachineRuntime(local, around, node, links)
