"""A query that joins an open group skips some checks and has no callback of its own, but keeps its own outcome."""

import asyncio
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import msgspec
import pytest

from tests.machinery import probe
from totora import (
    Client,
    ConfigurationError,
    InvalidRequest,
    Leased,
    NodeStopped,
    NotYet,
    QueryFailed,
    Stale,
    Transactional,
    Unavailable,
    command,
    query,
)
from totora.classes.objects import Objects
from totora.sim.world import World
from totora.state.node.requests import GROUP_MIN

ASKED: list[object] = []


class Ask(msgspec.Struct, tag=True):
    number: int
    kind: str = "reads"


class Frozen(msgspec.Struct, frozen=True, tag=True):
    number: int


class Total(msgspec.Struct, tag=True):
    pass


class Register:
    def __init__(self) -> None:
        self.value = 0

    def apply(self, value: int) -> None:
        self.value = value

    def query(self, asked: Ask | Frozen | Total) -> int:
        ASKED.append(asked)
        if isinstance(asked, Ask) and asked.kind == "fails":
            raise KeyError(asked.number)
        if isinstance(asked, Ask) and asked.kind == "waits" and not self.value:
            raise NotYet("no value")
        return getattr(asked, "number", 0)


def run(scenario, machine=Register):
    """Give the scenario a node. No call may be counted as pending afterwards."""

    async def main(world):
        await world.start_all()
        node = (await world.elected()).running
        calls, reads = probe.applier(node).calls, probe.engine(node).reads
        await node.read_index()
        ASKED.clear()
        await scenario(world, node)
        assert (calls.count, reads.pending) == (0, 0)

    World(1, size=1, machine=machine).run(main)


def group_sizes(node):
    return [read.count for read in probe.engine(node).reads.waiting]


@pytest.mark.parametrize("count", [GROUP_MIN - 1, 300])
@pytest.mark.parametrize("seed", range(3))
def test_each_query_keeps_its_result_error_cancellation_and_order(seed, count):
    rng = random.Random(seed)
    kinds = ["reads", "fails", "waits"]
    plan = [(rng.choice(kinds), rng.choice(["future", "future", "callback", "cancel"])) for _ in range(count)]
    ended = []

    def note_future(number, future):
        if not future.cancelled():
            ended.append((number, future.exception() or future.result()))

    async def scenario(world, node):
        called_back, cancelled = [], []
        ask = Ask(0)
        for number, (kind, use) in enumerate(plan):
            # All queries are one object, which the caller changes.
            ask.number, ask.kind = number, kind
            if use == "callback":
                node.submit_query(ask, lambda result, number=number: called_back.append((number, result)))
            else:
                future = node.query(ask)
                future.add_done_callback(partial(note_future, number))
                cancelled += [future] * (use == "cancel")
        assert group_sizes(node) == [count]
        assert all(future.cancel() for future in cancelled)
        await world.sleep(0.1)
        assert [Ask(number, kind) for number, (kind, _) in enumerate(plan)] == ASKED
        waiting = sum(kind == "waits" and use != "cancel" for kind, use in plan)
        assert probe.applier(node).calls.count == waiting
        await node.apply(7)
        await world.sleep(0.1)

        in_order = sorted(range(count), key=lambda number: plan[number][0] == "waits")
        assert [number for number, _ in ended] == [each for each in in_order if plan[each][1] == "future"]
        assert [number for number, _ in called_back] == [
            each for each in in_order if plan[each][1] == "callback"
        ]
        for number, result in called_back:
            ended.append((number, result.error if plan[number][0] == "fails" else result.value))
        for number, outcome in ended:
            if plan[number][0] == "fails":
                assert (type(outcome), outcome.error.args) == (QueryFailed, (number,))
            else:
                assert outcome == number

    run(scenario)


@pytest.mark.parametrize("end", ["refusal", "stop"])
def test_queries_of_a_failed_group_get_separate_errors(end):
    async def scenario(world, node):
        futures = [node.query(Ask(number)) for number in range(20)]
        futures.pop(3).cancel()
        if end == "refusal":
            probe.applier(node).gate.restrict(refusal="in doubt", is_held=False)
        else:
            probe.hold_calls(node)
            await world.stop_all()
        futures.append(node.query(Ask(20)))
        errors = await asyncio.gather(*futures, return_exceptions=True)
        assert set(map(type, errors)) == {Unavailable if end == "refusal" else NodeStopped}
        assert len(set(map(id, errors))) == 20
        assert not ASKED

    run(scenario)


