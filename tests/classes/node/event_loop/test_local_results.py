"""A result that is slow to decode blocks no event loop, and callers in the node's process still get one outcome, in order."""

import asyncio
import threading
from contextlib import asynccontextmanager
from dataclasses import dataclass
from traceback import walk_stack

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.machinery.nodes import QUICK
from totora import DecodeFailed, Node, OutcomeUnknown, Transactional, Unavailable, command, query
from totora.errors import CommandFailed
from totora.objects import Dict
from totora.raft.wire.results import encode_results
from totora.state.apply.calls import KeptResults

BEGAN = threading.Event()
MAY_END = threading.Event()
CREATED = []


@dataclass
class Receipt:
    number: int

    def __post_init__(self):
        # The leader also creates it, when it executes the command.
        if any(frame.f_code.co_name == "_outcome_of" for frame, _ in walk_stack(None)):
            BEGAN.set()
            assert MAY_END.wait(HANG_S)


class Refused(Exception):
    def __str__(self):
        CREATED.append(self)
        return "refused"


class Till(Transactional):
    count: int = 0

    @command
    def sell(self) -> Receipt:
        return Receipt(1)

    @command
    def add(self) -> int:
        self.count += 1
        return self.count

    @query
    def counted(self) -> int:
        return self.count


@asynccontextmanager
async def running():
    BEGAN.clear()
    MAY_END.clear()
    till = Till()
    try:
        async with (
            asyncio.timeout(HANG_S),
            Node(1, free_addresses(1), objects=[till], settings=QUICK, data_dir=":memory:") as node,
        ):
            await till.add()
            yield node, till
    finally:
        MAY_END.set()


async def add_while_decoding(till):
    """Returns the future of a command that is executed, but whose result has to wait."""
    assert await asyncio.to_thread(BEGAN.wait, HANG_S)
    added = till.add()
    while await till.counted() < 2:  # noqa: ASYNC110
        await asyncio.sleep(0.001)
    assert not added.done()
    return added


@pytest.mark.slow
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_later_result_waits_for_one_that_is_being_decoded(is_cancelled):
    async def main():
        async with running() as (_, till):
            sold = till.sell()
            added = await add_while_decoding(till)
            if is_cancelled:
                sold.cancel()
            MAY_END.set()
            assert await added == 2
            assert sold.cancelled() if is_cancelled else sold.result().number == 1

    asyncio.run(main())


@pytest.mark.slow
def test_decoding_that_does_not_end_is_abandoned_at_the_timeout():
    async def main():
        async with running() as (_, till):
            with pytest.raises(OutcomeUnknown, match="decoding of its result"):
                await till.sell.using(timeout_s=1)()
            assert await till.add() == 2

    asyncio.run(main())


def test_stop_answers_the_callers_that_wait():
    async def main():
        async with running() as (node, till):
            sold = till.sell()
            added = await add_while_decoding(till)
            await node.stop()
            assert await added == 2
            with pytest.raises(OutcomeUnknown, match="decoding of its result"):
                await sold

    asyncio.run(main())


@dataclass
class Price:
    cents: int

    def __post_init__(self):
        if BEGAN.is_set():
            assert self.cents >= 0
            assert self.cents or MAY_END.wait(HANG_S)


@pytest.mark.slow
def test_value_that_hangs_or_fails_affects_only_its_caller():
    async def main():
        prices = Dict(Price, "prices")
        async with (
            asyncio.timeout(HANG_S),
            Node(1, free_addresses(1), objects=[prices], settings=QUICK, data_dir=":memory:"),
        ):
            for cents in -1, 0, 1:
                await prices.put(str(cents), Price(cents))
            BEGAN.set()
            with pytest.raises(Unavailable, match="decoding of a value of 'prices'"):
                await prices.get.using(timeout_s=0.3)("0")
            with pytest.raises(DecodeFailed):
                await prices.get("-1")
            assert (await prices.get("1")).cents == 1

    BEGAN.clear()
    MAY_END.clear()
    try:
        asyncio.run(main())
    finally:
        MAY_END.set()


def test_kept_error_is_created_only_for_its_caller():
    kept = KeptResults()
    kept.add(7, encode_results([1, CommandFailed(8, Refused())]))
    CREATED.clear()
    (failure,) = kept.find(8, 1, None)
    assert not CREATED
    assert type(failure.at(8).error) is Refused
