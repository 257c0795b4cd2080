"""`Service`: replicated objects that connect to their cluster at the first call."""

from __future__ import annotations

import atexit
import logging
import os
import threading
from collections.abc import Callable, Generator, Iterable, Mapping
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Literal, NoReturn
from weakref import WeakSet

from ...config import Settings, checked_nodes, is_loopback, with_execute_on
from ...environment import DEV_CLOCK, DEV_NODES, ClusterConfig
from ...errors import ConfigurationError, NodeStopped
from ...ports import Ports
from ...types import Address, NodeId, format_address
from ..api.cleanups import finish_cleanups
from ..api.leadership import no_member
from ..api.plugin import CallerObjects, caller_side
from ..api.portal import Portal
from ..client.client import Client
from ..core.version_numbers import program_of
from ..machine.listing import Listed, plugin_of
from ..machine.signature import Described
from ..system.clock import awake_ns
from ..system.contexts import background_context
from ..system.native_threads import uses_gevent
from ..system.process_identity import this_process
from ..system.real import real_ports
from ..system.tls import tls_contexts
from ..wire.exceptions import keeping_tracebacks
from .plugin import service_side, testing_side

if TYPE_CHECKING:
    from ..node.node import Node


_LOOPBACK: Final = "127.0.0.1"

_services: Final[WeakSet[Service]] = WeakSet()
_locks: Final[dict[tuple[int, bool], threading.RLock]] = {}


def _lock() -> threading.RLock:
    """The lock for opening and closing clients. One from before a fork or gevent's patches could deadlock."""
    return _locks.setdefault((this_process(), uses_gevent()), threading.RLock())


