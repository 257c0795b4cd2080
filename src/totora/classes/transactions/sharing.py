"""Refuses one record in two rows. Each row would get a copy, so a later change of the record would reach only one of them."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from operator import methodcaller
from typing import Any, NamedTuple

from ...errors import InvalidRequest
from ..values.layout import Access, Branch, Layout, Variant
from ..values.written.comparison import decoded_class
from .draft import Draft, Encoded


def require_unshared(encoded: Sequence[tuple[Draft, Encoded]], *, looks_inside: bool) -> None:
    """Check that no mutable record is part of two written rows, or raise InvalidRequest.

    The values must have passed their own check, so that they have their types and no cycles.

    looks_inside: False at earlier feature levels, which compare only whole rows.
    """
    if _are_flat_and_distinct(encoded):
        return
    first_rows: dict[int, tuple[Draft, Any]] = {}
    for draft, _ in encoded:
        mutable = draft.store.codec.mutable
        records_in = draft.store.records_in if looks_inside else None
        if not (mutable or records_in):
            continue
        for key, value in draft.written.items():
            row = draft, key
            if type(value) in mutable and first_rows.setdefault(id(value), row) is not row:
                raise _refusal(first_rows[id(value)], row)
            if records_in is None:
                continue
            for record in records_in(value):
                if first_rows.setdefault(id(record), row) is not row:
                    raise _refusal(first_rows[id(record)], row)


def _are_flat_and_distinct(encoded: Sequence[tuple[Draft, Encoded]]) -> bool:
    """Check quickly that the written rows share no record: none has records inside, and all are different objects."""
    # `ids` is a dictionary, because freeing a large set, whose members are in no order, stops all threads for longer.
    ids: dict[int, None] = {}
    count = 0
    for draft, _ in encoded:
        if draft.store.records_in:
            return False
        if draft.store.codec.mutable:
            count += len(draft.written)
            for value in draft.written.values():
                ids[id(value)] = None
    return len(ids) == count


def _refusal(*rows: tuple[Draft, Any]) -> InvalidRequest:
    first, second = (draft.store.name_of(key) for draft, key in rows)
    one, other = (draft.written[key] for draft, key in rows)
    return InvalidRequest(
        f"{second} cannot be stored: it {'is the same object as' if one is other else 'shares a record with'} {first}, "
        "and rows share no objects: store the key of that row, or a copy"
    )


class _Way(NamedTuple):
    """How to find the mutable records in a value of one class.

    is_record: whether the value itself is one.
    steps: functions that take inner values from it, each with the plan for those values.
    """

    is_record: bool
    steps: list[tuple[Callable[[Any], Iterable[Any]], _Plan]]


_Plan = dict[type, _Way]


def record_finder(layout: Layout) -> Callable[[Any], list[Any]] | None:
    """Return a function that lists the mutable records in a value of this layout, or None if none can be inside."""
    plan = _plan_of(layout, {})
    return partial(_records_in, plan) if any(way.steps for way in plan.values()) else None


def _records_in(plan: _Plan, value: Any) -> list[Any]:
    """List the mutable records in a value.

    This uses no recursion, because the room on the stack differs between replicas.
    """
    found: list[Any] = []
    waiting: list[tuple[_Plan, Iterable[Any]]] = [(plan, (value,))]
    for ways, values in waiting:
        for each in values:
            if (way := ways.get(type(each)) or ways.get(decoded_class(each))) is not None:
                if way.is_record:
                    found.append(each)
                for take, inner in way.steps:
                    waiting.append((inner, take(each)))
    return found


def _plan_of(layout: Layout, known: dict[int, _Plan]) -> _Plan:
    if id(layout) not in known:
        plan = known[id(layout)] = {}
        for variant in layout.values():
            branches = [each for each in variant.branches if any(map(_is_record, each.layout.within()))]
            steps = [(_taker(each), _plan_of(each.layout, known)) for each in branches]
            plan[variant.kind] = _Way(_is_record(variant), steps)
    return known[id(layout)]


def _is_record(variant: Variant) -> bool:
    return variant.record is not None and variant.is_mutable


def _taker(branch: Branch) -> Callable[[Any], Iterable[Any]]:
    name = branch.name
    match branch.access:
        case Access.KEYS | Access.MEMBERS | Access.ITEMS:
            return iter
        case Access.VALUES:
            return methodcaller("values")
        case Access.ATTRIBUTE:
            return lambda value: (getattr(value, name, None),)
        case Access.INDEX:
            return lambda value: (value[name],)
        case Access.KEY:
            return lambda value: (value.get(name),)
