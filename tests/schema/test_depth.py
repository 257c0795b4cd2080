"""Tests the depth of encoded values against that of the values themselves."""

import random
import tracemalloc
from datetime import UTC, datetime

import msgspec
import pytest

from totora.schema.depth import DEPTH_MAX, is_too_deep

encode = msgspec.msgpack.encode

# Their contents look like the beginnings of arrays and maps.
SCALARS = [
    *(None, True, 5, -5, 1.5, datetime(2020, 1, 1, tzinfo=UTC)),
    *(sign * int("91" * size, 16) // divisor for size in (1, 2, 4, 8) for sign, divisor in ((1, 1), (-1, 2))),
    *("\u0451" * size for size in (0, 15, 16, 200, 40_000)),
    *(b"\x91" * size for size in (0, 255, 256, 70_000)),
    *(msgspec.msgpack.Ext(1, b"\x91" * size) for size in (1, 2, 3, 4, 8, 16, 256, 70_000)),
]


def value_of(rng, depth):
    value = rng.choice(SCALARS)
    for _ in range(depth):
        items = [value, *rng.choices(SCALARS, k=rng.choice([0, 1, 20]))]
        if isinstance(value, list | dict):
            items += [[], {}, [1]]
        rng.shuffle(items)
        value = items if rng.random() < 0.5 else dict(enumerate(items))
    return value


@pytest.mark.slow
def test_depth_is_exact_for_every_kind_of_item():
    rng = random.Random(1)
    for _ in range(200):
        data = encode(value_of(rng, depth := rng.randrange(1, 10)))
        assert (is_too_deep(data, depth - 1), is_too_deep(data, depth)) == (True, False)


@pytest.mark.parametrize("level", [b"\x91", b"\x81\x01", b"\xdc\x00\x01", b"\xdf\x00\x00\x00\x01\xa0"])
def test_limit_does_not_depend_on_the_stack(level):
    depths = (0, DEPTH_MAX, DEPTH_MAX + 1, 200_000)
    assert [is_too_deep(level * depth + b"\x01") for depth in depths] == [False, False, True, True]


def test_keys_and_repeated_keys_count():
    deep = b"\x91" * DEPTH_MAX + b"\x01"
    assert is_too_deep(b"\x81" + deep + b"\x01")
    assert is_too_deep(b"\x82\x01" + deep + b"\x01\x01")


def test_floats_hide_no_levels():
    floats = [number / 7 for number in range(1_000)]
    assert [is_too_deep(encode(floats), limit) for limit in (0, 1)] == [True, False]
    for position in (0, 500, 1_000):
        data = encode([*floats[:position], [[1.5]], *floats[position:]])
        assert [is_too_deep(data, limit) for limit in (2, 3)] == [True, False]


@pytest.mark.slow
def test_wide_values_are_not_deep():
    assert not is_too_deep(encode([{"a": [number]} for number in range(70_000)]))
    assert not is_too_deep(encode([[[[[{number: [] for number in range(300)}]]]]]))


@pytest.mark.parametrize(
    "start", [b"\xdd\xff\xff\xff\xff", b"\xdf\xff\xff\xff\xff", b"\x92\xdb\xff", b"\x92\xc1"]
)
def test_damaged_data_needs_little_memory(start):
    tracemalloc.start()
    try:
        assert not is_too_deep(start + b"\x90" * 300)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()
