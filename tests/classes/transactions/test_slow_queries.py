"""Slow queries of transactional classes run beside commands, once, and end at the timeout of their caller."""

import asyncio
import gc
import logging
import sys
import threading
import time
from contextlib import asynccontextmanager
from operator import attrgetter

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.machinery.probe import applier
from totora import (
    Client,
    Events,
    Node,
    NodeStopped,
    Replicated,
    Settings,
    Table,
    Transactional,
    Unavailable,
    command,
    not_yet,
    query,
    wake,
)
from totora.classes.declaring.tables.store import stores_of
from totora.classes.transactions.running import RUNNING
from totora.state.apply import threaded_queries
from totora.state.apply.threaded_queries import THREADS_PER_METHOD_MAX
from totora.state.machine.waiters import Topic, Waiters, Wakes
from totora.state.supervision.supervisor import SupervisedCall
from totora.version_numbers import library_of

pytestmark = pytest.mark.slow

SETTINGS = Settings(request_timeout_s=HANG_S)


class Gate:
    """Holds queries in their threads. runs: one item for each that has arrived."""

    def __init__(self):
        self.runs, self.is_open = [], False

    def wait(self, shop):
        self.runs.append(threading.current_thread())
        while not self.is_open:
            time.sleep(0.001)
            len(shop.sales)

    async def reached(self, count=1):
        await eventually("the query", lambda: len(self.runs) >= count)


class Prices(Replicated):
    cents: int

    @command
    def rise(self) -> None:
        self.cents += 1

    @query
    def get(self) -> int:
        return self.cents


class Shop(Transactional):
    sales: Table[int, int]
    sold = Events(int)

    def __init__(self, gate, prices):
        self._gate, self._prices = gate, prices
        super().__init__()

    @command
    def sell(self) -> None:
        self.sales[len(self.sales)] = self.sold.emit(1)
        wake(self, "sales")

    @query
    def count(self) -> int:
        return len(self.sales)

    @query
    def scan(self) -> list[int]:
        return list(self.sales)

    def _state(self):
        # A query keeps the length and the rows that it has read, but a scan finds new keys.
        return list(self.sales), self.sold.position, self.log_age_ns, self.program_version

    @query
    def report(self, is_slow: bool = True) -> int:
        before = self._state()
        if is_slow:
            self._gate.wait(self)
        assert self._state() == before
        return len(self.sales)

    @query
    def first_sale(self) -> int:
        self._gate.wait(self)
        if not self.sales:
            raise not_yet(self, "nothing is sold", key="sales")
        return len(self.sales)

    @query
    def price(self) -> tuple[int, int]:
        before = self._prices.cents
        self._gate.wait(self)
        return before, self._prices.cents

    @query
    def hidden_price(self) -> tuple[int, int]:
        self._gate.wait(self)
        return len(self.sales), attrgetter("_prices")(self).get.direct()

    @query
    def stubborn(self) -> None:
        try:
            self._gate.wait(self)
        except BaseException:
            self._gate.wait(self)

    @query
    def leave(self) -> None:
        sys.exit(1)


@asynccontextmanager
async def shop_node(*, is_remote=False):
    """Yields the node, and the objects through which a test calls it."""
    gate, prices, nodes = Gate(), Prices(), free_addresses(1)
    gate.nodes = nodes
    shop, before = Shop(gate, prices), (sys.getswitchinterval(), gc.get_threshold())
    try:
        async with Node(1, nodes, objects=[shop, prices], settings=SETTINGS, data_dir=":memory:") as node:
            if not is_remote:
                yield node, shop, prices, gate
            else:
                shop, prices = Shop(None, None), Prices()
                async with Client(nodes, objects=[shop, prices], settings=SETTINGS):
                    yield node, shop, prices, gate
        await eventually("the end of the threads", lambda: not any(each.is_alive() for each in gate.runs))
        assert (sys.getswitchinterval(), gc.get_threshold()) == before
        assert not RUNNING
    finally:
        gate.is_open = True


