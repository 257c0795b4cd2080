"""The data that totora keeps in a replicated object.

It is in one attribute, so that users can choose all other names.
"""

from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass
from itertools import count
from operator import attrgetter
from typing import Any, Final, NamedTuple, Protocol

from ...errors import ConfigurationError, InvalidRequest, SnapshotFailed
from ...schema.catalog import ValueType
from ...state.machine.waiters import Waiters
from ...state.methods.binding import Binding
from ...version_numbers import program_of
from ..transactions.group import Group, Helpers, Owner


def group_of(replica: Any) -> Group:
    """Return the `Group` of an object. Raises ConfigurationError if it was never passed to a node or client."""
    own: Metadata = replica.__totora__
    if own.group is None:
        raise ConfigurationError(f"{own.name} is not attached to a node or client")
    return own.group


def is_ready_made(kind: type) -> bool:
    """Whether this class of objects belongs to totora. Its attributes are not checked, because tests cover them.

    A class of the simulator sets `__totora_like_user__` to be treated like one of a user.
    """
    return kind.__module__.startswith("totora.") and not hasattr(kind, "__totora_like_user__")


@dataclass(slots=True)
class Lifetime:
    """The versions of the program that have an object.

    since: the version that added it.
    removed: the version that removed it, or 0.
    """

    since: int = 1
    removed: int = 0

    def is_removed(self, version: int) -> bool:
        return 0 < self.removed <= program_of(version)


class ValueTypes(NamedTuple):
    """The values of an object that stores them as bytes: their type for the catalog, and their annotation."""

    stored: ValueType | None = None
    hint: Any = None


class Saved:
    """What snapshots and restores have learned about an object.

    derived: the attributes that `prepare()` sets.
    uncompared: the stored names of the attributes that differ between replicas, because a change by `prepare()` was
        kept (`plain.preparing`).
    changed_by_prepare: those whose change at the last restore is reported, whether it was undone or not.
    unsaved: other attributes that commands change although no snapshot contains them.
    set_up_in_place: a row with a change before the first use that no assignment stored, and that 0.4.0 lost, or empty.
    beginning: the state at the first start if it differed from the initial one of the class, as parts of a snapshot, or
        the error if it cannot be encoded, or None if the object was never used.
    """

    def __init__(self) -> None:
        self.derived: set[str] = set()
        self.uncompared: set[str] = set()
        self.changed_by_prepare: list[str] = []
        self.unsaved: dict[str, None] = {}
        self.set_up_in_place = ""
        self.beginning: list[bytes] | SnapshotFailed | None = None


class Metadata:
    """The data that totora keeps in a replicated object. Other packages get single parts, from the functions below.

    name: the name of the object in the log.
    group: the `Group` of the state machine to which it was passed last.
    test_timers: the timers that its commands have set in a unit test.
    test_copies: what its commands use there in place of the objects of a service, by name (`names`).
    test_jobs: gives IDs to the jobs that they put there into the queues of a service.
    version: the version of the program that is in force.
    waiters: the queries of this node that wait for a change of the object.
    guards: the functions that report a read or an assignment, by attribute (`state_guard`).
    helpers: recognizes threads that may work for its calls. Only transactional objects of a `Service` have it. If it is
        None, any thread may read the local replica.
    is_scratch: it is a copy, or a call has created it. So it never stands for the object of a node (`names`).
    is_named: whether the object was passed to a node or client. Then its name is final.
    """

    def __init__(self, name: str, version: int) -> None:
        self.name = name
        self.version = version
        self.log_age_ns = 0
        self.binding = Binding()
        self.lifetime = Lifetime()
        self.saved = Saved()
        self.values = ValueTypes()
        self.waiters = Waiters(name)
        self.group: Group | None = None
        self.test_timers: object = None
        self.test_copies: dict[str, Any] = {}
        self.test_jobs = count(1)
        self.guards: dict[str, Callable[[str], None]] = {}
        self.helpers: Helpers | None = None
        self.is_named = self.is_scratch = False

    @property
    def is_adopted(self) -> bool:
        """Whether the object was passed to a service, a node or a client."""
        return self.group is not None or self.binding.portal is not None

    def __reduce__(self) -> tuple[Callable[..., Metadata], tuple[Any, ...]]:
        """Limit copies and comparisons to the fields below, so that a copy is not bound to any node or client."""
        return _copy, (self.name, self.version, self.log_age_ns, self.lifetime.since)


def _copy(name: str, version: int, log_age_ns: int, since: int) -> Metadata:
    own = Metadata(name, version)
    own.log_age_ns = log_age_ns
    own.lifetime.since = since
    own.is_scratch = True
    return own


class Waiting(Protocol):
    """The waiting queries of an object, and the age of the log as that object last saw it."""

    waiters: Waiters
    log_age_ns: int


as_waiting: Final[Callable[[object], Waiting]] = attrgetter("__totora__")
object_name: Final[Callable[[object], str]] = attrgetter("__totora__.name")
binding_of: Final[Callable[[object], Binding]] = attrgetter("__totora__.binding")
lifetime_of: Final[Callable[[object], Lifetime]] = attrgetter("__totora__.lifetime")
saved_of: Final[Callable[[object], Saved]] = attrgetter("__totora__.saved")
value_types_of: Final[Callable[[object], ValueTypes]] = attrgetter("__totora__.values")
waiters_of: Final[Callable[[object], Waiters]] = attrgetter("__totora__.waiters")
as_owner: Final[Callable[[object], Owner]] = attrgetter("__totora__")


def declare_values(replica: Any, stored: ValueType, hint: Any) -> None:
    replica.__totora__.values = ValueTypes(stored, hint)


def require_present(replica: object, version: int) -> None:
    """Check that the object still exists in this version. Raises InvalidRequest if it was removed."""
    if (lifetime := lifetime_of(replica)).removed and lifetime.is_removed(version):
        raise InvalidRequest(
            f"{object_name(replica)} was removed in version {lifetime.removed} of the program"
        )


def numbers_of(replicas: Iterable[Any]) -> dict[Hashable, int]:
    """Copy the version and the log age of each object for a query that continues in a thread (`QueryView.numbers`)."""
    owns = (replica.__totora__ for replica in replicas)
    return {(own, name): getattr(own, name) for own in owns for name in ("version", "log_age_ns")}
