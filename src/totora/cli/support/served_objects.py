"""The objects of the nodes that the command line runs without a program of the user."""

from __future__ import annotations

from typing import Final

from ...core.version_numbers import library_version
from ...machines.objects import Handle, Since
from ...objects import Batteries

STORE_RULES: Final = 3
"""The first rules of `core.versions.RULES` that include the store for etcd's API."""


def served_objects(store: Handle) -> list[Handle]:
    """The objects of `totora serve`, with this store for etcd's API."""
    # Members with an earlier release do not know the store. Its requests fail until all members are upgraded.
    return [Batteries(), Since(library_version(STORE_RULES), store)]
