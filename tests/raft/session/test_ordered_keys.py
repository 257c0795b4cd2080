"""`SortedKeys` and `Deadlines` give the same answers as sorting a plain set or dictionary."""

from copy import deepcopy
from random import Random

from totora.raft.session import sorted_keys
from totora.raft.session.deadlines import Deadlines
from totora.raft.session.sorted_keys import SortedKeys


def test_sorted_keys_match_a_sorted_set(monkeypatch):
    monkeypatch.setattr(sorted_keys, "CHUNK_MAX", 4)
    random, model = Random(1), set(range(0, 40, 3))
    keys = SortedKeys(model)
    for _ in range(300):
        key, begin, end = (random.randrange(40) for _ in range(3))
        (keys.remove if key in model else keys.add)(key)
        model ^= {key}
        within = sorted(each for each in model if begin <= each < end)
        assert keys.first() == min(model, default=None)
        assert list(keys.after(key)) == sorted(each for each in model if each > key)
        assert list(keys.within(begin, end)) == list(keys.within(begin, end, reverse=True))[::-1] == within
        assert keys.count(begin, end) == len(within)
    assert list(deepcopy(keys)) == sorted(model)


def test_hidden_deadline_is_not_due_until_it_is_shown():
    ends = {"a": 1, "b": 2, "c": 9}
    deadlines = Deadlines(ends)
    deadlines.put("c", 3)
    deadlines.put("d", 8)
    deadlines.hide("a", "paused")
    deadlines.hide("b", "paused")
    assert (deadlines.earliest(), deadlines.first_of_all(), len(deadlines)) == (3, "a", 4)
    assert list(deadlines.all_after(1, "a")) == [(2, "b"), (3, "c"), (8, "d")]
    assert list(deadlines.take_due(5)) == ["c"]
    deadlines.show("paused")
    assert list(deadlines.take_due(5)) == ["a", "b"]
    assert ends == {"d": 8}
    assert list(deepcopy(deadlines).in_order()) == [(8, "d")]
