"""Describes the call that each thread executes, and tells the calls of state machines from those of users.

The leader alone executes a command of a transactional class, and the log holds its effects. Its code may still run again,
for example at the next leader. The commands of other classes run on every node, and again at each replay of the log.
So a command must not call `self.add(...)` as users do: each execution would send another request.
"""

from collections.abc import Awaitable, Callable, Mapping
from threading import local
from typing import Any, Final, Protocol

from ...errors import ConfigurationError
from ...state.machine.moment import Moment
from ...state.machine.steps import STEP_ITEMS, Steps, Unfinished, advance
from ..store.database import Version
from ..store.tasks import Task


class CurrentCall:
    """The settings with which a thread accesses the state, within `with CurrentCall():`.

    It belongs to the thread and not to a context of `contextvars`, because users' code can keep a context, or pass it on.

    transaction: the `Transaction` that is being executed, or None.
    rows: the version of the database that new transactions read, or None for the stored rows.
    positions: the positions of the event streams that a query reads (`StateVersion`), or None for the current ones.
    view: the `QueryView` of a query that runs beside commands.
    new_command: creates a command's transaction from the `Metadata` of its object, while the leader records effects.
    migrating_to: the version whose migrations the leader runs on its own state, or 0 if it runs none.
    may_keep: whether the code may keep records after the call (`KeptRecords`), because it is not proven to be short.
    is_for_client: whether the query's result is only sent to a client, so that it may stay encoded.
    is_expired: whether the outcome is no longer needed, so that each access to the state raises CallInterrupted.
        Another thread sets this.

    Some fields have the type `Any`, because higher modules define their classes.
    """

    __slots__ = (
        "_outer",
        "is_expired",
        "is_for_client",
        "may_keep",
        "migrating_to",
        "new_command",
        "positions",
        "rows",
        "transaction",
        "view",
    )

    def __init__(self, *, may_keep: bool = False) -> None:
        self.transaction: Any = None
        self.rows: Version | None = None
        self.positions: Mapping[tuple[int, str], int] | None = None
        self.view: Any = None
        self.new_command: Callable[[Any], Any] | None = None
        self.migrating_to = 0
        self.may_keep = may_keep
        self.is_expired = False
        self.is_for_client = False
        self._outer: CurrentCall

    def __enter__(self) -> CurrentCall:
        self._outer = HERE.call
        HERE.call = self
        return self

    def __exit__(self, *_: object) -> None:
        HERE.call = self._outer


class _Here(local):
    def __init__(self) -> None:
        self.call = CurrentCall()


HERE: Final = _Here()
"""`HERE.call` is the call of the current thread."""


class Running(Protocol):
    """A state machine that is executing a command or query in one thread.

    rules: the feature level of the call (`rules.RULES`).
    moment: the batch and time of the current entry, or None outside of a command or migration.
    group: the `Group` of its objects, or None if it is not known.
    """

    @property
    def rules(self) -> int: ...

    @property
    def moment(self) -> Moment | None: ...

    @property
    def group(self) -> Any: ...

    @property
    def allows_helpers(self) -> bool:
        """Whether other threads may read the state during this call.

        They may only if every node executes the entry, and its feature level predates `Rule.OWN_THREAD`.
        """
        ...

    def is_here(self) -> bool:
        """Whether this state machine is executing its call in the current thread."""
        ...

    def new_transaction(self, replica: Any, writes: bool) -> Any:
        """Create the `Transaction` for a call of this object that every node executes.

        A leader that executes a command alone uses `CurrentCall.new_command` instead.
        """
        ...

    def new_atomic_transaction(self, replica: Any) -> Any:
        """Create the `Transaction` for a migration or a hook that every node executes.

        Unlike a command's transaction, this one is atomic even while some members still have the class in its
        non-transactional form.
        """
        ...

    def query_time_ns(self) -> int | None:
        """Return the time of the current query since the epoch, or None outside of a query.

        The time does not advance during the query.
        """
        ...

    def unsaved(self, attribute: str) -> None:
        """Report that a command has changed this attribute although no snapshot contains it."""
        ...

    def large_attribute(self, attribute: str) -> None:
        """Report that this attribute of a transactional object should be a table."""
        ...

    def many_lookups(self, index: str) -> None:
        """Report that a command reads this index so often that its time grows quadratically."""
        ...

    def possible_copy(self, command: str, field: str, rows: str) -> None:
        """Warn that a command may have lost a field, because it seems to have stored a copy in place of a record.

        A copy loses the fields that the leader's or the caller's release does not declare.
        """
        ...

    def allow_page_before(self, owner: str) -> None:
        """Check that the current call may use `page(before=...)`.

        If every node executes the entry, and its feature level predates that argument, this raises the same TypeError
        as the earlier releases.
        """
        ...

    def may_have_older_members(self, version: int) -> bool:
        """Whether a member may have had an earlier version of the program when the current entry was appended."""
        ...

    def omit_result(self) -> None:
        """Report that a command skips a result that earlier releases compute, so replicas must not compare results."""
        ...

    def timer_failed(self, command: str, error: Exception) -> None:
        """Report that the command of a timer has failed. It has no caller who could get the error."""
        ...

    def timer_behind(self, command: str, lag_ns: int) -> None:
        """Report that timers which each set the next one keep running late, by `lag_ns`."""
        ...

    def ignored(self, call: str) -> Awaitable[Any]:
        """Return a future that never completes, for a client-style call inside a command or query.

        Nothing is sent. This is the behaviour of feature level 0; later levels refuse such a call.
        """
        ...


RUNNING: Final[dict[Running, None]] = {}
"""The state machines that are executing a command or query, in all threads. When a user makes a call, there is rarely one."""


def marked_steps[T](running: Running, steps: Steps[T]) -> Steps[T]:
    """Run these steps with the state machine registered in `RUNNING` during each, but not between them."""
    while True:
        RUNNING[running] = None
        try:
            return advance(steps)
        except Unfinished as unfinished:
            last = unfinished.last
        finally:
            del RUNNING[running]
        yield last if type(last) is Task else STEP_ITEMS


def require_moment(what: str) -> Moment:
    """Return the batch and time of the command that this thread executes. Raises ConfigurationError outside of one."""
    running = running_here()
    if running is None or running.moment is None:
        raise ConfigurationError(
            f"{what} works only within a command or a migration: only there do all replicas have the same time and state"
        )
    return running.moment


def count_renewal() -> None:
    """Report that the current command only renews leases, so that it causes no checkpoint."""
    running = running_here()
    if running is not None and running.moment is not None:
        running.moment.renewals += 1


def follows(rule: int) -> bool:
    """Whether the entry that this thread executes has at least this feature level. Outside of a log, it is True."""
    running = running_here()
    return running is None or running.rules >= rule


def running_here() -> Running | None:
    """Return the state machine that is executing in this thread, or None if the call comes from outside of one."""
    for running in tuple(RUNNING):
        if running.is_here():
            return running
    return None
