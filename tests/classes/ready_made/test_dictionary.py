"""Tests of the replicated dictionary with random commands, compared with a plain one.

Also tests of its sorted keys and deadlines.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from typing import Any, Final

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from totora.classes.objects import Objects
from totora.classes.ready_made import dictionary
from totora.classes.ready_made.dictionary import Dictionary, Item
from totora.classes.store.containers.pages import PAGE_MAX
from totora.errors import Compacted, NotYet
from totora.raft.session import sorted_keys
from totora.raft.session.deadlines import Deadlines
from totora.raft.session.sorted_keys import SortedKeys

KEYS = [f"{first}/{second}" for first in "ab" for second in range(4)]


@dataclass
class Model:
    """A simple model of the dictionary: values with their revisions and deadlines, and all changes."""

    values: dict[str, tuple[bytes, int, int]] = field(default_factory=dict)
    changes: list[tuple[str, bytes | None]] = field(default_factory=list)
    age_ns: int = 0

    def put(self, key: str, value: bytes | None, ttl_ns: int = 0) -> None:
        self.changes.append((key, value))
        if value is None:
            del self.values[key]
        else:
            self.values[key] = value, len(self.changes), self.age_ns + ttl_ns if ttl_ns else 0

    def revision(self, key: str) -> int:
        return self.values[key][1] if key in self.values else 0

    def pass_time(self, age_ns: int) -> None:
        self.age_ns = age_ns
        for end_ns, key in sorted((end_ns, key) for key, (_, _, end_ns) in self.values.items() if end_ns):
            if end_ns <= age_ns:
                self.put(key, None)


def step(rng: random.Random, one: Dictionary, model: Model) -> None:
    """Apply one random command to the dictionary and to the model."""
    key, value = rng.choice(KEYS), bytes([rng.randrange(3)])
    before = model.values.get(key, (None, 0, 0))
    ttl_ns = rng.choice([0, 0, 5, 20])
    match rng.randrange(6):
        case 0 | 1:
            revision = rng.choice([None, 0, model.revision(key), len(model.changes)])
            takes = revision in (None, model.revision(key))
            assert one.put.direct(key, value, ttl_ns, revision) == (len(model.changes) + 1 if takes else 0)
            if takes:
                model.put(key, value, ttl_ns)
        case 2:
            old = rng.choice([None, before[0], b"\0"])
            new = rng.choice([None, value])
            assert one.swap.direct(key, old, new, ttl_ns) == (old == before[0])
            if old == before[0] and (old, new) != (None, None):
                model.put(key, new, ttl_ns)
        case 3:
            revision = rng.choice([None, before[1], 1])
            there = key in model.values and revision in (None, before[1])
            assert one.delete.direct(key, revision) == there
            if there:
                model.put(key, None)
        case 4:
            one.pass_time(model.age_ns + 3)
            model.pass_time(model.age_ns + 3)
        case _:
            since = rng.randrange(len(model.changes) + 1)
            prefix = rng.choice(["", "a/"])
            expected = [
                (number, key, value)
                for number, (key, value) in enumerate(model.changes, start=1)
                if number > since and key.startswith(prefix)
            ]
            assert list(changes(one, since, prefix)) == expected


def changes(one: Dictionary, since: int, prefix: str = "") -> Any:
    """Yield the changes that a watcher receives, up to now."""
    while True:
        try:
            since, found = one.changes_since.direct(since, prefix)
        except NotYet:
            return
        for item in found:
            yield item.revision, item.key, None if item.is_gone else item.value


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_matches_dict_model(seed: int) -> None:
    """The commands are put, swap and delete.

    Keys expire, and pages and changes are read. The same is tested after a restore from a snapshot.
    """
    rng = random.Random(seed)
    one, model = Dictionary(), Model()
    for number in range(600):
        step(rng, one, model)
        expected = {key: Item(key, *model.values[key]) for key in sorted(model.values)}
        assert {item.key: item for item in one.page.direct("")} == expected
        assert list(expected) == [item.key for item in one.page.direct("")], "pages are in order"
        assert [item.key for item in one.page.direct("a/", "a/1")] == [
            key for key in expected if key.startswith("a/") and key > "a/1"
        ]
        assert (one.size.direct(), one.latest.direct()) == (len(expected), len(model.changes))
        assert one.next_deadline() == min(
            (item.end_ns for item in expected.values() if item.end_ns), default=None
        )
        if number % 50 == 0:
            snapshot = Objects([one]).snapshot()
            one = Dictionary()
            Objects([one]).restore(snapshot)
            one.pass_time(model.age_ns)


def test_changes_begin_after_the_revision() -> None:
    one = Dictionary()
    for key in "abc":
        one.put.direct(key, b"")
    assert [item.key for item in one.changes_since.direct(1)[1]] == ["b", "c"]


def test_response_is_limited_in_items_and_bytes() -> None:
    one = Dictionary()
    for number in range(PAGE_MAX + 1):
        one.put.direct(f"{number:05}", b"")
    page = one.page.direct("")
    assert len(page) == PAGE_MAX
    assert [item.key for item in one.page.direct("", page[-1].key)] == [f"{PAGE_MAX:05}"]
    assert one.changes_since.direct(0)[0] == PAGE_MAX
    for number in range(3):
        one.put.direct(f"x{number}", bytes(600_000))
    assert [item.key for item in one.page.direct("x")] == ["x0", "x1"]


CHANGES_MAX: Final = 1_000


@pytest.fixture
def few_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Limit the number of changes that a dictionary remembers."""
    monkeypatch.setattr(dictionary, "CHANGES_MAX", CHANGES_MAX)


