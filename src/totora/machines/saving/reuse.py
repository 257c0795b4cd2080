"""Reuse of replicated objects. After its node or client has stopped or failed to start, an object can be passed to another one.
Then it is reset.
"""

from __future__ import annotations

from collections.abc import Iterable

from ...errors import ConfigurationError, SnapshotFailed
from ..classes.replicated import Replicated
from ..classes.tables.store import stores_of
from ..every_node.preparing import add_uncompared
from ..snapshots.capture import Capture
from ..snapshots.contents import is_used, restore


def require_free(replica: Replicated) -> None:
    """Raises ConfigurationError if a running node or client uses this object."""
    own = replica.__totora__
    if own.caller is not None and own.in_use():
        raise ConfigurationError(
            f"{own.name} belongs to a node or client already: give each an object of its own"
        )


def begin(replica: Replicated) -> None:
    """Prepare an object for the start of a node or client. Resets it if it was used before, and raises ConfigurationError if that
    is not possible.
    """
    own = replica.__totora__
    if own.beginning is None:
        for store in stores_of(replica).values():
            store.end_set_up()
        try:
            capture = add_uncompared(Capture({own.name: replica}))
            own.beginning = list(capture.parts()) if is_used(replica) else []
        except SnapshotFailed as error:
            own.beginning = error
        return
    if isinstance(own.beginning, SnapshotFailed) or own.unsaved:
        what = own.beginning.why if isinstance(own.beginning, SnapshotFailed) else ", ".join(own.unsaved)
        raise ConfigurationError(
            f"{own.name} was used before and cannot be reset: create a new object; the reason is an attribute that no snapshot "
            f"contains: {what}"
        )
    own.log_age_ns, own.uncompared, own.changed_by_prepare = 0, set(), []
    if own.beginning:
        restore({own.name: replica}, iter(own.beginning), own.version)
    else:
        replica.forget()


def require_former_set_up(replicas: Iterable[Replicated]) -> None:
    """A log begins under earlier rules. Raises ConfigurationError if its entries would get another first state."""
    for replica in replicas:
        for store in stores_of(replica).values():
            store.end_set_up()
        if name := replica.__totora__.set_up_in_place:
            raise ConfigurationError(
                f"{name} was changed in place before the node started. In the release of totora that began this log, each "
                "read gave a copy, and only assignments had an effect. The log needs the same first state: print that state "
                "with that release, assign it directly, and make any other change with a command"
            )
