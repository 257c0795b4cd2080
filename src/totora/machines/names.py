"""Decides which object a transaction means when it uses one by a global name, as in `stock.take.direct(...)`.

A module has one object with that name, but a process may run several nodes, or a unit test beside a service.
"""

from __future__ import annotations

from typing import Any, TypeVar, cast

from ..core.rules import Rule
from ..errors import ConfigurationError
from .own import Metadata
from .transaction import current

T = TypeVar("T")


def object_here(replica: T) -> T:
    """The object that the current transaction uses in place of this one, which may be the same.

    On a node, that is the node's object with the same name and class. In a unit test, an object of a service is replaced with
    a copy that belongs to the tested object, so that the test leaves nothing in the service.
    """
    transaction, found = current(), cast(Any, replica)
    if transaction is None or transaction.own is None or transaction.rules < Rule.OWN_VIEWS:
        return replica
    own: Metadata = found.__totora__
    if transaction.group is not None:
        if own.group is transaction.group:
            return replica
        here = transaction.group.objects.get(own.name)
        return here if isinstance(here, type(replica)) else replica
    if transaction.own.is_adopted or not own.is_adopted:
        return replica
    copies = transaction.own.test_copies
    if own.name not in copies:
        copies[own.name] = found.__totora_test_copy__()
    return cast(T, copies[own.name])


def object_to_change(replica: T, what: str) -> T:
    """Like `object_here`. Raises ConfigurationError if the node does not have the object, so that the change would be lost."""
    here, transaction = object_here(replica), current()
    own: Metadata = cast(Any, here).__totora__
    if (
        transaction is not None
        and transaction.rules >= Rule.OWN_VIEWS
        and transaction.group not in (None, own.group)
    ):
        raise ConfigurationError(
            f"{what} uses {own.name}, an object that this node does not have: add that object to objects="
        )
    return here
