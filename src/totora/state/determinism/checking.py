"""What the simulator and `totora run --dev` need of a `Plugin` to find mistakes in replicated objects."""

from collections.abc import Callable, Iterable, Mapping
from functools import cache
from pkgutil import resolve_name
from typing import Protocol, cast

from ...types import NodeId
from ..machine.listing import Listed
from ..machine.plugin import Plugin
from ..machine.signature import Described, Signature


class InspectedObjects(Protocol):
    """The replicated objects of one state machine."""

    by_name: Mapping[str, object]

    def require_runnable(self) -> None:
        """Check that each call of a method would run its body, or raise ConfigurationError."""

    def report_changed_results(self, report: Callable[[str], object]) -> None:
        """From now on, call `report` with a description if the result of a command would reach its caller changed."""
        ...

    def first_loss(self) -> str | None:
        """Describe the first value of the user's objects that a snapshot would not restore.

        Returns None if no such value is found. A snapshot that fails does not count as a loss.
        """
        ...

    def verified_parts(self) -> list[bytes]:
        """Take a snapshot, and return its parts. Raises SnapshotFailed if one cannot be encoded or decoded again."""
        ...


class CheckingSide(Protocol):
    def inspected(self, machine: object) -> InspectedObjects | None:
        """Return the replicated objects of a state machine, or None if it is only a wrapper around their machine."""
        ...

    def compared_state(self, replica: object) -> dict[str, object]:
        """Return the attributes of an object that must be equal on all nodes."""
        ...

    def is_run_once(self) -> bool:
        """Whether the leader alone executes the current code, so that replicas cannot differ by it."""
        ...

    def with_checks(self, node: NodeId, objects: Iterable[Listed], execute_on: str | None) -> Described:
        """Create a state machine of these objects that logs the mistakes of commands, for a node without peers."""
        ...


@cache
def checking_side(plugin: Plugin) -> CheckingSide:
    return cast(CheckingSide, resolve_name(plugin.checking))


def side_of(machine: object) -> CheckingSide | None:
    """Return the checks that the plug-in of a state machine provides, or None if it has no replicated objects."""
    signature = getattr(machine, "signature", None)
    plugin = signature.plugin if isinstance(signature, Signature) else None
    return None if plugin is None else checking_side(plugin)


def inspected(machine: object) -> InspectedObjects | None:
    """Return the replicated objects of a state machine, or None for a custom machine, a wrapper or any other value."""
    side = side_of(machine)
    return None if side is None else side.inspected(machine)
