"""Waking by key: a query names what it waits for, and is repeated only after that has changed.

    a query:    raise not_yet(self, "sold out", key=sku)
    a command:  wake(self, sku)

Nothing here is replicated. Each node knows only its own waiting queries (docs/design/reads.md#waiting-queries).
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import cast

from ...errors import NotYet
from ...state.machine.waiters import Topic
from ..store.changes import QueriesWoken
from ..transactions.running import HERE
from ..transactions.transaction import at_commit, current, refuse_helper
from .names import object_here
from .replicated import Replicated


def not_yet(replica: Replicated, why: str, *, key: Hashable = None, prefix: str | None = None) -> NotYet:
    """Create a `NotYet` for a query that need not be repeated until `wake` is called for this object.

    why: the message that the caller gets after its timeout.
    key: wait only for this key.
    prefix: wait only for strings that begin with this prefix.

    Example::

        @query
        def available(self, sku: str) -> int:
            if not self.stock.get(sku):
                raise not_yet(self, f"{sku} is sold out", key=sku)
            return self.stock[sku]
    """
    if prefix is not None and (key is not None or not isinstance(prefix, str)):
        raise TypeError("not_yet takes either a key, or a prefix that is a string")
    hash(key)  # An unhashable key must fail the query, not the node.
    own = object_here(replica).__totora__
    if replica.__totora_transactional__:
        # The event loop hashes and compares the key and the prefix, so they must not have methods of the user.
        if not _is_built_in(key):
            key = QueriesWoken.of(own.name, key).woken
        prefix = None if prefix is None else str.__str__(prefix)
    return Topic(own.waiters, key, prefix).not_yet(why)


def _is_built_in(key: object) -> bool:
    """Whether a key consists only of Python's own types.

    Subclasses do not count, because they may have other methods.
    """
    if type(key) is tuple:
        return all(map(_is_built_in, cast("tuple[object, ...]", key)))
    return key is None or type(key) in (str, int, float, bool, bytes)


def wake(replica: Replicated, key: Hashable = None) -> None:
    """Repeat the queries that wait for a key of this object (`not_yet`), after the current command.

    key: what has changed, such as the key of a row. Default: everything.

    Example::

        @command
        def add(self, sku: str, count: int) -> None:
            self.stock[sku] = self.stock.get(sku, 0) + count
            wake(self, sku)
    """
    # Do nothing in a query's thread: a query changes nothing, and its thread must not touch the waiting queries.
    if HERE.call.view is None:
        own = object_here(replica).__totora__
        if current() is None:
            refuse_helper(own, "wake")
        hash(key)  # An unhashable key must fail the command, not its commit.
        at_commit(QueriesWoken.of(own.name, key), own.waiters.wake, key)
