"""The context variables of totora's own tasks and timers.

asyncio would give them a copy of those of the caller that happens to start them. That would keep the data of a request alive,
and with it the handle of a lease, which would then be renewed for ever.
"""

from contextvars import Context, ContextVar, copy_context
from typing import Any, Final

KEPT: Final[list[ContextVar[Any]]] = []
"""The context variables that background tasks inherit. The simulator adds those that select a node."""


def background_context() -> Context:
    """Return a context for background work, with only those variables of the current one that are in `KEPT`."""
    current, context = copy_context(), Context()
    for variable in KEPT:
        if variable in current:
            context.run(variable.set, current[variable])
    return context
