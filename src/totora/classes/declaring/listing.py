"""The items of `objects=[...]`, and their check before a node or client takes them."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import is_dataclass
from typing import Final, Protocol, cast, runtime_checkable

from ...errors import ConfigurationError
from ...schema.evolution import require_version
from ...state.machine.listing import Listed, flattened
from ...version_numbers import joined
from .replicated import Replicated
from .state_guard import unguard


@runtime_checkable
class Handle(Protocol):
    """An item of `objects=[...]` that consists of replicated objects: a typed `state.machine.listing.Composite`."""

    @property
    def replicated(self) -> Sequence[Replicated]: ...


class Since:
    """Objects that a later version of the program adds to an existing cluster: `objects=[inventory, Since(2, prices)]`.

    Their commands raise VersionTooNew until every member runs that version.
    """

    def __init__(self, version: int, *objects: Listed) -> None:
        self.objects: Final = objects
        self.replicated: Final = tuple(_flat(objects))
        for replica in self.replicated:
            own = replica.__totora__
            own.lifetime.since = joined(own.lifetime.since, version)


class Removed:
    """Objects that a version of the program removes: `objects=[inventory, Removed(3, prices)]`.

    They work until every member runs that version. Then their state is discarded, after the migrations of that version,
    and their calls fail. A later release with `Baseline` can leave them out.

    An addition that you have taken back needs no code. Give its name as `totora status` shows it:
    `Removed(3, "Coupons")`.
    """

    def __init__(self, version: int, *objects: Listed | str) -> None:
        require_version(version, "Removed")
        self.version: Final = version
        self.names: Final = [each for each in objects if isinstance(each, str)]
        self.replicated: Final = tuple(_flat(each for each in objects if not isinstance(each, str)))
        for replica in self.replicated:
            replica.__totora__.lifetime.removed = version


class Baseline:
    """Declares that the program has no code for earlier versions any more: `objects=[inventory, Baseline(3)]`.

    Commands and objects that were removed up to this version, and its migrations, may then be deleted. A node whose
    data is at an earlier version refuses to start.
    """

    def __init__(self, version: int) -> None:
        require_version(version, "Baseline")
        self.version: Final = version
        self.replicated: Final[Sequence[Replicated]] = ()


def replicas_of(objects: Iterable[Listed]) -> list[Replicated]:
    """Return the replicated objects of a list, ready for a new node or client.

    Raises ConfigurationError if one is not initialized, or is in use elsewhere.
    """
    replicas = list(_flat(objects))
    for replica in replicas:
        _enter(replica)
    return replicas


def _enter(replica: Replicated) -> None:
    """Prepare an object for a state machine. Raises ConfigurationError if it is uninitialized, or in use elsewhere."""
    if not hasattr(replica, "__totora__"):
        name = type(replica).__name__
        if is_dataclass(replica):
            raise ConfigurationError(
                f"{name} is a dataclass: remove @dataclass, because Replicated initializes the annotated attributes"
            )
        raise ConfigurationError(f"{name} was not initialized: call super().__init__() in {name}.__init__")
    require_free(replica)
    unguard(replica)
    own = replica.__totora__
    if not own.is_named:
        own.is_named = True
        # Release 0.1.0 stored the object's name in `_name`. If a class used that attribute itself, existing logs know
        # the object by its value.
        if hasattr(replica, "_name"):
            own.name = str(vars(replica).get("_name", own.name))


def _flat(objects: Iterable[Listed]) -> Iterator[Replicated]:
    """Yield the replicated objects in a list. The cast is safe, because only `Replicated` is marked as a `Replica`."""
    return cast("Iterator[Replicated]", flattened(objects))


def require_free(replica: Replicated) -> None:
    """Check that no running node or client uses this object. Raises ConfigurationError if one does."""
    own = replica.__totora__
    if own.binding.is_in_use:
        raise ConfigurationError(
            f"{own.name} belongs to a node or client already: give each an object of its own"
        )
