"""What a `Service` needs of a `Plugin`, beyond what its client does."""

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from datetime import timedelta
from pkgutil import resolve_name
from typing import Protocol, cast

from ...ports import Ports
from ...state.machine.listing import Listed
from ...state.machine.plugin import Plugin
from ...state.machine.signature import Described
from ...state.methods.binding import Relay
lazy from ...raft.system.breakpoints import Breakpoints
lazy from ..node import Node

# These imports are only for type checkers, so that a client process does not load the server's modules.


class ServiceObjects(Protocol):
    """The replicated objects of one `Service`."""

    @property
    def names(self) -> Iterable[str]: ...

    def attach(self, portal: Callable[[], Relay], timeout_s: float, now_ns: Callable[[], int]) -> None:
        """Let calls of the objects reach the client that `portal` starts, and refuse other uses of their state.

        timeout_s: the default timeout of calls.
        """


class ServiceSide(Protocol):
    def for_service(self, objects: Iterable[Listed]) -> ServiceObjects:
        """Check the objects that were passed to a `Service`, and return them as `ServiceObjects`.

        Raises ConfigurationError if an item is no replicated object, or a running node or client uses it.
        """
        ...

    def log_mistakes(self) -> None:
        """From now on, log the mistakes in the calls of this process. It may be called again."""


class TestingSide(Protocol):
    """The parts of `Service.testing` that need the code of a node."""

    def warning_of_mistakes(self, machine: Described, execute_on: str | None) -> AbstractContextManager[None]:
        """Return a context manager within which the mistakes that `Service.testing` lists give a RuntimeWarning.

        machine: the result of `CallerSide.combine`.
        """
        ...

    def client_ports(self, node: Node[object], breakpoints: Breakpoints) -> Callable[[], Ports]:
        """Return a function that creates the `Ports` of a client, with a clock that advances with the node's."""
        ...

    def advance(self, node: Node[object], duration_s: float | timedelta) -> None:
        """Move the clock of a test's node forward, and wait until the due timers have run, for `Service.advance`."""


def service_side(plugin: Plugin) -> ServiceSide:
    return cast(ServiceSide, resolve_name(plugin.service))


def testing_side(plugin: Plugin) -> TestingSide:
    return cast(TestingSide, resolve_name(plugin.testing))
