"""What a `Node` or `Client` needs of a `Plugin` to send the calls of replicated objects."""

from collections.abc import Callable, Iterable
from pkgutil import resolve_name
from typing import Protocol, cast

import msgspec

from ..errors import ConfigurationError, OutcomeUnknown
from ..raft.wire.results import KeptOutcome
from ..state.machine.listing import Listed, as_list, required_plugin
from ..state.machine.plugin import Plugin
from ..state.machine.signature import Described, Signature
from ..state.methods.binding import Caller, Relay


class CallerObjects(Protocol):
    """The replicated objects of one node or client, whose method calls it sends to the cluster."""

    def bind(self, caller: Caller, in_use: Callable[[], bool]) -> None:
        """Send the calls of the objects through `caller`, which is a node or client (see `Binding`).

        Raises ConfigurationError if another node or client uses them.
        """

    def attach(self, caller: Caller, in_use: Callable[[], bool], portal: Callable[[], Relay]) -> None:
        """Send the calls of the objects through `caller`. Unlike `bind`, this also works while a node executes them."""

    def begin(self) -> None:
        """Reset the objects that were used before. Raises ConfigurationError if that is not possible."""

    def share_portal(self, portal: Relay) -> None:
        """Let other event loops call the objects through `portal`, which relays calls, unless they have a relay
        already.
        """

    def guard_state(self, report: Callable[[str], None]) -> None:
        """Call `report` whenever the program uses the state of the objects, which a client does not have."""

    def unguard_state(self) -> None:
        """Stop reporting uses of the objects' state, which `guard_state` has begun."""

    def kept_result(self, command: str, outcome: KeptOutcome) -> msgspec.Raw | OutcomeUnknown:
        """Return the result that was stored for an idempotency key, converted to the present result type of the
        command.
        """
        ...


class CallerSide(Protocol):
    """The part of a plug-in that a `Node` or `Client` uses to call replicated objects.

    renewal: the name of the command that renews leases, and therefore may overtake other commands.
    """

    renewal: str

    def combine(self, objects: Iterable[Listed]) -> Described:
        """Combine these replicated objects into one state machine. Raises ConfigurationError if they are invalid."""
        ...

    def for_caller(self, machine: Described) -> CallerObjects:
        """Return the replicated objects of a state machine that `combine` has built."""
        ...


def caller_side(plugin: Plugin) -> CallerSide:
    return cast(CallerSide, resolve_name(plugin.caller))


def together(objects: Iterable[Listed] | Described | None, machine: object) -> Described | None:
    """Combine the argument `objects` of a node or client into one state machine. Return None if it was not given.

    Raises ConfigurationError if the objects are invalid, or if `machine` was given too.
    """
    if objects is None:
        return None
    if machine is not None:
        raise ConfigurationError("a cluster has one state machine: pass machine= or objects=, not both")
    signature = getattr(objects, "signature", None)
    # The argument may be a state machine in which the objects are already combined.
    if isinstance(signature, Signature) and signature.has_objects:
        return cast(Described, objects)
    listed = as_list(cast("Iterable[Listed]", objects))
    return caller_side(required_plugin(listed)).combine(listed)
