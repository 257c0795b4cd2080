"""Reports uses of an object's state in a process that does not have the state.

A class has the check only while one of its objects is guarded, so it costs nothing on a node.
"""

from collections.abc import Callable
from typing import Any, Final
from weakref import WeakKeyDictionary

from ..transactions.indexes.declaration import declarations_in
from ..transactions.running import RUNNING, running_here
from ..transactions.transaction import refuse_helper
from ..values.attributes import state_of
from .columns import dict_of
from .metadata import is_ready_made
from .names import object_here
from .replicated import Replicated

_ADVICE: Final = {
    "__getattribute__": "read it in a method with @query",
    "__setattr__": "set it in a method with @command",
}

_guarded: Final = WeakKeyDictionary[type, int]()
"""For each class, the number of its objects that `guard` watches. At zero, the checks are removed from the class.

The keys are weak, because a node that the simulator kills never calls `unguard`, which would keep its classes alive.
"""


def guard(replica: Replicated, report: Callable[[str], None]) -> None:
    """Call `report` with a message at each read or assignment of the state outside of commands and queries."""
    kind, own = type(replica), replica.__totora__
    if is_ready_made(kind):
        return
    if not own.guards:
        _guarded[kind] = _guarded.get(kind, 0) + 1
    own.guards = dict.fromkeys(
        (*state_of(kind).attributes, *declarations_in(kind), *own.saved.derived), report
    )
    for method in _ADVICE:
        if method not in vars(kind):
            setattr(kind, method, _checked(kind, method))


def unguard(replica: Replicated) -> None:
    kind, own = type(replica), replica.__totora__
    if not own.guards:
        return
    own.guards = {}
    _guarded[kind] -= 1
    if not _guarded[kind]:
        del _guarded[kind]
        for method in _ADVICE:
            if is_check(vars(kind).get(method)):
                delattr(kind, method)


def is_check(member: object) -> bool:
    """Whether `guard` has added this member to its class."""
    return getattr(member, "__module__", None) == __name__


def _checked(kind: Any, method: str) -> Callable[..., Any]:
    """Build a `__getattribute__` or `__setattr__` for this class that reports each use of guarded state.

    Subclasses inherit it, so it must call the method of their next base class.
    """

    def check(replica: Any, name: str, *value: object) -> Any:
        own = dict_of(replica).get("__totora__")
        if (
            own is not None
            and (report := own.guards.get(name))
            and type(replica) is kind
            and running_here() is None
            and object_here(replica) is replica
        ):
            if any(each.group is own.group for each in tuple(RUNNING)):
                refuse_helper(own, f"{own.name}.{name}")
            report(f"{own.name}.{name} is on the nodes, not in this process: {_ADVICE[method]}")
        return getattr(super(kind, replica), method)(name, *value)

    return check
