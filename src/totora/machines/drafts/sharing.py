"""Refuses one record in two rows. Each row would get a copy, so a later change of the record would reach only one of them."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from typing import Any

from ...errors import InvalidRequest
from ..encoding.layout import Branch, Layout, Variant
from .draft import Draft


def require_unshared(drafts: Collection[Draft], *, looks_inside: bool) -> None:
    """Raises InvalidRequest. The values must have passed their check, so that they have their types and no cycles.

    looks_inside: False under earlier rules, which compare only whole rows.
    """
    seen: set[int] = set()
    for draft in drafts:
        store = draft.store
        mutable, records_in = store.codec.mutable, store.records_in if looks_inside else None
        for key, value in draft.written.items():
            if records_in is not None and len(drafts) + len(draft.written) > 2:
                ids = set(map(id, _objects(draft, value, looks_inside=True)))
                if not seen.isdisjoint(ids):
                    raise _refusal(drafts, draft, key, seen & ids, looks_inside=True)
                seen |= ids
            elif type(value) in mutable:
                if id(value) in seen:
                    raise _refusal(drafts, draft, key, {id(value)}, looks_inside=looks_inside)
                seen.add(id(value))


def _objects(draft: Draft, value: Any, *, looks_inside: bool) -> list[Any]:
    """The objects of a row that no other row may have."""
    store = draft.store
    found = store.records_in(value) if looks_inside and store.records_in is not None else []
    return [value, *found] if type(value) in store.codec.mutable else found


def _refusal(
    drafts: Collection[Draft], draft: Draft, key: Any, shared: set[int], *, looks_inside: bool
) -> InvalidRequest:
    other, other_value = next(
        (each.store.name_of(place), value)
        for each in drafts
        for place, value in each.written.items()
        if not shared.isdisjoint(map(id, _objects(each, value, looks_inside=looks_inside)))
    )
    how = "is the same object as" if other_value is draft.written[key] else "shares a record with"
    return InvalidRequest(
        f"{draft.store.name_of(key)} cannot be stored: it {how} {other}, and rows share no objects: "
        "store the key of that row, or a copy"
    )


def record_finder(layout: Layout) -> Callable[[Any], list[Any]] | None:
    """The function that lists the mutable records inside a value of this layout; None: there cannot be any."""
    ways = {
        variant: branches
        for variant in layout.within()
        if (branches := [each for each in variant.branches if any(map(_is_record, each.layout.within()))])
    }
    return partial(_records_in, layout, ways) if ways else None


def _is_record(variant: Variant) -> bool:
    return variant.record is not None and variant.is_mutable


def _records_in(layout: Layout, ways: dict[Variant, list[Branch]], value: Any) -> list[Any]:
    """ways: the branches of each variant that can lead to a record."""
    found: list[Any] = []
    waiting = [(layout, [value])]
    for level, (inner, values) in enumerate(waiting):
        for variant in inner.values():
            if matching := [each for each in values if _is_of(each, variant)]:
                if level and _is_record(variant):
                    found += matching
                waiting += ((branch.layout, list(branch.take(matching))) for branch in ways.get(variant, ()))
    return found


def _is_of(value: Any, variant: Variant) -> bool:
    """An annotation such as `Sequence` allows another class of collection than the one that is decoded."""
    if variant.kind in (list, tuple):
        return isinstance(value, list | tuple)
    return isinstance(value, dict) if variant.kind is dict else type(value) is variant.kind
