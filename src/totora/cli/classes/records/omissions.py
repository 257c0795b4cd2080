"""Finds the objects, attributes and fields that an export leaves out, so that the user can be told."""

from collections.abc import Iterator, Mapping, Sequence

from ....classes.declaring.events import event_logs_of
from ....classes.objects import Objects
from ....classes.program.records.sources import Source
from ....classes.ready_made.leases import Leases
from ....classes.snapshots.contents import is_used
from ....classes.store.changes import Name
from ....classes.values.attributes import state_of
from ...support.text import escape
from .cluster import Cluster


def omitted(whole: Objects, cluster: Cluster, exported: Sequence[Source]) -> list[str]:
    """Return the objects and attributes of this program, and those of the cluster, that the export leaves out."""
    names, owners = {each.name for each in exported}, {each.owner for each in exported}
    found = [
        name for name, each in whole.listed.items() if name not in owners and not isinstance(each, Leases)
    ]
    others = (name for name in cluster.names if name not in names)
    found += [f"{owner}.{attribute}" if owner in owners else owner for owner, attribute in others]
    return list(dict.fromkeys(found))


def lacked_note(
    lacked: Mapping[Name, list[str]], exported: Sequence[Source], labels: Sequence[str]
) -> Iterator[str]:
    """Yield a note about stored data that is not exported because this release does not declare it, if there is any.

    It names the fields of the exported sources, and the objects and attributes that `labels` would select in another
    release.
    """
    found = {name for each in exported for name in lacked.get(each.name, ())}
    for place, names in lacked.items():
        if not labels or place[0] in labels:
            found |= {place[0], ".".join(place)}.intersection(names)
    if names := sorted(found):
        yield f"not exported, because this release lacks them: {escape(', '.join(names))}; totora backup includes them"


def omitted_state(whole: Objects, exported: Sequence[Source]) -> list[str]:
    """Return the names of what an export of a replayed state leaves out.

    That is everything else that `totora state` would show, unless it is unused.
    """
    owners = {each.owner for each in exported}
    found = [name for name, each in whole.in_use().items() if name not in owners and is_used(each)]
    for name in sorted(owners):
        attributes = state_of(type(replica := whole.objects[name])).attributes
        found += [f"{name}.{attributes[log.attribute].public}" for log in event_logs_of(replica)]
    return found