@pytest.mark.parametrize("options", [{"timeout_s": "1"}, {"read": "stale"}])
def test_invalid_option_fails_only_its_own_query(options):
    async def scenario(world, node):
        first, invalid, last = node.query(Ask(1)), node.query(Ask(2), **options), node.query(Ask(3))
        assert isinstance(invalid.exception(), InvalidRequest)
        assert group_sizes(node) == [2]
        assert (await first, await last) == (1, 3)

    run(scenario)


@pytest.mark.parametrize("options", [{"timeout_s": 1}, {"read": Leased()}, {"read": Stale(1e-9)}])
def test_plain_query_joins_no_group_with_other_options(options):
    async def scenario(world, node):
        await world.sleep(0.01)
        futures = [node.query(Ask(0)), node.query(Ask(1), **options), node.query(Ask(2))]
        assert group_sizes(node) == [1, 1, 1]
        assert await asyncio.gather(*futures) == [0, 1, 2]

    run(scenario)


@pytest.mark.parametrize("has_loop", [False, True])
def test_query_of_another_thread_is_refused_while_a_group_is_open(has_loop):
    async def scenario(world, node):
        async def on_other_loop():
            return node.query(Ask(2)).result()

        first = node.query(Ask(1))
        with ThreadPoolExecutor(1) as pool:
            call = pool.submit(asyncio.run, on_other_loop()) if has_loop else pool.submit(node.query, Ask(2))
            assert isinstance(call.exception(), ConfigurationError)
        assert group_sizes(node) == [1]
        assert await first == 1

    run(scenario)


def test_query_on_another_loop_of_the_same_thread_is_refused_while_a_group_is_open():
    """This happens if a fixture of pytest-asyncio has another `loop_scope` than its test."""

    async def scenario(world, node):
        first = node.query(Ask(1))
        with closing(asyncio.SelectorEventLoop()) as other:
            asyncio._set_running_loop(other)
            refused = node.query(Ask(2))
            asyncio._set_running_loop(world.loop)
        assert isinstance(refused.exception(), ConfigurationError)
        assert group_sizes(node) == [1]
        assert await first == 1

    run(scenario)


def test_query_is_copied_only_if_it_can_change():
    async def scenario(world, node):
        numbers = [1]
        constant, changing = [Total(), Frozen(1)], [Ask(1), Ask(numbers), Frozen(numbers)]
        futures = [node.query(each) for each in constant + changing]
        # Python does not enforce the annotation, so even a flat struct may hold a list.
        numbers.append(2)
        changing[0].number = 2
        assert await asyncio.gather(*futures) == [0, 1, 1, [1], [1]]
        assert list(map(id, ASKED[:2])) == list(map(id, constant))

    run(scenario)


class Sums(Transactional):
    @command
    def touch(self) -> None:
        pass

    @query
    def first(self, numbers: list[int]) -> int:
        return numbers[0]

    @query
    def inverse(self, number: int) -> float:
        return 1 / number


def test_calls_of_methods_keep_their_arguments_and_errors():
    async def scenario(world, node):
        sums, numbers = Sums(), [1]
        Objects([sums]).bind(node)
        futures = [sums.inverse(2), sums.first(numbers), sums.inverse(0), sums.inverse("4"), sums.inverse(4)]
        numbers[0] = 2
        found = await asyncio.gather(*futures, return_exceptions=True)
        assert [type(each) if isinstance(each, Exception) else each for each in found] == [
            0.5,
            1,
            ZeroDivisionError,
            InvalidRequest,
            0.25,
        ]

    run(scenario, machine=lambda: Objects([Sums()]))


def test_client_decodes_each_answer_by_its_own_query():
    """A client has no groups, and its backend knows only the encoding of a query."""

    async def scenario(world, node):
        sums, ports = Sums(), world.client_ports(random.Random(1))
        async with Client(world.addresses, objects=[sums], ports=lambda: ports):
            found = await asyncio.gather(sums.inverse(1), sums.first([1]), sums.inverse(2))
        assert list(map(repr, found)) == ["1.0", "1", "0.5"]

    run(scenario, machine=lambda: Objects([Sums()]))
