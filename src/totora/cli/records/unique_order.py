"""Writes rows that a unique index has refused, as far as other rows of the same import give up the values that they need."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Iterable, Mapping, Sequence

from .plan import Write


async def write_in_order(
    writes: Sequence[Write],
    present: Sequence[bytes | None],
    attempt: Callable[[list[Write]], Awaitable[bool]],
) -> list[Write]:
    """Write each row after those that have its values now, and rows that exchange values together. Returns the rest.

    present: the value that each row has. attempt: writes all of these rows, or returns False.
    """
    holders = {
        (write.source, value): position
        for position, (write, row) in enumerate(zip(writes, present, strict=True))
        for value in write.source.unique_values(row)
    }
    needs = {
        position: [
            holders[key]
            for value in write.source.unique_values(write.record[1])
            if (key := (write.source, value)) in holders
        ]
        for position, write in enumerate(writes)
    }
    is_written: dict[int, bool] = {}
    for position in _needed(needs, needs, ()):
        if group := _needed([position], needs, is_written):
            is_written |= dict.fromkeys(group, await attempt([writes[each] for each in group]))
    return [write for position, write in enumerate(writes) if not is_written[position]]


def _needed(first: Iterable[int], needs: Mapping[int, list[int]], decided: Container[int]) -> list[int]:
    """These rows and all that they need, without the decided ones. Apart from cycles, each follows those that it needs."""
    found, seen, path = list[int](), set[int](), [(-1, iter(first))]
    while path:
        position = next(path[-1][1], None)
        if position is None:
            found.append(path.pop()[0])
        elif position not in seen and position not in decided:
            seen.add(position)
            path.append((position, iter(needs[position])))
    return found[:-1]
