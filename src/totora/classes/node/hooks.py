"""Refuses methods of replicated objects whose body would not run when a node calls them, such as `async def`."""

import warnings
from typing import Final

from ...raft.deferred import is_generator, require_immediate
from ...state.machine.hooks import require_runnable_hooks
from ...state.methods.method import Method
from ..declaring.replicated import Replicated
from ..objects import Objects
from ..ready_made.leases import LeaseHolder

_OBJECT_HOOKS: Final = ("forget", "prepare", "pass_time", "next_deadline", "use_version", "skip_numbers")


def require_runnable_objects(machine: object) -> None:
    """Check that calling the hooks and methods of a state machine, or of its replicated objects, runs their bodies."""
    if not isinstance(machine, Objects):
        require_runnable_hooks(machine)
        return
    for replica in machine.listed.values():
        _check_object(replica)


def _check_object(replica: Replicated) -> None:
    kind = type(replica)
    for name in _OBJECT_HOOKS:
        require_immediate(f"{kind.__name__}.{name}", getattr(replica, name))
    if isinstance(replica, LeaseHolder):
        require_immediate(f"{kind.__name__}.lease_ended", replica.lease_ended)
    owners = {name: base for base in reversed(kind.__mro__) for name in vars(base)}
    for name, owner in owners.items():
        member = vars(owner)[name]
        # A mixin may belong to a library and have methods that the program does not use. Only their calls fail.
        if isinstance(member, Method) and issubclass(owner, Replicated):
            _check_method(f"{kind.__name__}.{name}", member.function, changes=member.changes)


def _check_method(name: str, function: object, *, changes: bool) -> None:
    if changes or not is_generator(function):
        require_immediate(name, function)
    else:
        # A query that is a generator gets only a warning: other methods may iterate over it, and a failed query loses
        # nothing.
        text = f"{name} is a generator, so only `.direct` can call it: return a list, or remove @query"
        warnings.warn(text, RuntimeWarning, stacklevel=1)