class Service:
    """The replicated objects of an application. Declare it once, in a module::

        bookings, locks = Bookings(), Locks()
        service = Service(bookings, locks)

    `totora run module:service` runs a node for them. All other processes are clients. Each connects at its
    first call, from any thread, event loop, greenlet or forked child. Creating a service does no I/O.

    objects: those of the cluster, or some of them.
    nodes: the members, as for `Client`. Default: TOTORA_NODES.
    tls_cert, tls_key, tls_ca: PEM files. Default: TOTORA_TLS_CERT, TOTORA_TLS_KEY and TOTORA_TLS_CA.
    insecure_plaintext: allow unencrypted traffic to other hosts. Default: TOTORA_INSECURE_PLAINTEXT.
    settings: for the clients and the node.
    execute_on: "leader", or "all" for every node, which needs deterministic commands. Default: the leader, if all your
        classes are transactional.

    Calls raise ConfigurationError if no cluster is configured. So does reading or assigning the state of an
    object outside of its commands and queries.
    """

    def __init__(
        self,
        *objects: Listed,
        nodes: str | Mapping[NodeId, Address] | Iterable[tuple[NodeId, Address]] | None = None,
        tls_cert: str | os.PathLike[str] | None = None,
        tls_key: str | os.PathLike[str] | None = None,
        tls_ca: str | os.PathLike[str] | None = None,
        insecure_plaintext: bool | None = None,
        settings: Settings | None = None,
        execute_on: Literal["leader", "all"] | None = None,
    ) -> None:
        self.objects: Final = objects
        """The objects, for `Node(..., objects=service.objects)`. Their calls then go to that node."""
        self.settings: Final = with_execute_on(settings, execute_on)
        cert, key, ca = (None if path is None else os.fspath(path) for path in (tls_cert, tls_key, tls_ca))
        self.config: Final = ClusterConfig(
            None if nodes is None else checked_nodes(nodes), cert, key, ca, insecure_plaintext
        )
        self._client: _ServiceClient | None = None
        self._opened: Final[dict[int, _ServiceClient]] = {}
        """By `this_process`. Those of parent processes stay, so that their finalizers do not touch what the parents still use."""
        self._test: tuple[ClusterConfig, Described, Callable[[], Ports]] | None = None
        self._test_node: Node[Any] | None = None
        self._now_ns = awake_ns
        plugin = plugin_of(objects)
        if plugin is None:
            raise ConfigurationError("a service needs objects, as in Service(bookings, locks)")
        self._plugin: Final = plugin
        # These sides are imported now, because a signal handler or a forked child may make the first call.
        side = service_side(plugin)
        self._combine: Final = caller_side(plugin).combine
        self._replicas: Final = side.for_service(objects)
        self._attach()
        _services.add(self)
        if os.environ.get(DEV_NODES):  # `totora run --dev` or a test has started this process.
            side.log_mistakes()

    def __repr__(self) -> str:
        return f"<Service of {', '.join(self._replicas.names)}>"

    def testing(self, *, version: int | None = None) -> AbstractContextManager[None]:
        """Run an empty cluster of one node, in memory and on a free port, and use it within the block::

            with service.testing():
                bookings.hold.wait("A1")

        Meanwhile no service of this process or of a new child process uses its configured cluster.
        A RuntimeWarning reports a timer whose command raises an exception, and a command that changes an attribute that is
        not stored. If every node executes commands, it also reports one that reads a real clock, draws random numbers, or
        changes a plain object and then raises an exception.

        version: the version of the program that is in force, as while a later release is held. What later versions add raises
            VersionTooNew, and their migrations do not run. Default: the latest one.

        Raises ConfigurationError within another such block of this service, and for a version that the program cannot run.
        """
        return _Block(partial(self._start_test, version))

    def advance(self, duration_s: float | timedelta) -> None:
        """Within `testing()`: let this time pass at once. It returns when the timers that are due have run, each at its
        own time. Keys, locks and other leases expire as if all processes had been paused, and `Once` gets to later periods.

        Example::

            with service.testing():
                service.advance(600)
        """
        if self._test_node is None:
            raise ConfigurationError(
                "service.advance() is for tests: call it within `with service.testing():`"
            )
        testing_side(self._plugin).advance(self._test_node, duration_s)

    def close(self) -> None:
        """Disconnect. Calls in progress fail, and the next call connects again. It is not needed at exit.

        Example::

            service.close()
        """
        with _lock():
            if (client := self._client) is not None and not client.portal.is_forked:
                try:
                    client.__exit__(None, None, None)
                finally:
                    if self._client is client:  # A signal handler may have opened the next one.
                        self._opened.pop(this_process(), None)
                        self._client = None

    def leading(self) -> NoReturn:
        """Raises ConfigurationError, because only a `Node` can lead. Use `Locks.election`."""
        raise no_member("Service")

    def leaders(self) -> NoReturn:
        """Raises ConfigurationError, because only a `Node` is told of each leader. Use `Client.statuses`."""
        raise no_member("Service")

    def _attach(self) -> None:
        self._replicas.attach(self._portal, self.settings.request_timeout_s, self._now_ns)

    def _portal(self) -> Portal:
        """The event loop of this process's client, which is started if necessary."""
        client = self._client
        if client is None or client.portal.is_forked:
            client = self._connect()
        return client.portal

    def _connect(self) -> _ServiceClient:
        """The lock only excludes other threads. A signal handler or a greenlet of this one may call this at any point.

        So each call starts a client that no object knows, and one step decides which of them is used.
        """
        with _lock():
            if (client := self._client) is not None and not client.portal.is_forked:
                return client
            try:
                started = self._start_client()
                client = self._opened[this_process()]
                client.attach(self._portal)
                self._client = client
            finally:
                self._attach()
            if started is not None and started is not client:
                started.__exit__(None, None, None)
            return client

    def _start_client(self) -> _ServiceClient | None:
        """Start a client, and put it into `_opened` unless another call was faster. None: none was started."""
        process = this_process()
        try:
            config, objects, ports = self._test or (self._configured(), self._combine(self.objects), None)
        except ConfigurationError:
            if process not in self._opened:  # Otherwise the objects are refused because that client has them.
                raise
            return None
        if process in self._opened:
            return None
        if ports is None and os.environ.get(DEV_NODES) and DEV_CLOCK in os.environ:
            from ..system.breakpoints import dev_ports

            ports = partial(dev_ports, partial(real_ports, None, None, config.nodes))
        client = _ServiceClient(config, objects, self.settings, ports)
        self._opened.setdefault(process, background_context().run(client.__enter__))
        return client

    def _configured(self) -> ClusterConfig:
        config = self.config.completed(os.environ)
        if config.nodes is None:
            raise ConfigurationError(
                "no cluster is configured: set TOTORA_NODES (1=host:port,2=...) or pass nodes= to Service; "
                "for development use `totora run MODULE:service --dev -- COMMAND`, and in tests "
                "`with service.testing():`"
            )
        exposed = next((host for host, _ in config.nodes.values() if not is_loopback(host)), None)
        if exposed and not config.tls_files() and not config.insecure_plaintext:
            raise ConfigurationError(
                f"{exposed} is not a loopback address: set TOTORA_TLS_CERT, TOTORA_TLS_KEY and TOTORA_TLS_CA, "
                "or TOTORA_INSECURE_PLAINTEXT=1 if the network is trusted"
            )
        return config

    def _start_test(self, version: int | None, stack: ExitStack) -> None:
        """The node executes the objects themselves: commands may use other objects by their global names."""
        from ..node.node import Node  # Clients do not load the server.
        from ..system.breakpoints import Breakpoints

        if self._test is not None:
            raise ConfigurationError("service.testing() is active already: use one block at a time")
        self._close_all()
        stack.callback(self._attach)
        objects = self._combine(self.objects)
        first, last = objects.signature.baseline, program_of(objects.signature.version)
        if version is not None and (type(version) is not int or not first <= version <= last):
            known = f"only version {last}" if first == last else f"the versions {first} to {last}"
            raise ConfigurationError(f"service.testing(version={version!r}): this program can run {known}")
        side = testing_side(self._plugin)
        stack.enter_context(side.warning_of_mistakes(objects, self.settings.execute_on))
        # Nothing connects to the listed port of the only member.
        node: Node[Any] = Node(
            1,
            {1: (_LOOPBACK, 1)},
            bind=(_LOOPBACK, 0),
            objects=objects,
            settings=replace(for_new_cluster(self.settings), transport="tcp"),
        )
        breakpoints = stack.enter_context(closing(Breakpoints()))
        self._now_ns = breakpoints.now_ns
        node._ports = partial(breakpoints.ports, node._ports)
        stack.enter_context(keeping_tracebacks())
        node._version = version or 0
        with _without_event("volatile"):
            stack.enter_context(node)
        stack.enter_context(_variable(DEV_NODES, f"1={format_address(node.address)}"))
        ports = side.client_ports(node, breakpoints)
        self._test = ClusterConfig({1: node.address}), objects, ports
        self._test_node = node
        stack.callback(self._end_test)
        self._connect()

    def _end_test(self) -> None:
        self._test = self._test_node = None
        self._close_all()

    @staticmethod
    def _close_all() -> None:
        """Make the services that have no test node read their configuration again."""
        for service in list(_services):
            if service._test is None:
                service.close()


