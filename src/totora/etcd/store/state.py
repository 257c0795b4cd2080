"""The state of the store, as its components see it. Snapshots contain the attributes of `Store` alone."""

from typing import Protocol

import msgspec

from ...classes.declaring.metadata import Metadata
from ...machines import Buckets
from .rights import Access, Rights
from .versions import Version


class Lease(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """A lease.

    end_ns: the age of the log at which it ends unless it is renewed, or an election extends it.
    extended_ns: the part of `end_ns` that elections have added since its last renewal.
    """

    ttl_s: int
    end_ns: int
    extended_ns: int = 0


class StoreState(Protocol):
    """The attributes of `Store` that its components use. The docstring of that class explains them."""

    __totora__: Metadata
    latest: int
    oldest: int
    live: Buckets[Version]
    past: Buckets[Version]
    first: int
    passed_ns: int
    granted: Buckets[Lease]
    expired: int
    election_ns: int | None
    rights: Rights
    access: Access
    quota_bytes: int

    @property
    def log_age_ns(self) -> int: ...


class Component:
    """The base class of the store's helper objects, such as `Feed`, which are not part of its replicated state.

    A helper's data either is derived from that state, or belongs only to this process.
    """

    def __reduce__(self) -> tuple[type[object], tuple[()]]:
        """Pickle as an empty object, so that simulations neither copy nor compare a component."""
        return object, ()
