"""`send_all`: sends the responses of a call that has many, as fast as its client reads them."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Any, Final

from ...http.exchange import Exchange, Headers
from ..wire.status import Code, EtcdError
from .refusals import refusal_of

TASK_BYTES: Final = 5_000
"""The memory for a call that waits in a task, for example for a lock."""


def send_all(
    exchange: Exchange,
    request_bytes: int,
    headers: Headers,
    responses: AsyncGenerator[bytes],
    frame: Callable[[bytes], bytes],
    refuse: Callable[[Exchange, EtcdError], None],
    end: Callable[[Exchange, EtcdError | None], None],
) -> None:
    """Send responses until there are no more, or the client goes.

    request_bytes: the memory for the request, which `responses` keeps until the end.
    frame: turns a response into a part of the body.
    refuse: answers with an error before the first response.
    end: ends the body, with or without an error.
    """
    drained, has_begun = asyncio.Event(), False

    async def send() -> None:
        nonlocal has_begun
        async with aclosing(responses):
            async for response in responses:
                if not has_begun:
                    has_begun = True
                    exchange.begin(200, headers)
                    exchange.charge(request_bytes)
                exchange.write(frame(response))
                # Free the response, which may be large, because the wait for the next one may be long.
                del response
                while exchange.is_full:
                    drained.clear()
                    await drained.wait()

    def finish(task: asyncio.Task[None]) -> None:
        error = (
            EtcdError(Code.UNAVAILABLE, "etcdserver: server stopped")
            if task.cancelled()
            else task.exception()
        )
        if error is None:
            end(exchange, None)
        else:
            (end if has_begun else refuse)(exchange, refusal_of(error))

    sending = asyncio.create_task(send())
    sending.add_done_callback(finish)
    exchange.on_drained = drained.set
    cancel_on_close(exchange, sending)


def cancel_on_close(exchange: Exchange, task: asyncio.Future[Any]) -> None:
    """Cancel the task for a request when its client goes."""
    exchange.charge(TASK_BYTES)
    exchange.on_closed = task.cancel
