"""Detects methods that return a coroutine or a generator, so that their body has not run.

Entries before `Rule.FINISHED_CALLS` are not checked.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from ...raft.deferred import DEFERRED, is_generator_expression, require_finished
from ...rules import Rule
from ..transactions.running import follows, running_here
from ..transactions.transaction import current
from .metadata import group_of


def call_hook(replica: object, name: str, *arguments: int) -> Any:
    """Call a method that users may override. Raises its errors, and ConfigurationError if its body has not run."""
    result = getattr(replica, name)(*arguments)
    if type(result) in DEFERRED:
        require_finished_hooks(name, [(replica, result)])
    return result


def require_finished_hooks(name: str, results: Iterable[tuple[object, object]]) -> None:
    """Check that the hook `name` has run its body in each object. Raises ConfigurationError if it has not.

    results: each object with what its hook has returned. Call all hooks first, so that an error skips none of them.
    """
    for replica, result in results:
        if type(result) in DEFERRED and follows(Rule.FINISHED_CALLS):
            require_finished(f"{type(replica).__name__}.{name}", result)


def require_finished_call(replica: Any, name: str, result: object, *, changes: bool) -> None:
    """Refuse with ConfigurationError a result that shows that the body of its command or query has not run."""
    if type(result) not in DEFERRED or is_generator_expression(result) or not follows(Rule.FINISHED_CALLS):
        return
    if changes and _runs_on_every_node():
        # Nodes with an earlier feature level would not fail this command, so the log must require this level.
        # The failure becomes part of the state if the call has an idempotency key or belongs to a timer.
        group_of(replica).depend_on(Rule.FINISHED_CALLS)
    require_finished(name, result)


def _runs_on_every_node() -> bool:
    """Whether each node executes the current command. If the leader alone does, the log has its outcome."""
    transaction = current()
    is_recorded = transaction is not None and transaction.is_recorded
    return running_here() is not None and not is_recorded
