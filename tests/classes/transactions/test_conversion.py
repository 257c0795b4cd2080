"""Until its conversion is in force, a transactional class does what the plain one does on other members."""

import random
from copy import deepcopy

import pytest

from tests.classes.transactions.machines import Running, holder
from totora import Replicated, Table, Transactional


def converting():
    machine = Running(holder(Transactional, {}, {"converted": 2}, rows=Table[int, int]))
    machine.objects.use_version(1)
    return machine


def plain():
    machine = Running(holder(Replicated, rows=dict[int, int]))
    machine.objects.use_version(1)
    return machine


def restored(new, former):
    new.restore(former).objects.use_version(1)
    return new


def in_loop(change):
    def run(rows, key):
        for each in rows:
            change(rows, each)

    return run


OPERATIONS = (
    *[lambda rows, key: rows.update({key: len(rows), key - 7: 0})] * 8,
    lambda rows, key: rows.setdefault(key, 1),
    lambda rows, key: rows.pop(key),
    lambda rows, key: rows.popitem(),
    lambda rows, key: rows.pop(next(iter(rows))),
    lambda rows, key: [list(each) for each in (rows, rows.keys(), rows.values(), rows.items())],
    lambda rows, key: [list(reversed(each)) for each in (rows, rows.keys(), rows.values(), rows.items())],
    lambda rows, key: (None in rows, rows.get("text"), rows.pop(None, 0)),
    lambda rows, key: rows.__delitem__(None),
    lambda rows, key: rows.clear() if key < 3 else None,
    in_loop(lambda rows, key: rows.pop(key)),
    in_loop(lambda rows, key: rows.clear() if key < 3 else None),
)


def outcome(machine, operation, key):
    found = []
    try:
        machine.change(lambda self: found.append(operation(self.rows, key)))
    except (KeyError, RuntimeError, StopIteration) as error:
        found.append(repr(error))
    return found, machine.ask(lambda self: list(self.rows.items()))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_table_behaves_like_the_dictionary_of_other_members(seed):
    rng, old, new = random.Random(seed), plain(), converting()
    for step in range(300):
        operation, key = rng.choice(OPERATIONS), rng.randrange(20)
        assert outcome(new, operation, key) == outcome(old, operation, key)
        if step % 25 == 24:
            assert new.checksums() == new.all_checksums()
            old, new = restored(plain(), new), restored(converting(), rng.choice((old, new)))


@pytest.mark.slow
def test_large_table_keeps_its_order_in_snapshots_until_the_conversion_is_in_force():
    keys, old = random.Random(1).sample(range(2_000), 2_000), plain()
    old.change(lambda self: self.rows.update(dict.fromkeys(keys, 1)))
    new = restored(converting(), old)
    assert list(restored(plain(), new).replica.rows) == list(deepcopy(new.replica).rows) == keys
    assert list(new.replica.rows.range(5, 8)) == [5, 6, 7]
    assert list(new.replica.rows.page(2)) == [0, 1]
    before = new.checksums()
    new.migrate(1, 2)
    assert list(new.replica.rows) == list(converting().restore(new).replica.rows) == sorted(keys)
    assert new.checksums() == new.all_checksums() == before


def test_popitem_takes_the_last_row():
    machine = Running(holder(rows=Table[int, int]))
    machine.change(lambda self: self.rows.update({2: 0, 3: 0, 1: 0}))
    machine.change(lambda self: self.rows.popitem())
    assert list(machine.replica.rows) == [1, 2]
