"""Reuse of replicated objects. After its node or client has stopped or failed to start, an object can be passed to
another one. Then it is reset.
"""

from collections.abc import Iterable

from ...errors import ConfigurationError, SnapshotFailed
from ..declaring.finished import call_hook
from ..declaring.metadata import object_name, saved_of
from ..declaring.replicated import Replicated
from ..declaring.tables.store import stores_of
from ..plain.plain_values import PlainValues
from ..snapshots.capture import Capture
from ..snapshots.contents import Edits, is_used
from ..snapshots.headers import uncompared_parts
from .restoring import restore


def begin(replica: Replicated) -> None:
    """Prepare an object for the start of a node or client, and reset it if it was used before.

    Raises ConfigurationError if it cannot be reset.
    """
    own = saved_of(replica)
    name = object_name(replica)
    if own.beginning is None:
        for store in stores_of(replica).values():
            store.end_set_up()
        try:
            capture = Capture({name: replica}, PlainValues)
            capture.prepend(*uncompared_parts(capture.objects))
            own.beginning = list(capture.parts()) if is_used(replica) else []
        except SnapshotFailed as error:
            own.beginning = error
        return
    if isinstance(own.beginning, SnapshotFailed) or own.unsaved:
        what = own.beginning.why if isinstance(own.beginning, SnapshotFailed) else ", ".join(own.unsaved)
        raise ConfigurationError(
            f"{name} was used before and cannot be reset: create a new object; the reason is an attribute that no snapshot "
            f"contains: {what}"
        )
    own.uncompared = set()
    own.changed_by_prepare = []
    Replicated.pass_time(replica, 0)
    if own.beginning:
        objects = {name: replica}
        edits = Edits()
        restore(objects, edits.headers.read(own.beginning, objects), replica.program_version, edits)
    else:
        call_hook(replica, "forget")


def require_former_set_up(replicas: Iterable[Replicated]) -> None:
    """Check that the objects have the first state that a log of a release before `Rule.OWN_VIEWS` expects.

    Raises ConfigurationError if a value was changed in place before the start, which had no effect in that release.
    """
    for replica in replicas:
        for store in stores_of(replica).values():
            store.end_set_up()
        if name := saved_of(replica).set_up_in_place:
            raise ConfigurationError(
                f"{name} was changed in place before the node started. In the release of totora that began this log, each "
                "read gave a copy, and only assignments had an effect. The log needs the same first state: print that state "
                "with that release, assign it directly, and make any other change with a command"
            )