@pytest.mark.parametrize("is_remote", [False, True])
def test_usually_fast_query_runs_once_on_its_state_while_other_calls_continue(is_remote):
    async def scenario():
        async with shop_node(is_remote=is_remote) as (_, shop, _, gate):
            await shop.sell()
            assert await asyncio.gather(*(shop.report(False) for _ in range(20))) == [1] * 20
            before, report, after = shop.scan(), shop.report(), shop.scan()
            assert await before == await after == [0]
            await gate.reached()
            await shop.sell()
            assert (await shop.count(), await shop.scan(), await shop.report(False)) == (2, [0, 1], 2)
            assert sys.getswitchinterval() < 0.001
            gate.is_open = True
            assert (await report, len(gate.runs)) == (1, 1)

    run(scenario())


@pytest.fixture
def jobs(monkeypatch):
    """The jobs that threads get. None of them counts as slow, however busy the machine is."""
    jobs, original, wait_ns = [], SupervisedCall.run, int(HANG_S * 1e9)
    monkeypatch.setattr(
        SupervisedCall, "run", lambda call, job: jobs.append(job) or original(call, job, wait_ns)
    )
    monkeypatch.setattr(threaded_queries, "WAIT_NS", wait_ns)
    return jobs


def test_quick_query_in_a_thread_makes_no_later_write_copy_its_table(jobs):
    async def scenario():
        async with shop_node() as (_, shop, _, _):
            store = stores_of(shop)["sales"]
            for _ in range(20):  # The first entries of a leader, and a checkpoint, take copies.
                await shop.sell()
                chunks = store.rows._chunks
                await shop.scan()
                await shop.sell()
                if store.rows._chunks is chunks:
                    return
            pytest.fail("each write after a scan has copied the list of chunks")

    run(scenario())


def test_lookups_between_queries_do_not_divide_their_group(jobs):
    async def scenario():
        async with shop_node() as (_, shop, _, _):
            await shop.sell()
            jobs.clear()
            answers = await asyncio.gather(*(call() for call in [shop.scan, shop.count] * 10))
            assert (answers, len(jobs)) == ([[0], 1] * 10, 1)

    run(scenario())


def test_number_of_slow_queries_is_bounded_and_the_others_get_their_turn():
    async def scenario():
        async with shop_node() as (_, shop, _, gate):
            reports = asyncio.gather(*(shop.report() for _ in range(3 * THREADS_PER_METHOD_MAX)))
            await gate.reached(THREADS_PER_METHOD_MAX)
            assert await shop.scan() == []
            with pytest.raises(Unavailable, match="busy"):
                await shop.report.using(timeout_s=0.2)()
            assert len(gate.runs) == THREADS_PER_METHOD_MAX
            gate.is_open = True
            assert len(await reports) == len(gate.runs)

    run(scenario())


@pytest.mark.parametrize(
    ("method", "is_remote"),
    [
        ("report", False),
        ("price", False),
        ("stubborn", False),
        ("report", True),
    ],
)
def test_query_ends_at_its_timeout_and_the_log_names_its_line(caplog, method, is_remote):
    async def scenario():
        async with shop_node(is_remote=is_remote) as (_, shop, _, gate):
            await shop.count()
            while not gate.runs:  # On a busy machine, the time may be over before the query has begun.
                caplog.clear()
                with pytest.raises(Unavailable):
                    await getattr(shop, method).using(timeout_s=1.5 if is_remote else 0.3)()
                await shop.sell()
                await eventually("the end of the query", lambda: not RUNNING)
            assert len(gate.runs) == 1 + (method == "stubborn")

    caplog.set_level(logging.WARNING, "totora")
    run(scenario())
    (fields,) = (each.fields for each in caplog.records if each.event == "query_interrupted")
    assert fields["call"] == f"Shop.{method}"
    assert "test_slow_queries.py" in fields["place"]
    assert fields["place"].endswith("in wait")


def test_waiting_query_does_not_miss_a_change_during_its_run():
    async def scenario():
        async with shop_node() as (_, shop, _, gate):
            first = shop.first_sale.using(timeout_s=10 * HANG_S)()
            await gate.reached()
            await shop.sell()
            gate.is_open = True
            assert await first == 1

    run(scenario())


