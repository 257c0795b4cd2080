"""The data that totora keeps in a replicated object. It is in one attribute, so that users can choose all other names."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import count
from typing import Any, Final, Protocol, TypeVar

import msgspec

from ...errors import ConfigurationError, SnapshotFailed
from ...ports import Clock
from ...schema.catalog import ValueType
from ...session.requests import Leased, Stale
from ..store.equal_rows import EqualRows
from ..store.steps import Steps
from .waiters import Waiters

R = TypeVar("R")


class Caller(Protocol):
    """The node or client that sends the calls of an object."""

    @property
    def clock(self) -> Clock: ...

    def apply(
        self, command: Any, /, *, timeout_s: float | None = None, key: str | None = None
    ) -> Awaitable[Any]: ...

    def query(
        self, query: Any, /, *, read: Stale | Leased | None = None, timeout_s: float | None = None
    ) -> Awaitable[Any]: ...

    def wait(self, ask: Callable[[], Awaitable[R]], /) -> R:
        """Call `ask` on the event loop of the node or client, and wait for the result in this thread."""
        ...


NOT_SENT: Final = object()


class OwnIo(Protocol):
    """Sends a call from the caller's thread, while the client has nothing else pending (`aio.remote.own_io`).

    changes: whether it is a command. options: those of `Wrapper.using`.
    """

    @property
    def is_elsewhere(self) -> bool:
        """Whether the client runs in this process, and in another thread than the caller."""
        ...

    def wait(self, call: object, changes: bool, options: Mapping[str, Any]) -> Any:
        """The result; NOT_SENT: the call must go to the event loop of the client."""
        ...

    def submit(self, call: object, changes: bool, options: Mapping[str, Any]) -> Awaitable[Any] | None:
        """A future of the running event loop; None: the call must go to the event loop of the client."""
        ...


def own_io_of(caller: Caller | None) -> OwnIo | None:
    """None: it is a node, or a client without a thread of its own."""
    return getattr(caller, "_own_io", None)


class Relay(Protocol):
    """Passes calls from other event loops to that of a node or client (`aio.api.portal`)."""

    @property
    def is_here(self) -> bool: ...

    def submit(self, ask: Callable[[], Awaitable[R]]) -> Awaitable[R]: ...

    async def run(self, ask: Callable[[], Awaitable[R]]) -> R: ...


class Helpers(Protocol):
    """The threads of a node's process that may work for a command or query (`aio.api.execution`)."""

    def is_here(self) -> bool: ...

    def before_query(self, name: str, timeout_s: float | None) -> None: ...


