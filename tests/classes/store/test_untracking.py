"""A full garbage collection does not visit the rows of a table, because it stops all threads."""

import errno
import gc
import runpy
import sys
import weakref
from dataclasses import dataclass
from random import Random
from uuid import UUID

import pytest

from tests.classes.transactions.machines import Running, holder
from totora import Table
from totora.classes.store.containers import untracking
from totora.classes.store.containers.untracking import untrack_key

ROWS = 3_000

KEYS = {
    UUID: lambda rng: UUID(int=rng.getrandbits(128)),
    str: lambda rng: str(rng.getrandbits(64)),
    tuple[str, tuple[UUID, int]]: lambda rng: ("a", (UUID(int=rng.getrandbits(128)), 1)),
}


@dataclass
class Row:
    size: int


def visits(root):
    """The references that a collection follows within these rows and their indexes."""
    seen, waiting, count = set(), [root], 0
    while waiting:
        each = waiting.pop()
        if id(each) in seen or not (
            type(each) in (list, tuple, UUID) or type(each).__name__ in ("Rows", "_Chunk", "Entries")
        ):
            continue
        seen.add(id(each))
        waiting += (inside := gc.get_referents(each))
        count += len(inside) * gc.is_tracked(each)
    return count


@pytest.mark.slow
@pytest.mark.parametrize("hint", KEYS, ids=["UUID", "str", "tuple"])
def test_collection_visits_chunks_instead_of_rows(hint):
    def new():
        table = Table()
        members = {"rows": table, "by_size": table.index(lambda row: row.size)}
        return Running(holder(members=members, rows=Table[hint, Row]))

    def keys():
        rng = Random(1)
        return [KEYS[hint](rng) for _ in range(ROWS)]

    machine = new()
    for size in (1, 2):  # The index gets the key objects of the second command.
        machine.change(lambda self, size=size: self.rows.update({key: Row(size) for key in keys()}))
    for each in (machine, new().restore(machine)):
        assert visits(each.replica.__totora_stores__["rows"].rows) < ROWS / 5


def test_untracked_key_is_freed():
    key = UUID(int=2**100)
    number, reference = key.int, weakref.ref(key)
    count, pair = sys.getrefcount(number), (key, "text", 1)
    untrack_key(pair)
    untrack_key(pair)
    assert not gc.is_tracked(pair)
    del key, pair
    assert reference() is None
    assert sys.getrefcount(number) == count - 1


def test_key_that_may_be_in_a_cycle_stays_tracked():
    untrack_key(key := (UUID(int=1), []))
    assert gc.is_tracked(key)


def test_change_of_rows_imports_nothing(monkeypatch):
    """An import opens files, so it fails while the process is out of file descriptors."""
    fresh, key = runpy.run_path(untracking.__file__), UUID(int=1)
    with monkeypatch.context() as patch:
        patch.setattr("builtins.__import__", out_of_descriptors)
        fresh["untrack_key"](key)
    assert not gc.is_tracked(key)


def test_keys_stay_tracked_if_the_function_cannot_be_loaded(monkeypatch):
    monkeypatch.setattr("ctypes.PYFUNCTYPE", out_of_descriptors)
    runpy.run_path(untracking.__file__)["untrack_key"](key := UUID(int=1))
    assert gc.is_tracked(key)


def out_of_descriptors(*_):
    raise OSError(errno.EMFILE, "Too many open files")
