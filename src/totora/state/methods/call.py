"""`Call`: turns the call of a method into a request. It does not know how the state is kept, or how the method is executed."""

from collections.abc import Awaitable, Callable, Generator, Mapping, Sequence, Sized
from contextvars import ContextVar
from functools import partial
from typing import Any, ClassVar, Final, Protocol, Self

from ...errors import ConfigurationError
from ...raft.session.requests import Leased, Stale
from ...schema.copies import with_copies
from .binding import NOT_SENT, Binding, Caller, Lead, for_node, own_io_of
from .parameters import require_arguments
from .wrapper import Wrapper

_NOTHING: Final[Mapping[str, Any]] = {}

BLOCKING: Final[ContextVar[object]] = ContextVar("totora_blocking", default=None)
"""The object whose calls block their thread in this context, because no event loop awaits them.

They return an awaitable that already has the result.
"""


class Calling(Protocol):
    """The parts of a call that depend on the kind of its object.

    Each call tests whether two collections are empty, because that is faster than calling a function.

    executions: empty unless a thread of this process executes a command or query.
    watchers: empty unless `check_arguments` has something to do.
    """

    executions: Sized
    watchers: Sized

    def check_arguments(self, args: Sequence[object], kwargs: Mapping[str, object]) -> None:
        """Report mistakes in the arguments during development."""

    def is_nested(self, call: Call[..., Any]) -> bool:
        """Whether a command or query makes this call. It must not be sent then, because each replica would send it."""
        ...

    def refuse_nested(self, call: Call[..., Any]) -> None:
        """Refuse a call that a command or query makes, with ConfigurationError.

        This returns instead if the feature level of the current entry ignores such calls.
        """

    def ignore[R](
        self, call: Call[..., R], args: Sequence[object], kwargs: Mapping[str, object]
    ) -> Awaitable[R]:
        """Return a stand-in for the result of a call that a command or query has made, and that is not sent."""
        ...

    def caller_of(self, owner: MethodOwner) -> Caller:
        """Return the node or client that sends the calls of `owner`. A `Service` connects first.

        Raises ConfigurationError if there is none.
        """
        ...

    def prepare_direct[R](
        self, call: Call[..., R], args: Sequence[object], kwargs: Mapping[str, object]
    ) -> Callable[[], R]:
        """Return a function that executes the call here.

        `Call.direct` calls it, so that recursive methods need fewer frames.
        """
        ...


class OwnerData(Protocol):
    """What totora keeps about an object with methods: its name in the log, and its binding to a node or client."""

    name: str
    binding: Binding


class MethodOwner(Protocol):
    """An object whose class has commands or queries."""

    __totora_calling__: ClassVar[Calling]

    @property
    def __totora__(self) -> OwnerData: ...


_unguarded: Final = object.__getattribute__
"""Reads an attribute without the slow `__getattribute__` by which a client may guard the state."""


class _Returned[R]:
    """An awaitable that returns a known result at once."""

    def __init__(self, result: R) -> None:
        self._result: Final = result

    def __await__(self) -> Generator[Any, None, R]:
        yield from ()
        return self._result


