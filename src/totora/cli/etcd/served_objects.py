"""The objects of the nodes that the command line runs without a program of the user."""

from ...classes.declaring.listing import Handle, Since
from ...etcd.api import Etcd
from ...objects import Batteries
from ...rules import Rule
from ...version_numbers import library_version


def served_objects(store: Handle | None = None) -> list[Handle]:
    """Return the objects of `totora serve`, with this store for etcd's API."""
    # Members with an earlier release do not know the store. Its requests fail until all members are upgraded.
    return [Batteries(), Since(library_version(Rule.ETCD_STORE), Etcd() if store is None else store)]
