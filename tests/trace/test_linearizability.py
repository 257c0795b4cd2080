"""Tests of the linearizability checker, with small histories of all kinds and in comparison with a search through all orders."""

import itertools
import random
from typing import Any

import pytest

from tests.trace.histories import in_real_time, is_valid_order, op, random_history
from totora.trace.history.linearizability import check_history
from totora.trace.history.operations import Operation, dump_history, load_history


def is_linearizable(*history: Operation) -> bool:
    verdict = check_history(history)
    assert not verdict.undecided
    assert verdict.checked == len(history)
    return verdict.ok


def test_reads_see_earlier_writes() -> None:
    assert is_linearizable(op("get", None, 1, 2), op("put", 1, 3, 4), op("get", 1, 5, 6))
    assert not is_linearizable(op("put", 1, 1, 2), op("get", None, 3, 4))
    assert not is_linearizable(op("put", 1, 1, 2), op("put", 2, 3, 4), op("get", 1, 5, 6))


def test_concurrent_read_sees_old_or_new_value() -> None:
    for read in (None, 1):
        assert is_linearizable(op("put", 1, 1, 10), op("get", read, 2, 3))


def test_reads_are_monotonic() -> None:
    """Two reads follow each other during one write.

    If the first returns the new value and the second the old one, the second is stale.
    """
    assert is_linearizable(op("put", 1, 1, 10), op("get", None, 2, 3), op("get", 1, 4, 5))
    assert not is_linearizable(op("put", 1, 1, 10), op("get", 1, 2, 3), op("get", None, 4, 5))


def test_touching_intervals_are_concurrent() -> None:
    """One operation returned at time 2 and the other was called at time 2, so both orders are possible."""
    assert is_linearizable(op("put", 1, 1, 2), op("get", None, 2, 3))


def test_unknown_write_may_take_effect_late_or_never() -> None:
    late = op("put", 1, 1, None)
    assert is_linearizable(late, op("get", None, 5, 6))
    assert is_linearizable(late, op("get", None, 5, 6), op("get", 1, 7, 8))
    assert not is_linearizable(late, op("get", 1, 5, 6), op("get", None, 7, 8))
    assert not is_linearizable(op("get", 1, 0, 1), op("put", 1, 2, None))


def test_unknown_write_takes_effect_once() -> None:
    twice = (op("append", "a", 1, None), op("get", "aa", 5, 6))
    assert not is_linearizable(*twice)
    assert is_linearizable(op("append", "a", 1, None), *twice)


def test_failed_write_has_no_effect() -> None:
    failed = op("put", 1, 1, 2, status="fail")
    assert is_linearizable(failed, op("get", None, 3, 4))
    assert not is_linearizable(failed, op("get", 1, 3, 4))


def test_unknown_read_is_ignored() -> None:
    assert is_linearizable(op("get", 99, 1, None))


def test_swap_needs_the_old_value() -> None:
    put = op("put", 1, 1, 2)
    assert is_linearizable(put, op("cas", [1, 2], 3, 4), op("get", 2, 5, 6))
    assert not is_linearizable(put, op("cas", [3, 2], 3, 4))
    assert is_linearizable(op("cas", [None, 1], 1, 2), op("get", 1, 3, 4))


def test_conflicting_swaps_cannot_both_succeed() -> None:
    """This would be a lock that two clients hold at the same time."""
    put = op("put", 0, 1, 2)
    assert not is_linearizable(put, op("cas", [0, 1], 3, 9), op("cas", [0, 2], 4, 8))


def test_mismatch_is_an_observation() -> None:
    put = op("put", 1, 1, 2)
    missed: dict[str, Any] = {"status": "fail", "mismatch": True}
    assert is_linearizable(put, op("cas", [2, 3], 3, 4, **missed))
    assert not is_linearizable(put, op("cas", [1, 3], 3, 4, **missed))
    assert is_linearizable(put, op("cas", [2, 3], 3, 4, actual=1, **missed))
    assert not is_linearizable(put, op("cas", [2, 3], 3, 4, actual=5, **missed))
    assert not is_linearizable(put, op("cas", [1, 3], 3, 4, actual=1, **missed))
    assert is_linearizable(op("cas", [2, 3], 3, 4, actual=None, **missed))


def test_deletes_and_appends() -> None:
    put = op("put", "a", 1, 2)
    assert is_linearizable(put, op("append", "b", 3, 4), op("get", "ab", 5, 6))
    assert is_linearizable(put, op("delete", None, 3, 4), op("append", "b", 5, 6), op("get", "b", 7, 8))
    assert not is_linearizable(op("put", 1, 1, 2), op("append", "b", 3, 4))


