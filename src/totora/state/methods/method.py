"""`@command` and `@query`, and the `Method` that they leave in a class. An object has a `Call` in its place."""

import inspect
from collections.abc import Callable, Iterator, Mapping
from functools import update_wrapper
from threading import get_ident
from typing import TYPE_CHECKING, Any, Concatenate, Final, Self, cast, overload

from ...schema.evolution import require_version
from ...version_numbers import joined
from .call import Call, MethodOwner
from .marks import note_mark

_NOTHING: Final[Mapping[str, Any]] = {}


class Method[**P, R]:
    """A method with `@command` or `@query`.

    function: the function in the class.
    since: the version of the program that added it.
    version: the version that last changed it.
    added, renamed, removed: see `command`.
    messages: the types of its calls, by the name of the object; for generic classes also by class.
    """

    name: str

    def __init__(
        self,
        function: Callable[Concatenate[Any, P], R],
        *,
        changes: bool,
        since: int = 1,
        changed: int = 1,
        added: Mapping[str, int] = _NOTHING,
        renamed: Mapping[str, str] = _NOTHING,
        removed: int = 0,
    ) -> None:
        self.function = function
        self.changes = self.takes_key = changes
        self.since = since
        self.added, self.renamed, self.removed = added, renamed, removed
        self.version = joined(since, changed, removed, *added.values())
        self.messages: dict[str | tuple[type, str], type] = {}
        update_wrapper(cast(Any, self), function, updated=())
        note_mark(self, "command" if changes else "query")

    def __set_name__(self, owner: type, name: str) -> None:
        self.name = name

    @overload
    def __get__(self, owner: None, kind: type) -> Self: ...

    @overload
    def __get__(self, owner: MethodOwner, kind: type) -> Call[P, R]: ...

    def __get__(self, owner: MethodOwner | None, kind: type) -> Self | Call[P, R]:
        if owner is None:
            return self
        call: Call[P, R] = Call(self, owner)
        # A method that is reached through `super()` must not be cached under this name.
        if inspect.getattr_static(kind, self.name) is self:
            # Cache the call in the object, where Python finds it without another call of `__get__`.
            # Any thread may do this, so a node must copy `vars(owner)` before it loops over the attributes.
            call._cached_by = get_ident()
            object.__setattr__(owner, self.name, call)
        return call

    if not TYPE_CHECKING:

        def __call__(self, *args: object, **kwargs: object) -> None:
            """Fail with the TypeError of an object that cannot be called.

            This method exists because `help` shows signatures only for callable objects.
            """
            # This error can become a command's result, which replicas compare.
            # So a change of its text needs a new feature level (`rules.RULES`).
            raise TypeError("'Method' object is not callable")


@overload
def command[**P, R](function: Callable[Concatenate[Any, P], R], /) -> Method[P, R]: ...


@overload
def command[**P, R](
    *,
    since: int = 1,
    changed: int = 1,
    added: Mapping[str, int] = _NOTHING,
    renamed: Mapping[str, str] = _NOTHING,
    removed: int = 0,
) -> Callable[[Callable[Concatenate[Any, P], R]], Method[P, R]]: ...


def command(
    function: Callable[..., Any] | None = None,
    /,
    *,
    since: int = 1,
    changed: int = 1,
    added: Mapping[str, int] = _NOTHING,
    renamed: Mapping[str, str] = _NOTHING,
    removed: int = 0,
) -> Any:
    """Mark a method that may change the state. Each call is an entry of the log, and takes effect at most once.

    The leader executes it if all classes of the program are transactional. Otherwise every node does, see `Settings.execute_on`.

    since: the version of your program that adds this command, from 2 on, if the class is in use already. Calls raise
        VersionTooNew until every member runs this version.
    changed: the version that changes what the command does; compare it with `self.program_version`. It is needed only
        if every node executes the command.
    added: the version that adds each of these parameters. They come last, and have defaults. Calls with other values
        raise VersionTooNew until every member runs that version.
    renamed: the first name of each renamed parameter, which old callers and pending timers use.
    removed: the version that removes this command. It works until every member runs that version.
    """
    for name, version in added.items():
        require_version(version, repr(name))
    if removed:
        require_version(removed, "removed=")

    def mark(function: Callable[..., Any]) -> Method[..., Any]:
        return Method(
            function,
            changes=True,
            since=since,
            changed=changed,
            added=added,
            renamed=renamed,
            removed=removed,
        )

    return mark if function is None else mark(function)


@overload
def query[**P, R](function: Callable[Concatenate[Any, P], R], /) -> Method[P, R]: ...


@overload
def query[**P, R]() -> Callable[[Callable[Concatenate[Any, P], R]], Method[P, R]]: ...


def query(function: Callable[..., Any] | None = None, /) -> Any:
    """Mark a method that reads the state. The read is linearizable.

    If the method raises `NotYet`, it is called again after each change, until the timeout. With `not_yet`,
    only after a change of its key.
    """
    return query if function is None else Method(function, changes=False)


def is_cached_call(owner: object, name: str, value: Any) -> bool:
    """Whether the first use of a method has added this attribute to `owner`. Users may store calls there too."""
    return type(value) is Call and value._owner is owner and value.__name__ == name


def is_cached_by_other_thread(owner: object, name: str, value: Any) -> bool:
    """Whether `owner` has this attribute only because another thread has used its method of that name."""
    return is_cached_call(owner, name, value) and value._cached_by not in (None, get_ident())


def methods_of(kind: type) -> Iterator[Method[..., Any]]:
    """Return the commands and queries of a class and its bases."""
    members = {name: member for base in reversed(kind.__mro__) for name, member in vars(base).items()}
    return (member for member in members.values() if isinstance(member, Method))
