"""Tests of the mapping that can change while a snapshot of it is written. They compare it with a plain dictionary."""

import random
import zlib

import pytest

from totora.state.machine.buckets import BUCKETS, Buckets


def test_mapping_interface() -> None:
    """The test compares it with a dictionary over a thousand random changes."""
    rng = random.Random(1)
    plain: dict[str, int] = {}
    buckets: Buckets[int] = Buckets()
    for number in range(1_000):
        key = f"key {int(rng.random() * 50)}"
        if rng.random() < 0.6:
            plain[key] = buckets[key] = number
        else:
            assert plain.pop(key, None) == buckets.pop(key, None)
        assert (len(buckets), buckets.get(key), buckets.get(key, -1)) == (
            len(plain),
            plain.get(key),
            plain.get(key, -1),
        )
    assert buckets == plain
    assert sorted(buckets) == sorted(plain)
    assert repr(Buckets([("a", 1)])) == "Buckets({'a': 1})"
    with pytest.raises(KeyError):
        _ = buckets["absent"]
    with pytest.raises(KeyError):
        del buckets["absent"]
    assert len(buckets) == len(plain)


def test_clear_keeps_frozen_view() -> None:
    pairs: list[tuple[str, int]] = [("a", 1), ("b", 2)]
    buckets = Buckets(pairs)
    frozen = buckets.frozen()
    buckets.clear()
    assert not buckets
    assert buckets == {}
    buckets["c"] = 3
    assert buckets == {"c": 3}
    assert sorted(item for bucket in frozen for item in bucket.items()) == [("a", 1), ("b", 2)]


def test_frozen_view_is_unchanged_by_writes() -> None:
    """Changes between the parts of a snapshot do not affect it. The next snapshot contains all of them."""
    rng = random.Random(2)
    buckets: Buckets[int] = Buckets((f"key {n}", n) for n in range(500))
    for _ in range(3):
        before = dict(buckets)
        seen: dict[str, int] = {}
        for bucket in buckets.frozen():
            seen |= bucket
            buckets[f"key {int(rng.random() * 1_000)}"] = -1
            buckets.pop(f"key {int(rng.random() * 1_000)}", None)
        assert seen == before
        assert dict(buckets) != before


def test_frozen_views_are_independent() -> None:
    """One of the two snapshots may be abandoned before its end."""
    pairs: list[tuple[str, int]] = [("a", 1), ("b", 2)]
    buckets = Buckets(pairs)
    first = buckets.frozen()
    buckets["a"] = 3
    second = buckets.frozen()
    buckets["b"] = 4
    assert {k: v for bucket in first for k, v in bucket.items()} == {"a": 1, "b": 2}
    assert {k: v for bucket in second for k, v in bucket.items()} == {"a": 3, "b": 2}


def test_order_is_deterministic() -> None:
    """Equal histories give equal bytes on every machine, although the hash of a string differs between processes."""
    one: Buckets[int] = Buckets((f"key {n}", n) for n in range(100))
    other: Buckets[int] = Buckets(one.items())
    assert list(one) == list(other)
    assert list(one) == sorted(
        (f"key {n}" for n in range(100)), key=lambda key: zlib.crc32(key.encode()) % BUCKETS
    )