@pytest.mark.parametrize("is_remote", [False, True])
def test_waiting_query_is_not_repeated_for_another_key(is_remote):
    async def scenario():
        async with shop_node(is_remote=is_remote) as (node, shop, prices, gate):
            await prices.rise()
            # An entry with a later version follows the first command, and wakes everything.
            await eventually("the version", lambda: library_of(applier(node).local.time.version))
            first = shop.first_sale.using(timeout_s=10 * HANG_S)()
            await gate.reached()
            await prices.rise()
            gate.is_open = True
            await eventually("the end of the attempt", lambda: applier(node).calls.parked)
            assert len(gate.runs) == 1
            await shop.sell()
            assert await first == 1

    run(scenario())


@pytest.mark.parametrize("woken", [[], [None], ["a"], ["ab"], [1, "b"]])
@pytest.mark.parametrize("topic", [{}, {"key": "a"}, {"key": 1}, {"prefix": "a"}, {"prefix": ""}])
def test_recorded_wakes_agree_with_those_of_a_parked_query(woken, topic):
    waiters, called = Waiters("shop"), []
    waiters.add(topic := Topic(waiters, **topic), lambda: called.append(True))
    wakes = Wakes([waiters])
    for key in woken:
        waiters.wake(key)
    wakes.stop()
    assert (wakes.include(topic), waiters.recordings) == (bool(called), {})


def test_queries_of_a_closed_connection_give_up_their_threads():
    async def scenario():
        async with shop_node() as (node, shop, _, gate):
            remote = Shop(None, None)
            async with Client(gate.nodes, objects=[remote, Prices()], settings=SETTINGS):
                reports = [
                    remote.report.using(timeout_s=10 * HANG_S)() for _ in range(2 * THREADS_PER_METHOD_MAX)
                ]
                await gate.reached(THREADS_PER_METHOD_MAX)
                refusal = ""
                while (
                    "did not begin" not in refusal
                ):  # On a busy machine, the node's reason may arrive too late.
                    with pytest.raises(Unavailable) as raised:
                        await remote.report.using(timeout_s=1.5)()
                    refusal = str(raised.value)
            await asyncio.gather(*reports, return_exceptions=True)
            assert await shop.report(False) == 0
            await eventually("the end of the queries", lambda: not RUNNING and not applier(node).calls.count)
            assert len(gate.runs) == THREADS_PER_METHOD_MAX

    run(scenario())


def test_client_stays_while_its_command_waits_for_its_query(caplog):
    async def scenario():
        async with shop_node(is_remote=True) as (_, shop, prices, gate):
            price = shop.price()
            await gate.reached()
            rise = prices.rise()
            await eventually("the warning", lambda: "Commands wait at this node" in caplog.text)
            gate.is_open = True
            await rise
            assert (await price, len(gate.runs)) == ((0, 0), 1)

    caplog.set_level(logging.WARNING, "totora")
    run(scenario())


def test_commands_wait_for_a_query_that_uses_a_plain_object():
    async def scenario():
        async with shop_node() as (node, shop, prices, gate):
            price = shop.price()
            await gate.reached()
            committed, rise = node.status().commit_index, prices.rise()
            await eventually("the commit", lambda: node.status().commit_index > committed)
            await asyncio.wait([rise], timeout=0.05)
            gate.is_open = True
            await rise
            assert (await price, len(gate.runs)) == ((0, 0), 1)

    run(scenario())


def test_hidden_use_of_a_plain_object_never_mixes_two_states():
    async def scenario():
        async with shop_node() as (_, shop, prices, gate):
            price = shop.hidden_price()
            await gate.reached()
            await asyncio.gather(shop.sell(), prices.rise())
            gate.is_open = True
            assert await price == (1, 1)

    run(scenario())


def test_stop_does_not_wait_for_a_query():
    async def scenario():
        async with shop_node() as (node, shop, _, gate):
            reports = [shop.report() for _ in range(THREADS_PER_METHOD_MAX + 1)]
            await gate.reached(THREADS_PER_METHOD_MAX)
            await node.stop()
            assert {type(each) for each in await asyncio.gather(*reports, return_exceptions=True)} == {
                NodeStopped
            }

    run(scenario())


def test_query_that_exits_fails_alone():
    async def scenario():
        async with shop_node() as (_, shop, _, _):
            with pytest.raises(RuntimeError, match="leave raised SystemExit"):
                await shop.leave()
            assert await shop.scan() == []

    run(scenario())
