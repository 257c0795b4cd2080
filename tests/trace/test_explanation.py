"""Tests of the explanation of a history that is not linearizable.

It is a small part of the history that is not linearizable by itself.
"""

import itertools
import random
from typing import Any

import pytest

from tests.trace.histories import in_real_time, is_valid_order, op, random_history
from totora.trace.history.explanation import Part, smallest_part
from totora.trace.history.linearizability import check_history
from totora.trace.history.operations import Operation


def explained(*history: Operation) -> Part:
    part = smallest_part(history)
    assert part is not None
    return part


def test_stale_read_is_shown_with_the_write_that_it_missed() -> None:
    """The explanation contains none of the hundred correct operations around it."""
    history = [
        o for n in range(50) for o in (op("put", n, 20 * n, 20 * n + 1), op("get", n, 20 * n + 2, 20 * n + 9))
    ]
    late = [op("put", 100, 1_000, 1_001), op("get", 49, 1_002, 1_003)]
    after = [op("put", n, 10 * n, 10 * n + 1) for n in range(200, 250)]
    part = explained(*history, *late, *after)
    assert part == Part((late[0], late[1]), anything_before=True, beside=0)


def test_read_of_unwritten_value_is_shown_alone() -> None:
    """The explanation contains no writes, whatever was written and when."""
    read = op("get", 99, 500, 501)
    part = explained(*(op("put", n, 10 * n, 10 * n + 15) for n in range(40)), read)
    assert part.operations == (read,)
    assert not part.anything_before


def test_two_winners_of_one_swap_are_shown() -> None:
    put, one, other = op("put", 0, 1, 2), op("cas", [0, 1], 3, 9), op("cas", [0, 2], 4, 8)
    assert explained(op("put", 7, 0, 1), put, one, other) == Part(
        (one, other), anything_before=True, beside=0
    )


def test_counterexample_with_appends_starts_at_beginning() -> None:
    """The result of an append depends on all earlier operations."""
    history = [op("append", "a", 1, 2), op("append", "b", 3, 4), op("get", "ba", 5, 6)]
    part = explained(*history, op("get", "ba", 7, 8))
    assert part == Part((history[2],), anything_before=False, beside=2)


def test_linearizable_history_has_no_counterexample() -> None:
    assert smallest_part([op("put", 1, 1, 2), op("get", 1, 3, 4)]) is None


def is_explained(history: list[Operation], part: Part) -> bool:
    """Return whether an order exists that explains the part together with some of the other writes.

    This is the definition, without optimizations.
    """
    named = set(map(id, part.operations))
    writes = [o for o in history if id(o) not in named and o.status != "fail" and o.op != "get"]
    for size in range(len(writes) + 1):
        for chosen in itertools.combinations(writes, size):
            for order in itertools.permutations([*part.operations, *chosen]):
                if in_real_time(order) and is_valid_order(order):
                    return True
    return False


def test_read_overlapping_start_of_counterexample() -> None:
    """The read is in progress when the part begins. A write that had returned by then may have taken effect after the read."""
    history = [
        op("put", "a", 6, 19),
        op("get", "a", 9, 23),
        op("put", "c", 14, 28),
        op("get", None, 23, 35),
        op("get", "b", 26, 39),
        op("cas", ["c", "a"], 29, 31),
    ]
    assert not is_explained(history, explained(*history))


def test_read_overlapping_end_of_counterexample() -> None:
    history = [
        op("put", "a", 3, 4),
        op("get", "a", 6, 14),
        op("get", "b", 16, 29),
        op("get", None, 18, 22),
        op("put", "b", 28, 37),
    ]
    assert not is_explained(history, explained(*history))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_counterexample_fails_in_any_context(seed: int) -> None:
    """The test uses random histories.

    The part is not linearizable by itself, nor with any choice of the other writes. If the part allows earlier operations,
    this applies to every initial value.
    """
    rng = random.Random(seed)
    found = 0
    for history in (random_history(rng) for _ in range(250)):
        part = smallest_part(history)
        assert (part is None) == check_history(history).ok
        if part is None:
            continue
        found += 1
        assert not is_explained(history, part)
        states: list[Any] = [None, "a", "b", "aa", "ab", "c"] if part.anything_before else [None]
        for before in states:
            first = [op("put", before, -2, -1)] if before is not None else []
            assert not check_history([*first, *part.operations]).ok
    assert 50 < found < 200
