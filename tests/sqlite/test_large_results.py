"""The results of a batch need bounded memory, and fit into the database."""

import tracemalloc

import msgspec
import pytest

from tests.sqlite.machines import add, names
from totora import CommandFailed, ResultTooLarge
from totora.state.apply.batches import encode_outcomes
from totora.state.stored.data import Commands, Run, StoredData

RULES = 9
VALUE_BYTES = 10_000


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr("totora.state.stored.outcomes.KEPT_BYTES_MAX", 25_000)
    monkeypatch.setattr("totora.state.stored.outcomes.RETURNED_BYTES_MAX", 45_000)
    monkeypatch.setattr("totora.state.stored.data.KEPT_BYTES_MAX", 25_000)
    monkeypatch.setattr("totora.state.stored.data.STORED_BYTES_MAX", 100_000)


def large_value(db):
    return b"x" * VALUE_BYTES


def large_error(db):
    raise ValueError("x" * VALUE_BYTES)


def execute(data, commands):
    (executed,) = data.execute(Run([Commands(1, commands)], RULES))
    return executed


def test_results_beyond_the_limits_become_errors_and_small_ones_stay(start):
    machine = start()
    data = StoredData(machine)
    executed = execute(data, [large_value] * 5 + [large_error, add("a")])
    *values, too_large, error, id = executed.outcomes
    assert (values, id, names(machine)) == ([large_value(None)] * 4, 1, ["a"])
    assert isinstance(too_large.error, ResultTooLarge)
    assert "raised ValueError" in str(error)

    recalled = data.recall(1, 7)
    assert [msgspec.msgpack.decode(recalled[each]) for each in (0, 1, 6)] == [*values[:2], 1]
    assert all(isinstance(each.error, ResultTooLarge) for each in recalled[2:5])

    originals = [large_value(None)] * 5 + [CommandFailed(6, ValueError()), 1]
    assert executed.digests == encode_outcomes(originals, RULES)[1]


@pytest.mark.slow
@pytest.mark.parametrize("command", [large_value, large_error])
def test_memory_does_not_grow_with_the_size_of_the_results(start, command):
    data = StoredData(start())
    tracemalloc.start()
    try:
        execute(data, [command] * 200)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 100 * VALUE_BYTES


def test_too_many_small_results_are_not_stored(start):
    data = StoredData(start())
    assert execute(data, [lambda db: bytes(200)] * 600).outcomes == [bytes(200)] * 600
    assert data.recall(1, 600) is None


def test_transaction_ends_with_the_batch_that_reaches_the_limit(start):
    batches = [Commands(index, [large_value]) for index in range(1, 10)]
    assert len(StoredData(start()).execute(Run(batches, RULES))) == 3