class Call[**P, R](Wrapper[P, Awaitable[R]]):
    """A method of an object that can be called: `await inventory.take("pear", 2)`.

    Raises the errors of the method, or RemoteError if this process does not know their type, and the errors of `Node.apply` and
    `Node.query`.
    """

    _cached_by: int | None = None
    """The ID of the thread that has cached this call in its object."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Awaitable[R]:
        owner = self._owner
        calling: Calling = _unguarded(owner, "__totora_calling__")
        if calling.executions and calling.is_nested(self):
            calling.refuse_nested(self)
            return calling.ignore(self, args, kwargs)
        if calling.watchers:
            calling.check_arguments(args, kwargs)
        method = self._method
        options = self._options
        metadata: OwnerData = _unguarded(owner, "__totora__")
        binding = metadata.binding

        # The caller of a `Service` sends the request itself if nothing else is pending (docs/design/network.md).
        own_io = None if binding.portal is None else own_io_of(binding.caller)
        if own_io is not None:
            try:
                message = binding.kinds[method.name](*args, **kwargs)
            except TypeError:
                pass  # The code below gets the same error, and explains it.
            else:
                if BLOCKING.get() is owner:
                    result = own_io.wait(message, method.changes, options)
                    if result is not NOT_SENT:
                        return _Returned(result)
                else:
                    sent = own_io.submit(message, method.changes, options)
                    if sent is not None:
                        return sent

        # Otherwise the event loop of the node or client sends it. A relay takes it there from any other thread.
        relay = None if binding.portal is None else binding.relay()
        caller = binding.caller or calling.caller_of(owner)
        try:
            message = binding.kinds[method.name](*args, **kwargs)
        except TypeError:
            require_arguments(f"{metadata.name}.{method.name}", method.function, owner, *args, **kwargs)
            raise
        request: Callable[..., Awaitable[R]] = caller.apply if method.changes else caller.query
        if relay is None:
            return request(message, **options) if options else request(message)
        if BLOCKING.get() is owner:
            return _Returned(super().wait(*args, **kwargs))
        ask = with_copies(partial(request, **options), (message,), _NOTHING)
        return relay.submit(ask, is_query=not method.changes)

    def wait(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call the method, block until it has finished, and return its result.

        Do not call this in the thread of the event loop.
        """
        calling: Calling = _unguarded(self._owner, "__totora_calling__")
        if calling.watchers:
            calling.check_arguments(args, kwargs)
        metadata: OwnerData = _unguarded(self._owner, "__totora__")
        method = self._method
        own_io = own_io_of(metadata.binding.caller)
        is_nested = calling.executions and calling.is_nested(self)
        if not is_nested and own_io is not None:
            try:
                message = metadata.binding.kinds[method.name](*args, **kwargs)
            except TypeError:
                pass  # The call below gets the same error, and explains it.
            else:
                result: R = own_io.wait(message, method.changes, self._options)
                if result is not NOT_SENT:
                    return result
        return super().wait(*args, **kwargs)

    def through(self, lead: Lead) -> Wrapper[P, Awaitable[R]]:
        """Return this command for a job on the leader. Its calls are appended only in that leadership, see `Leading.apply`::

            await shop.restock.through(lead)("pear")

        In a thread, write `shop.restock.through(lead).wait("pear")`.
        """
        if not self._method.changes:
            raise ConfigurationError(f"{self.__name__} is a query: through() is for commands")
        if not isinstance(lead, Lead):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise ConfigurationError(
                f"through() takes the `lead` of a leading() block or a leader_task, not {lead!r:.100}"
            )
        return _LeaderCall(self, lead)

    def _caller(self) -> Caller:
        calling: Calling = _unguarded(self._owner, "__totora_calling__")
        if calling.executions:
            calling.refuse_nested(self)
        return calling.caller_of(self._owner)

    def __repr__(self) -> str:
        kind = "command" if self._method.changes else "query"
        return f"<{kind} {self._owner.__totora__.name}.{self._method.name}>"

    def direct(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Execute the method here on this object: in another command, or in a unit test without a cluster."""
        calling: Calling = _unguarded(self._owner, "__totora_calling__")
        return calling.prepare_direct(self, args, kwargs)()


class _LeaderCall[**P, R](Wrapper[P, Awaitable[R]]):
    """A command that is sent with `Leading.apply`, and not by the node or client of its object."""

    def __init__(self, call: Call[P, R], lead: Lead) -> None:
        super().__init__(call._method, call._owner, call._options)
        self._call: Final = call
        self._lead: Final = lead

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Awaitable[R]:
        caller = self._caller()  # This refuses a call from within a command.
        method, owner = self._method, self._owner
        metadata: OwnerData = _unguarded(owner, "__totora__")
        require_arguments(f"{metadata.name}.{method.name}", method.function, owner, *args, **kwargs)
        command = metadata.binding.kinds[method.name](*args, **kwargs)
        options = dict[str, Any](self._options)  # A command never has the option `read`.
        return self._lead.apply(for_node(caller, command), **options)

    def using(
        self, *, timeout_s: float | None = None, read: Stale | Leased | None = None, key: str | None = None
    ) -> Self:
        return type(self)(self._call.using(timeout_s=timeout_s, read=read, key=key), self._lead)

    def wait(self, *args: P.args, **kwargs: P.kwargs) -> R:
        # A stopped node would raise NodeStopped instead.
        self._lead.check()
        return super().wait(*args, **kwargs)

    def _caller(self) -> Caller:
        return self._call._caller()
