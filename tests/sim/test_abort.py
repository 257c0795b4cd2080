"""A run ends at the moment of its first error."""

import asyncio

import pytest

from totora.sim.env.clock import VirtualLoop


def test_no_time_passes_for_a_task_that_was_woken_just_before_the_error():
    loop = VirtualLoop()
    woken = loop.create_future()

    async def wait():
        await woken

    def tick():
        loop.call_later_ns(10**9, tick)

    async def main():
        tick()
        waiting = loop.create_task(wait())
        await asyncio.sleep(0)
        assert not waiting.done()
        woken.set_result(None)
        loop.abort(ValueError("the first error"))
        await loop.create_future()

    with pytest.raises(ValueError, match="the first error"):
        loop.run(main())
    assert loop.now_ns == 0
