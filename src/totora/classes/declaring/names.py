"""Decides which object a transaction means when it uses one by a global name, as in `stock.take.direct(...)`.

A module has one object with that name, but a process may run several nodes, or a unit test beside a service.
"""

from typing import Any, cast

from ...errors import ConfigurationError
from ...rules import Rule
from ..transactions.group import Group
from ..transactions.running import running_here
from ..transactions.transaction import Transaction, current
from .metadata import Metadata


def object_here[T](replica: T) -> T:
    """Return the object that the current transaction uses in place of this one, which may be the same.

    On a node, that is the node's object with the same name and class. In a unit test, an object of a service is
    replaced with a copy that belongs to the tested object, so that the test leaves nothing in the service.
    """
    transaction = current()
    found: Any = replica
    metadata: Metadata = found.__totora__
    if transaction is None:  # A command of a plain class may call a transactional one.
        running = running_here()
        if running is None or running.rules < Rule.OWN_VIEWS or not found.__totora_transactional__:
            return replica
        return _in_group(running.group, replica)
    if not transaction.resolves_names:
        return replica
    if transaction.group is not None:
        return _in_group(transaction.group, replica)
    tested = cast(Metadata, transaction.owner)
    if tested.is_adopted or not metadata.is_adopted:
        return replica
    copies = tested.test_copies
    if metadata.name not in copies:
        copies[metadata.name] = found.__totora_test_copy__()
    return cast(T, copies[metadata.name])


def _in_group[T](group: Group | None, replica: T) -> T:
    metadata: Metadata = cast(Any, replica).__totora__
    if group is None or metadata.group is group or metadata.is_scratch:
        return replica
    here = group.objects.get(metadata.name)
    return here if isinstance(here, type(replica)) else replica


def object_to_change[T](replica: T, what: str) -> T:
    """Return the object that the current transaction changes in place of this one (`object_here`).

    Raises ConfigurationError if the node does not have the object, because the change would be lost.
    """
    here = object_here(replica)
    transaction = current()
    metadata: Metadata = cast(Any, here).__totora__
    if transaction is None or not transaction.resolves_names:
        return here
    if transaction.group not in (None, metadata.group):
        raise ConfigurationError(
            f"{what} uses {metadata.name}, an object that this node does not have: add that object to objects="
        )
    return here


def job_id_in_test(transaction: Transaction, queue: Any) -> int | None:
    """Invent an ID for a job that a unit test puts into the queue of a service, which must not keep the job.

    Returns None for any other job, which is really added.
    """
    tested = cast("Metadata | None", transaction.owner)
    if tested is None or tested.is_adopted or not queue.__totora__.is_adopted:
        return None
    return next(tested.test_jobs)
