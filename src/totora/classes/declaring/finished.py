"""Checks by their results that the methods of replicated objects have run, unless an entry has earlier rules."""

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
    """The same check for several objects, each with its result. If it follows all calls, no object misses its own."""
    for replica, result in results:
        if type(result) in DEFERRED and follows(Rule.FINISHED_CALLS):
            require_finished(f"{type(replica).__name__}.{name}", result)


def require_finished_call(replica: Any, name: str, result: object, *, changes: bool) -> None:
    """Raises ConfigurationError if this result of a command or a query shows that its body has not run."""
    if type(result) not in DEFERRED or is_generator_expression(result) or not follows(Rule.FINISHED_CALLS):
        return
    if changes and _runs_on_every_node():
        # The state keeps the failure if the call has an idempotency key or belongs to a timer.
        group_of(replica).depend_on(Rule.FINISHED_CALLS)
    require_finished(name, result)


def _runs_on_every_node() -> bool:
    """Whether each node executes the current command. If the leader alone does, the log has its outcome."""
    transaction = current()
    is_recorded = transaction is not None and transaction.is_recorded
    return running_here() is not None and not is_recorded