class Calls(Protocol):
    """See `stored_calls.StoredCalls`."""

    def encode(self, replica: Any, method: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes: ...

    def execute(self, call: bytes) -> Steps[Any]: ...

    def execute_timer(self, call: bytes) -> Steps[None]: ...

    def require_available(self, name: str) -> None: ...

    def may_repeat(self, call: bytes, error: Exception) -> bool: ...

    def result_type(self, command: str) -> bytes: ...


class Group(Protocol):
    """The objects of one state machine, by name, and the calls of their commands (`objects.Objects`)."""

    @property
    def objects(self) -> Mapping[str, Any]: ...

    @property
    def stored(self) -> Calls: ...

    @property
    def equal_rows(self) -> EqualRows: ...

    def require_present(self, replica: Any) -> None: ...

    def depend_on(self, rules: int) -> None: ...

    @property
    def is_ahead(self) -> bool: ...

    @property
    def kept(self) -> Any:
        """Its `KeptRecords`."""
        ...

    def fit(self, encoded: Any, changes: Any) -> None: ...


def group_of(replica: Any) -> Group:
    """Raises ConfigurationError if the object was never passed to a node or client."""
    own: Metadata = replica.__totora__
    if own.group is None:
        raise ConfigurationError(f"{own.name} is not attached to a node or client")
    return own.group


class _Tagged(msgspec.Struct, array_like=True):
    tag: str


_DECODE_TAG: Final = msgspec.msgpack.Decoder(_Tagged).decode


def name_of_call(call: bytes) -> str:
    """The name of the command in an encoded call. Raises ValueError."""
    return _DECODE_TAG(call).tag


def is_ready_made(kind: type) -> bool:
    """Whether this class of objects belongs to totora. Its attributes are not checked, because tests cover them.

    A class of the simulator sets `__totora_like_user__` to be treated like one of a user.
    """
    return kind.__module__.startswith("totora.") and not hasattr(kind, "__totora_like_user__")


class Metadata:
    """The data that totora keeps in a replicated object.

    name: the name of the object in the log.
    kinds: the message types of its calls, by method.
    group: the state machine to which it was passed last.
    feeds: the subscriptions of `caller` to its events (`objects.feed`).
    test_timers: the timers that its commands have set in a unit test.
    test_copies: what its commands use there in place of the objects of a service, by name (`names`).
    test_jobs: gives IDs to the jobs that they put there into the queues of a service.
    since: the version of the program that added the object.
    removed: the version that removed it; 0: none.
    values: the type of its values, if it stores them as bytes. value_hint: their annotation.
    version: the version of the program that is in force.
    derived: the attributes that `prepare()` sets.
    uncompared: the stored names of the attributes that differ between replicas, because a change by `prepare()` was kept
        (`snapshots.preparing`).
    changed_by_prepare: those whose change at the last restore is reported, whether it was undone or not.
    unsaved: other attributes that commands change although no snapshot contains them.
    waiters: the queries of this node that wait for a change of the object.
    portal: returns the way to the event loop of `caller`, if that has its own thread. A `Service` connects then.
    guards: the functions that report a read or an assignment, by attribute (`state_guard`).
    helpers: None: it is no transactional object of a `Service`, so any thread may read the local replica.
    in_use: whether `caller` is running.
    is_scratch: it is a copy, or a call has created it. So it never stands for the object of a node (`names`).
    set_up_in_place: a row with a change before the first use that no assignment stored, and that 0.4.0 lost; empty: none.
    is_named: whether the object was passed to a node or client. Then its name is final.
    beginning: the state at the first start if it differed from the initial one of the class, as parts of a snapshot, or
        the error if it cannot be encoded; None: the object was never used.
    """

    __slots__ = (
        "beginning",
        "caller",
        "changed_by_prepare",
        "derived",
        "feeds",
        "group",
        "guards",
        "helpers",
        "in_use",
        "is_named",
        "is_scratch",
        "kinds",
        "log_age_ns",
        "name",
        "portal",
        "removed",
        "set_up_in_place",
        "since",
        "test_copies",
        "test_jobs",
        "test_timers",
        "uncompared",
        "unsaved",
        "value_hint",
        "values",
        "version",
        "waiters",
    )

    def __init__(self, name: str, version: int) -> None:
        self.name = name
        self.caller: Caller | None = None
        self.group: Group | None = None
        self.feeds: dict[object, Any] = {}
        self.test_timers: object = None
        self.test_copies: dict[str, Any] = {}
        self.test_jobs = count(1)
        self.portal: Callable[[], Relay] | None = None
        self.guards: dict[str, Callable[[str], None]] = {}
        self.kinds: dict[str, Callable[..., Any]] = {}
        self.helpers: Helpers | None = None
        self.log_age_ns = 0
        self.set_up_in_place = ""
        self.since = 1
        self.removed = 0
        self.values: ValueType | None = None
        self.value_hint: Any = None
        self.version = version
        self.derived: set[str] = set()
        self.uncompared: set[str] = set()
        self.changed_by_prepare: list[str] = []
        self.unsaved: dict[str, None] = {}
        self.in_use: Callable[[], bool] = _always
        self.beginning: list[bytes] | SnapshotFailed | None = None
        self.is_named = self.is_scratch = False
        self.waiters = Waiters(name)

    @property
    def is_adopted(self) -> bool:
        """Whether the object was passed to a service, a node or a client."""
        return self.group is not None or self.portal is not None

    def relay(self) -> Relay | None:
        """The way to the event loop of `caller`; None: requests can be sent from here."""
        return None if self.portal is None or (portal := self.portal()).is_here else portal

    def __reduce__(self) -> tuple[Callable[..., Metadata], tuple[Any, ...]]:
        """Copy and compare only these fields. A copy has no caller."""
        return _copy, (self.name, self.version, self.log_age_ns, self.since)


def _copy(name: str, version: int, log_age_ns: int, since: int) -> Metadata:
    own = Metadata(name, version)
    own.log_age_ns, own.since, own.is_scratch = log_age_ns, since, True
    return own


def _always() -> bool:
    return True