@atexit.register
def _finish_cancelled_calls() -> None:
    """Let a call that Ctrl-C has interrupted leave the queue of its lock.

    The clients stay open and keep their locks, because daemon threads and other exit handlers may use them.
    """
    for service in list(_services):
        if (client := service._client) is not None:
            with suppress(NodeStopped):  # It was closed, or belongs to the parent process.
                client.portal.call(finish_cleanups)


def for_new_cluster(settings: Settings) -> Settings:
    """These settings without the log indexes and the hold of the configured cluster."""
    return replace(settings, accept_replay=0, skip_entries=(), hold=False)


class _ServiceClient(Client[Any]):
    """A client that leaves the state of its objects alone, because the node of a test may be using it."""

    def __init__(
        self,
        config: ClusterConfig,
        objects: Described,
        settings: Settings,
        ports: Callable[[], Ports] | None,
    ) -> None:
        files = config.tls_files()
        super().__init__(
            config.nodes or {},
            objects=objects,
            tls=None if files is None else tls_contexts(*files)[1],
            insecure_plaintext=bool(config.insecure_plaintext),
            settings=settings,
            ports=ports,
        )

    def attach(self, portal: Callable[[], Portal]) -> None:
        """Send the calls of the objects through this client. It may be called again."""
        assert self._objects is not None, "a service has objects"
        self._objects.attach(self, self._uses_objects, portal)

    def _bind_objects(self, objects: CallerObjects, *, is_starting: bool) -> None:
        pass

    def _release_objects(self, objects: CallerObjects) -> None:
        pass

    @property
    def portal(self) -> Portal:
        assert self._portal is not None, "it was entered"
        return self._portal


class _Block(AbstractContextManager[None]):
    """Unlike a `contextmanager` it is no decorator, which would end before an asynchronous test begins."""

    def __init__(self, start: Callable[[ExitStack], None]) -> None:
        self._start: Final = start
        self._stack = ExitStack()

    def __enter__(self) -> None:
        with _lock(), ExitStack() as stack:
            self._start(stack)
            self._stack = stack.pop_all()

    def __exit__(self, *error: object) -> None:
        with _lock():
            self._stack.close()


@contextmanager
def _variable(name: str, value: str) -> Generator[None]:
    before = os.environ.get(name)
    os.environ[name] = value
    try:
        yield
    finally:
        if before is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = before


@contextmanager
def _without_event(event: str) -> Generator[None]:
    def is_wanted(record: logging.LogRecord) -> bool:
        return getattr(record, "event", None) != event

    logger = logging.getLogger("totora")
    logger.addFilter(is_wanted)
    try:
        yield
    finally:
        logger.removeFilter(is_wanted)