@pytest.mark.usefixtures("few_changes")
def test_change_history_is_bounded() -> None:
    one = Dictionary()
    for number in range(3 * CHANGES_MAX):
        one.put.direct(f"{number % 7}", b"")
        assert len(one.changes) <= CHANGES_MAX
    with pytest.raises(Compacted) as compacted:
        one.changes_since.direct(5)
    first = compacted.value.first_index
    assert first <= one.revision - CHANGES_MAX // 2 + 1
    assert next(changes(one, first - 1))[0] == first
    one.put.direct("large", bytes(5 << 20))
    with pytest.raises(Compacted):
        one.changes_since.direct(one.revision - 1)


@pytest.mark.usefixtures("few_changes")
def test_idle_watch_keeps_advancing() -> None:
    """Other keys may change any number of times. The watcher gets a new position before its old one is forgotten."""
    one = Dictionary()
    seen = 0
    for _ in range(2 * CHANGES_MAX):
        one.put.direct("other", b"")
        try:
            seen, found = one.changes_since.direct(seen, "mine")
        except NotYet:
            continue
        assert not found
    one.put.direct("mine", b"")
    assert one.changes_since.direct(seen, "mine")[1][0].key == "mine"


# -- components


@pytest.mark.slow
@settings(deadline=None)
@given(
    st.lists(st.text("ab", max_size=4)),
    st.lists(st.tuples(st.text("ab", max_size=4), st.booleans())),
    st.text("ab", max_size=4),
)
def test_keys_stay_in_order(first: list[str], then: list[tuple[str, bool]], start: str) -> None:
    """The chunks are so small that they are split and removed.

    Each key of `then` is added, or removed if it exists. Some steps read the keys.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sorted_keys, "CHUNK_MAX", 4)
        model = set(first)
        keys = SortedKeys(model)
        for key, is_read in [*then, (start, True)]:
            if key in model:
                keys.remove(key)
            else:
                keys.add(key)
            model ^= {key}
            if is_read:
                assert list(keys.after(start)) == sorted(key for key in model if key > start)
                assert list(keys.after(start, inclusive=True)) == sorted(key for key in model if key >= start)


@pytest.mark.slow
@settings(deadline=None)
@given(
    st.lists(st.tuples(st.sampled_from("abc"), st.integers(0, 9), st.sampled_from(["put", "drop", "pass"])))
)
def test_keys_expire_once_in_order(steps: list[tuple[str, int, str]]) -> None:
    model: dict[str, int] = {}
    deadlines: Deadlines[str] = Deadlines({})
    age_ns = 0
    for key, ns, what in steps:
        match what:
            case "put":
                model[key] = age_ns + ns
                deadlines.put(key, age_ns + ns)
            case "drop":
                model.pop(key, None)
                deadlines.drop(key)
            case _:
                age_ns += ns
                due = sorted((end_ns, key) for key, end_ns in model.items() if end_ns <= age_ns)
                assert list(deadlines.take_due(age_ns)) == [key for _, key in due]
                model = {key: end_ns for key, end_ns in model.items() if end_ns > age_ns}
        assert deadlines.earliest() == min(model.values(), default=None)
