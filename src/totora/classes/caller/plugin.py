"""Connects replicated objects to a `Node` or `Client`. This module is the `CallerSide` of `raft.api.plugin`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from ...errors import (
    OutcomeUnknown,
)
from ...raft.api.machine_api import (
    ValueDecoder,
)
from ...raft.api.portal import Portal
from ...raft.client.own_io import OwnIo
from ...raft.methods.wrapper import require_key
from ...raft.schema.matching import Mismatch
from ...raft.schema.translation import FromStored
from ...raft.wire.results import KeptOutcome
from ..declaring.call_types import result_schema
from ..declaring.idempotency import read_result
from ..declaring.listing import Handle
from ..declaring.metadata import binding_of
from ..declaring.replicated import Replicated
from ..declaring.state_guard import guard, unguard
from ..objects import Objects
from ..ready_made.leases import RENEWAL
from .execution import marked

__all__ = ["RENEWAL", "require_key"]

own_io = OwnIo


class StoredDecoder(ValueDecoder):
    """Decodes values in their stored form (`raft.schema.translation`)."""

    def _adapted(self, kind: Any, decode: Callable[[Any], Any]) -> Callable[[Any], Any]:
        if (translate := FromStored(result_schema(kind))).is_needed:
            return lambda value: decode(translate(bytes(value)))
        return decode


stored_decoder = StoredDecoder


def combine(objects: Iterable[Replicated | Handle] | Objects) -> Objects:
    return objects if isinstance(objects, Objects) else Objects(objects)


def bind(objects: Objects, caller: Any, in_use: Callable[[], bool], *, is_starting: bool) -> None:
    objects.bind(caller, in_use)
    if is_starting:
        with marked():
            objects.begin()


def share_portal(objects: Objects, portal: Portal) -> None:
    for replica in objects.objects.values():
        binding_of(replica).portal = binding_of(replica).portal or (lambda: portal)


def guard_state(objects: Objects, warn: Callable[[str], None] | None) -> None:
    """Report reads of the state, which a client does not have. None: stop that."""
    for replica in objects.objects.values():
        if warn is None:
            unguard(replica)
        else:
            guard(replica, warn)


def kept_result(objects: Objects, name: str, outcome: KeptOutcome) -> object:
    values = outcome.original or outcome.results.values
    try:
        return msgspec.Raw(read_result(values, outcome.written, objects.group.stored.result_type(name))[1:])
    except Mismatch as why:
        return OutcomeUnknown(
            f"the call with this key was executed, but the result of {name} has changed since: {why}"
        )