def test_values_are_compared_as_json_does() -> None:
    """The values 1, true and "1" are different. Lists and objects are values too."""
    for one, other in ((1, True), (1, "1"), (0, False), ([1], [True])):
        assert not is_linearizable(op("put", one, 1, 2), op("get", other, 3, 4))
    assert is_linearizable(op("put", {"a": [1, None]}, 1, 2), op("get", {"a": [1, None]}, 3, 4))


def test_keys_are_independent() -> None:
    """The result names only the key with the stale read."""
    history = [
        op("put", 1, 1, 2),
        op("get", 1, 3, 4),
        op("put", 1, 1, 2, key="y"),
        op("get", None, 3, 4, key="y"),
    ]
    verdict = check_history(history)
    assert [violation.key for violation in verdict.violations] == ["y"]
    assert "key 'y'" in str(verdict.violations[0])


def test_unlinearizable_order_over_many_clients() -> None:
    """Two clients see two writes in different orders."""
    writes = [op("put", 1, 1, 20), op("put", 2, 1, 20)]
    one = [op("get", 1, 2, 3), op("get", 2, 4, 5)]
    assert is_linearizable(*writes, *one)
    assert not is_linearizable(*writes, *one, op("get", 1, 6, 7))


# -- comparison with the definition


def brute_force(history: list[Operation]) -> bool:
    """Try every order of every subset of the operations with unknown outcomes."""
    definite = [o for o in history if o.status == "ok" or o.mismatch]
    unknown = [o for o in history if o.status == "unknown" and o.op != "get"]
    for size in range(len(unknown) + 1):
        for chosen in itertools.combinations(unknown, size):
            for order in itertools.permutations([*definite, *chosen]):
                if in_real_time(order) and is_valid_order(order):
                    return True
    return False


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(15))
def test_matches_brute_force_checker(seed: int) -> None:
    """The test uses thousands of small random histories. About half of them are linearizable."""
    rng = random.Random(seed)
    verdicts = []
    for _ in range(250):
        history = random_history(rng)
        verdicts.append(is_linearizable(*history))
        assert verdicts[-1] == brute_force(history), [str(o) for o in history]
    assert 25 < sum(verdicts) < 225


@pytest.mark.slow
def test_long_histories_with_many_unknown_outcomes_are_decided() -> None:
    """Ten clients make thousands of operations on one key, hundreds of them with unknown outcomes.

    The check takes only seconds.
    """
    rng = random.Random(1)
    history: list[Operation] = []
    value: Any = None
    now = 0
    for n in range(3_000):
        now += 10
        if rng.random() < 0.1:
            history.append(op("put", n, now - rng.randrange(50), None))
            if rng.random() < 0.5:
                value = n
        elif rng.random() < 0.5:
            value = n
            history.append(op("put", n, now - rng.randrange(50), now + rng.randrange(50)))
        else:
            history.append(op("get", value, now - rng.randrange(50), now + rng.randrange(50)))
    assert is_linearizable(*history)
    stale = op(
        "get", next(o.value for o in history if o.op == "put" and o.status == "ok"), now + 60, now + 70
    )
    assert not is_linearizable(*history, stale)


# -- history files


def test_history_round_trip() -> None:
    history = [
        op("put", {"a": 1}, 1, 2),
        op("get", None, 3, None),
        op("cas", [1, 2], 3, 4, status="fail", mismatch=True, actual=None),
        op("cas", [1, 2], 3, 4, status="fail", mismatch=True),
    ]
    assert list(load_history(dump_history(history))) == history


@pytest.mark.parametrize(
    "line",
    [
        "{",
        "[]",
        '{"client":0,"op":"steal","key":"x","value":1,"status":"ok","call_ns":1,"return_ns":2}',
        '{"client":0,"op":"put","key":"x","value":1,"status":"ok","call_ns":2,"return_ns":1}',
        '{"client":0,"op":"cas","key":"x","value":1,"status":"ok","call_ns":1,"return_ns":2}',
        '{"client":0,"op":"append","key":"x","value":1,"status":"ok","call_ns":1,"return_ns":2}',
        '{"client":0,"op":"get","key":"x","value":1,"status":"ok","mismatch":true,"call_ns":1,"return_ns":2}',
    ],
)
def test_invalid_line_is_reported(line: str) -> None:
    valid = '{"client":0,"op":"get","key":"x","value":null,"status":"ok","call_ns":1,"return_ns":2}'
    with pytest.raises(ValueError, match="line 3"):
        list(load_history([valid, "", line]))
