"""`Wrapper`: what all methods that send requests have, in users' objects, ready-made objects and `Etcd`."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from typing import Any, Final, Generic, ParamSpec, Protocol, Self, TypedDict, TypeVar

from ..errors import ConfigurationError
from ..session.requests import Leased, Stale, level_of, timeout_ns_of
from .own import Caller
from .parameters import function_signature

__all__ = ["NO_OPTIONS", "Options", "Wrapper", "checked_options"]

P = ParamSpec("P")
R = TypeVar("R")
A_co = TypeVar("A_co", bound=Awaitable[Any], covariant=True)


class Options(TypedDict, total=False):
    """The arguments of `Wrapper.using` that are not None."""

    timeout_s: float
    read: Stale | Leased


NO_OPTIONS: Final[Options] = {}


def checked_options(*, timeout_s: float | None = None, read: Stale | Leased | None = None) -> Options:
    """The options that are not None. Raises InvalidRequest now, before a call has had any effect."""
    options: Options = {}
    if timeout_s is not None:
        timeout_ns_of(timeout_s)
        options["timeout_s"] = timeout_s
    if read is not None:
        level_of(read)
        options["read"] = read
    return options


class Declaration(Protocol):
    """A decorated method in its class. changes: whether it may change the state."""

    name: str
    changes: bool
    function: Callable[..., Any]


class Wrapper(Generic[P, A_co]):
    """A method of one object, with the options for its requests."""

    __slots__ = ("__dict__", "_method", "_options", "_owner")

    def __init__(self, method: Declaration, owner: Any, options: Options = NO_OPTIONS) -> None:
        self._method, self._owner, self._options = method, owner, options
        # Frameworks show these attributes. A class cannot define them as properties.
        self.__name__, self.__qualname__ = method.name, method.function.__qualname__
        self.__doc__ = method.function.__doc__

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> A_co:
        raise NotImplementedError

    def _caller(self) -> Caller:
        """The node or client. Raises ConfigurationError if there is none, and within a command or query."""
        raise NotImplementedError

    def using(self, *, timeout_s: float | None = None, read: Stale | Leased | None = None) -> Self:
        """The same method with these options. They replace all those of an earlier `using`.

        timeout_s: the maximum time to wait for a call. Default: that of the node or client.
        read: the consistency of a query, see `Node.query`.
        """
        if read is not None and self._method.changes:
            raise ConfigurationError(f"{self.__name__} is a command: read= is for queries")
        options = checked_options(timeout_s=timeout_s, read=read)
        return self if options == self._options else type(self)(self._method, self._owner, options)

    def wait(self: Wrapper[P, Awaitable[R]], *args: P.args, **kwargs: P.kwargs) -> R:
        """Call the method from a thread and return the result. Not for the thread of the event loop."""
        return self._caller().wait(lambda: self(*args, **kwargs))

    async def run(self: Wrapper[P, Awaitable[R]], *args: P.args, **kwargs: P.kwargs) -> R:
        """Call the method as a coroutine, which sends nothing until it runs. `asyncio.TaskGroup` accepts
        no futures: `tasks.create_task(inventory.take.run("pear", 2))`.
        """
        return await self(*args, **kwargs)

    @property
    def __signature__(self) -> inspect.Signature:
        """The signature of the method, for editors, `help` and frameworks."""
        signature = function_signature(self._method.function)
        return signature.replace(parameters=list(signature.parameters.values())[1:])
