"""`service.testing(leader_task=True)` runs the task as `totora run` does, and its mistakes fail the test."""

import asyncio
import threading
from functools import partial
from queue import SimpleQueue

import pytest

from support.waiting import HANG_S
from totora import ConfigurationError, LeaseLost, OutcomeUnknown, Service, SqliteMachine, command
from totora.facade.service import leader_task
from totora.objects import Counter


class Sum:
    total = 0

    def apply(self, number: int) -> int:
        self.total += number
        return self.total

    def query(self, _: None) -> int:
        return self.total


def service_of(kind, results):
    """Return a service whose task adds 1 at its start and 10 in its cleanup, and reports the results."""

    async def awaiting(lead):
        add = counter.add if kind == "objects" else service.apply
        results.put(await add(1))
        try:
            await asyncio.Event().wait()
        finally:
            results.put(await add(10))

    def blocking(lead):
        results.put(service.wait(service.apply, 1))
        lead.lost.wait()
        results.put(service.wait(service.apply, 10))

    if kind == "objects":
        service = Service(counter := Counter(), leader_task=awaiting)
    else:
        service = Service(machine=Sum(), leader_task=blocking if kind == "thread" else awaiting)
    return service


@pytest.mark.parametrize("kind", ["machine", "thread", "objects"])
def test_task_runs_only_on_request_and_ends_within_the_block(kind):
    service = service_of(kind, results := SimpleQueue())
    with service.testing():
        assert "totora-leader-task" not in [each.name for each in threading.enumerate()]
    for _ in range(2):
        with service.testing(leader_task=True):
            assert results.get(timeout=HANG_S) == 1
        assert results.get_nowait() == 11


@pytest.mark.parametrize("kind", ["machine", "thread", "objects"])
def test_block_may_end_before_the_task_has_begun(kind):
    service = service_of(kind, SimpleQueue())
    for _ in range(3):
        with service.testing(leader_task=True):
            pass


def test_task_is_started_again_and_its_first_error_fails_the_test(monkeypatch):
    def task(lead):
        runs.put(None)
        raise errors.pop(0) if errors else KeyError

    monkeypatch.setattr(leader_task, "PAUSE_S_MIN", 0.01)
    runs, errors, service = SimpleQueue(), [ValueError("first")], Service(machine=Sum(), leader_task=task)
    with pytest.raises(ValueError, match="first"), service.testing(leader_task=True):
        assert [runs.get(timeout=HANG_S) for _ in range(2)] == [None, None]
    with service.testing():
        assert service.wait(service.apply, 1) == 1, "the failed block has cleaned up"


def test_task_that_ignores_the_end_fails_the_test(monkeypatch):
    def task(lead):
        has_begun.set()
        may_end.wait(HANG_S)

    monkeypatch.setattr(leader_task, "CANCEL_AGAIN_S", 0.01)
    has_begun, may_end = threading.Event(), threading.Event()
    service = Service(machine=Sum(), leader_task=task)
    with (
        pytest.raises(ConfigurationError, match=r"let it watch `lead\.lost`"),
        service.testing(leader_task=True),
    ):
        assert has_begun.wait(HANG_S)
    may_end.set()
    for thread in threading.enumerate():
        if thread.name == "totora-leader-task":
            thread.join(HANG_S)


def test_service_without_a_task_is_refused():
    with pytest.raises(ConfigurationError, match="has no leader_task"):
        Service(machine=Sum()).testing(leader_task=True).__enter__()


@pytest.mark.parametrize("is_async", [False, True])
def test_task_runs_even_in_an_empty_test(is_async):
    def task(lead):
        raise ValueError("bug")

    async def async_task(lead):
        task(lead)

    service = Service(machine=Sum(), leader_task=async_task if is_async else task)
    for _ in range(5):
        with pytest.raises(ValueError, match="bug"), service.testing(leader_task=True):
            pass


class Picky(Sum):
    def apply(self, number: int) -> int:
        if number < 0:
            raise ValueError("negative")
        return super().apply(number)


class Shop(SqliteMachine):
    tables = "CREATE TABLE items (count)"

    @command
    def add(self, number: int) -> int:
        if number < 0:
            raise ValueError("negative")
        return self.db.execute("INSERT INTO items VALUES (?) RETURNING count", [number]).fetchone()[0]


@pytest.mark.parametrize("is_async", [True, False], ids=["async", "thread"])
@pytest.mark.parametrize("kind", ["machine", "methods"])
def test_task_writes_through_lead_and_gets_the_errors_of_the_machine(kind, is_async):
    async def awaiting(lead):
        send = lead.apply if kind == "machine" else shop.add.through(lead)
        with pytest.raises(ValueError, match="negative"):
            await send(-1)
        try:
            results.put(await send(2))
            await asyncio.Event().wait()
        finally:
            with pytest.raises(LeaseLost):
                await send(3)

    def blocking(lead):
        send = partial(service.wait, lead.apply) if kind == "machine" else shop.add.through(lead).wait
        with pytest.raises(ValueError, match="negative"):
            send(-1)
        results.put(send(2))
        lead.lost.wait()
        with pytest.raises(LeaseLost):
            send(3)

    results, shop = SimpleQueue(), Shop()
    machine = Picky() if kind == "machine" else shop
    service = Service(machine=machine, leader_task=awaiting if is_async else blocking)
    with service.testing(leader_task=True):
        assert results.get(timeout=HANG_S) == 2


def test_task_of_replicated_objects_writes_through_lead():
    results, counter = SimpleQueue(), Counter()
    service = Service(counter, leader_task=lambda lead: results.put(counter.add.through(lead).wait(2)))
    with service.testing(leader_task=True):
        assert results.get(timeout=HANG_S) == 2


def test_group_of_calls_that_the_end_of_the_leadership_fails_is_no_failure():
    def task(lead):
        lead.lost.wait()
        raise ExceptionGroup("the calls of a TaskGroup", [LeaseLost(), OutcomeUnknown()])

    service = Service(machine=Sum(), leader_task=task)
    with service.testing(leader_task=True):
        assert service.wait(service.query, None) == 0
