"""Seat bookings with FastAPI: holds expire, retries book once, and browsers get every change.

totora run examples.booking_service:service --dev -- \
    uvicorn examples.booking_service:app --timeout-graceful-shutdown 5
curl -N localhost:8000/events
curl localhost:8000/bookings -H 'Idempotency-Key: order-1' --json '{"seat": "A1", "hold_s": 30}'
curl -X POST localhost:8000/bookings/ID/confirm
"""

from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Annotated, Literal
from uuid import UUID

from fastapi import FastAPI, Header, Request
from fastapi.responses import JSONResponse
from fastapi.sse import EventSourceResponse, ServerSentEvent
from pydantic import BaseModel, Field

import totora


class Order(BaseModel):
    seat: str = Field(pattern=r"^[A-Z][1-9][0-9]?$")
    hold_s: int = Field(default=600, ge=1, le=600)


class Booking(BaseModel):
    id: UUID
    seat: str
    confirm_by: datetime
    status: Literal["held", "confirmed", "expired"] = "held"


class SeatTaken(Exception): ...


class NoBooking(Exception): ...


class Bookings(totora.Replicated):
    by_id: dict[UUID, Booking]
    taken: set[str]
    changes = totora.Events(Booking)

    @totora.command
    def hold(self, order: Order) -> Booking:
        if order.seat in self.taken:
            raise SeatTaken(f"seat {order.seat} is taken")
        ctx = totora.Context(self)  # Its time and IDs are equal on all nodes.
        booking = Booking(
            id=ctx.uuid(), seat=order.seat, confirm_by=ctx.now + timedelta(seconds=order.hold_s)
        )
        ctx.at(booking.confirm_by, self.expire, booking.id)
        self.by_id[booking.id] = booking
        self.taken.add(booking.seat)
        self.changes.emit(booking)
        return booking

    @totora.command
    def confirm(self, id: UUID) -> Booking:
        if (booking := self.by_id.get(id)) is None:
            raise NoBooking(f"booking {id} has expired, or never existed")
        if booking.status == "held":
            booking = self.by_id[id] = booking.model_copy(update={"status": "confirmed"})
            self.changes.emit(booking)
        return booking

    @totora.command
    def expire(self, id: UUID) -> None:
        if self.by_id[id].status == "held":
            booking = self.by_id.pop(id)
            self.taken.remove(booking.seat)
            self.changes.emit(booking.model_copy(update={"status": "expired"}))

    @totora.query
    def current(self) -> tuple[int, list[Booking]]:
        return self.changes.position, list(self.by_id.values())


bookings = Bookings()
service = totora.Service(bookings)
app = FastAPI()


@app.post("/bookings", status_code=201)
async def hold(order: Order, idempotency_key: Annotated[str, Header()]) -> Booking:
    # All callers share the keys. If your service has users, put the user's ID in front of the key.
    return await bookings.hold.using(key=idempotency_key)(order)


@app.post("/bookings/{id}/confirm")
async def confirm(id: UUID) -> Booking:
    return await bookings.confirm(id)  # A repeated call changes nothing, so it needs no key.


@app.get("/events", response_class=EventSourceResponse)
async def events(
    last_event_id: Annotated[int | None, Header(ge=0, lt=2**63)] = None,
) -> AsyncIterator[ServerSentEvent]:
    """Send each change. A listener that is new, or has missed too many, first gets all bookings."""
    while True:
        if last_event_id is None:
            last_event_id, current = await bookings.current()
            yield ServerSentEvent(event="all", id=str(last_event_id), data=current)
        with suppress(totora.Compacted):
            async for change in bookings.changes.listen(after=last_event_id):
                yield ServerSentEvent(event="change", id=str(change.position), data=change.value)
        last_event_id = None


STATUSES: dict[type[Exception], int] = {
    SeatTaken: 409,
    NoBooking: 404,
    totora.KeyReused: 422,
    totora.InvalidRequest: 400,
    totora.NotAppended: 503,  # The call had no effect.
    totora.OutcomeUnknown: 504,  # It may have had one. The caller repeats it with the same key.
}


async def refuse(request: Request, error: Exception) -> JSONResponse:
    status = next(status for kind, status in STATUSES.items() if isinstance(error, kind))
    return JSONResponse({"detail": str(error)}, status, {"Retry-After": "1"} if status >= 500 else None)


for kind in STATUSES:
    app.add_exception_handler(kind, refuse)
