"""Tests that a block which cancels its own body does not cancel the code after the block."""

import asyncio
from contextlib import suppress

import pytest

from support.waiting import HANG_S, run
from totora.raft.api.body import Body


@pytest.mark.parametrize("is_cleaning_up", [False, True])
def test_code_after_a_body_that_cancelled_itself_goes_on(is_cleaning_up):
    """is_cleaning_up: the block runs in a task that was cancelled earlier, as in a `finally` clause."""

    async def block():
        if is_cleaning_up:
            asyncio.current_task().cancel()
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(HANG_S)
        body = Body()
        body.cancel()
        body.ended_by_cancel(None)
        await asyncio.sleep(0)
        await asyncio.sleep(0)

    async def main():
        await asyncio.wait([task := asyncio.create_task(block())])
        assert not task.cancelled()

    run(main())


def test_body_that_cancelled_itself_is_cancelled_when_it_waits():
    async def main():
        body = Body()
        body.cancel()
        with pytest.raises(asyncio.CancelledError) as raised:
            await asyncio.sleep(HANG_S)
        assert body.ended_by_cancel(raised.value)

    run(main())
