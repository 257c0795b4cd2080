"""What the library knows of the items of `objects=[...]`: enough to refuse other values, and to find their `Plugin`."""

from collections.abc import Iterable, Iterator, Sequence
from typing import ClassVar, Final, Protocol, TypeGuard, TypeIs, runtime_checkable

from ...errors import ConfigurationError
from .plugin import Plugin

NOTHING_TO_REPLICATE: Final = "there is nothing to replicate: mark a method of an object with @command"


class Replica(Protocol):
    """An object of a class that derives from `Transactional` or `Replicated`."""

    __totora_plugin__: ClassVar[Plugin]


@runtime_checkable
class Composite(Protocol):
    """An object that consists of replicated objects, for example a `Dict`. It can be passed in their place."""

    @property
    def replicated(self) -> Sequence[Replica]: ...


type Listed = Replica | Composite


def is_listed(given: object) -> TypeIs[Listed]:
    """Whether this can be an item of `objects=[...]`."""
    return is_replica(given) or isinstance(given, Composite)


def as_list(objects: Iterable[Listed]) -> list[Listed]:
    """Return `objects` as a list. Raises ConfigurationError for a single object or a custom state machine."""
    if is_listed(objects):
        raise ConfigurationError(f"{objects!r} is one object: pass a list of objects, objects=[...]")
    _refuse_state_machine(objects)
    return list(objects)


def plugin_of(objects: Sequence[Listed]) -> Plugin | None:
    """Return the plug-in of the replicated objects in a list, or None if there are none.

    Raises the errors of `flattened`.
    """
    return next((each.__totora_plugin__ for each in flattened(objects) if is_replica(each)), None)


def required_plugin(objects: Sequence[Listed]) -> Plugin:
    """Return the plug-in of the replicated objects in a list. Raises ConfigurationError if there are none."""
    plugin = plugin_of(objects)
    if plugin is None:
        raise ConfigurationError(NOTHING_TO_REPLICATE)
    return plugin


def flattened(objects: Iterable[object]) -> Iterator[Replica]:
    """Yield the replicated objects in a list. Raises ConfigurationError for anything else."""
    for each in objects:
        if is_replica(each):
            yield each
        elif isinstance(each, type) and (_has_plugin(each) or hasattr(each, "replicated")):
            raise ConfigurationError(f"{each.__name__} is a class: pass an object of this class")
        elif isinstance(each, Composite):
            yield from each.replicated
        else:
            _refuse_state_machine(each)
            raise ConfigurationError(f"{each!r} is no replicated object: derive its class from Replicated")


def is_replica(given: object) -> TypeGuard[Replica]:
    return _has_plugin(given.__class__)  # Unlike `type`, this sees through a proxy, as `isinstance` does.


def _has_plugin(kind: type) -> bool:
    return hasattr(kind, "__totora_plugin__")


def is_state_machine(given: object) -> bool:
    """Whether this looks like a custom state machine, or its class."""
    kind = given if isinstance(given, type) else type(given)
    return hasattr(kind, "apply") and not isinstance(given, Iterable)


def _refuse_state_machine(given: object) -> None:
    kind = given if isinstance(given, type) else type(given)
    if is_state_machine(given):
        raise ConfigurationError(
            f"{kind.__name__} is a custom state machine, but only objects can be given here: pass it as "
            "`machine=` to Service, Node or check_upgrade"
        )
