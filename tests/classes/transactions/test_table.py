"""`Table` against a sorted dictionary: ranges, prefixes, pages, and keys of other types."""

import enum
import random
import sys
from itertools import product
from typing import Annotated, NewType
from uuid import UUID

import msgspec
import pytest

from tests.classes.transactions.machines import with_table
from totora.classes.store.containers import rows

LAST = chr(sys.maxunicode)
TEXTS = ["".join(each) for length in range(4) for each in product(["a", "\ud7ff", LAST], repeat=length)]

KEYS = {
    str: TEXTS,
    int: list(range(-20, 20)),
    UUID: [UUID(int=number << 120) for number in range(40)],
    tuple[str, int]: list(product(TEXTS[:6], range(7))),
    tuple[UUID, tuple[int, str]]: list(product([UUID(int=1), UUID(int=2)], product(range(4), TEXTS[:5]))),
}


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    monkeypatch.setattr(rows, "CHUNK_MAX", 4)


def filled(hint, seed=0):
    rng = random.Random(seed)
    keys = rng.sample(KEYS[hint], 30)
    machine = with_table(hint, list[int], {key: [at] for at, key in enumerate(keys)})
    machine.change(lambda self: [self.rows.pop(key) for key in keys[20:]])
    return machine, {key: [keys.index(key)] for key in sorted(keys[:20])}, rng


def check(view, expected, keys):
    assert list(view) == list(view.keys()) == list(expected)
    assert list(view.items()) == list(expected.items())
    assert list(view.values()) == list(expected.values())
    assert list(reversed(view)) == list(reversed(view.keys())) == list(reversed(expected))
    assert list(reversed(view.items())) == list(reversed(expected.items()))
    assert list(reversed(view.values())) == list(reversed(expected.values()))
    assert (len(view), bool(view), view) == (len(expected), bool(expected), expected)
    assert [view.get(key) for key in keys] == [expected.get(key) for key in keys]
    for reverse in False, True:
        found, after = [], None
        while page := view.page(3, after=after, reverse=reverse):
            assert len(page) <= 3
            found += page.items()
            after = found[-1][0]
        assert found == sorted(expected.items(), reverse=reverse)


@pytest.mark.slow
@pytest.mark.parametrize("place", ["ask", "change"])
@pytest.mark.parametrize("hint", KEYS, ids=str)
def test_ranges_and_pages(hint, place):
    machine, model, rng = filled(hint)

    def body(self):
        check(self.rows, model, KEYS[hint])
        for _ in range(25):
            start, stop, inner = (rng.choice([None, *rng.sample(KEYS[hint], 3)]) for _ in range(3))
            within = [
                key for key in model if (start is None or start <= key) and (stop is None or key < stop)
            ]
            expected = {key: model[key] for key in within if inner is None or inner <= key}
            check(self.rows.range(start, stop).range(inner), expected, KEYS[hint])

    getattr(machine, place)(body)


@pytest.mark.slow
@pytest.mark.parametrize("hint", [str, tuple[str, int], tuple[UUID, tuple[int, str]]], ids=str)
def test_prefixes(hint):
    machine, model, _ = filled(hint)
    for prefix in {key[:length] for key in KEYS[hint] for length in range(4)}:
        expected = {key: value for key, value in model.items() if key[: len(prefix)] == prefix}
        check(machine.replica.rows.prefix(prefix), expected, KEYS[hint])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "key"),
    [
        (str, None),
        (str, 1),
        (str, UUID(int=1)),
        (int, True),
        (int, 1.0),
        (UUID, str(UUID(int=1))),
        (tuple[str, int], ("a", "b")),
        (tuple[str, int], ["a", 1]),
        (tuple[str, int], ("a", 1, 2)),
    ],
    ids=repr,
)
@pytest.mark.parametrize("is_empty", [True, False])
def test_key_of_another_type_is_refused_whatever_the_table_contains(hint, key, is_empty):
    machine = with_table(hint, int) if is_empty else filled(hint)[0]
    uses = [
        lambda rows: rows.get(key),
        lambda rows: key in rows,
        lambda rows: rows.pop(key, 0),
        lambda rows: rows.prefix(key),
    ]
    for use in (*uses, lambda rows: rows.update([(key, 1)])):
        with pytest.raises(TypeError, match=r"Holder\.rows"):
            machine.change(lambda self, use=use: use(self.rows))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "key"), [(str, "\ud800"), (int, 2**64), (Annotated[int, msgspec.Meta(ge=0)], -1)], ids=ascii
)
def test_key_that_cannot_be_stored_is_refused_but_may_be_looked_up(hint, key):
    machine = with_table(hint, int)
    assert machine.ask(lambda self: self.rows.get(key)) is None
    with pytest.raises(TypeError, match="is not a key"):
        machine.change(lambda self: self.rows.update({key: 1}))


def test_equal_key_of_a_subclass_is_the_same_key():
    red = enum.StrEnum("Colour", "RED").RED
    machine = with_table(NewType("Name", str), int, {red: 1, "blue": 2})
    assert [(type(key), value) for key, value in machine.replica.rows.items()] == [(str, 2), (str, 1)]


def test_loop_may_delete_keys_but_not_add_any():
    machine = with_table(int, int, dict.fromkeys(range(20), 0))
    seen = []
    machine.change(lambda self: [(seen.append(key), self.rows.pop(key + 1, 0)) for key in self.rows])
    assert seen == list(range(0, 20, 2))
    with pytest.raises(RuntimeError, match="added"):
        machine.change(lambda self: [self.rows.update({key + 100: 0}) for key in self.rows])
    assert list(machine.replica.rows) == seen


def test_copy_of_the_rows_stays_as_it_is():
    rng, original, copies, model = random.Random(1), rows.Rows(), [], {}
    for step in range(600):
        key = rng.randrange(40)
        if key in model and rng.random() < 0.5:
            original.remove(key)
            del model[key]
        else:
            original.put(key, model.setdefault(key, b"") + b"x")
            model[key] += b"x"
        if step % 7 == 0:
            copies.append((original.copy(), sorted(model.items())))
    for copy, items in copies:
        assert [item for span in copy.spans() for item in zip(*span, strict=True)] == items
        assert copy.count == len(items)
        start, limit, reverse = rng.randrange(20), rng.randint(1, 12), rng.random() < 0.5
        keys = sorted((key for key, _ in items if start <= key < start + 20), reverse=reverse)
        spans = copy.spans(start, start + 20, reverse=reverse, limit=limit)
        assert [key for found, _ in spans for key in found] == keys[:limit]
