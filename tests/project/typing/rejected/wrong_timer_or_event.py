"""Timers, events and calls with an idempotency key check their arguments like other calls."""

from __future__ import annotations

from datetime import datetime
from typing import assert_type
from uuid import UUID

from totora import Context, Events, Replicated, command


class Bookings(Replicated):
    changes = Events(str)

    @command
    def hold(self, seat: str) -> UUID:
        ctx = Context(self)
        assert_type(ctx.now, datetime)
        assert_type(ctx.after(600, self.hold, seat=seat), int)
        ctx.after(600, self.hold)  # E: which seat?
        ctx.at(ctx.now, self.hold, 5)  # E: that is no text
        self.changes.emit(seat)
        self.changes.emit(5)  # E: that is no text
        return ctx.uuid()


async def calls(bookings: Bookings) -> int:
    assert_type(await bookings.hold.using(key="request")("A1"), UUID)
    await bookings.hold.using(key="request")(5)  # E: that is no text
    async for event in bookings.changes.listen():
        return event.value  # E: it is a text
    return 0
