"""The index of ranges, compared with a search through all of them."""

import random

import pytest

from totora.etcd.server.watching import range_index
from totora.etcd.server.watching.range_index import NO_END, RangeIndex

pytestmark = pytest.mark.slow

KEYS = [b"", *(bytes((first, second)) for first in b"abc" for second in b"\0xy\xff"), b"b", b"c", b"\xff"]


@pytest.mark.parametrize("entries_max", [20, range_index.ENTRIES_MAX])
@pytest.mark.parametrize("seed", range(20))
def test_key_has_the_items_whose_ranges_contain_it(
    seed: int, entries_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(range_index, "ENTRIES_MAX", entries_max)
    rng, index = random.Random(seed), RangeIndex[int]()
    ranges: dict[int, tuple[bytes, bytes]] = {}
    for item in range(200):
        if ranges and rng.random() < 0.5:
            removed = rng.choice(list(ranges))
            index.remove(removed)
            del ranges[removed]
        else:
            ranges[item] = rng.choice(KEYS), rng.choice([NO_END, *KEYS[1:]])
            index.add(item, *ranges[item])
        for key in KEYS:
            expected = {
                item for item, (begin, end) in ranges.items() if key >= begin and (end == NO_END or key < end)
            }
            assert sorted(index.at(key)) == sorted(expected)
        assert sorted(index) == sorted(ranges)
    for item in ranges:
        index.remove(item)
    assert (index._begins, index._sections, index._entries) == ([b""], [{}], 0)
