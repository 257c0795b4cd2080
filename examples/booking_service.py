"""Seat bookings with FastAPI: holds expire, retries book once, and browsers get every change.

totora run examples.booking_service:service --dev -- \
    uvicorn examples.booking_service:app --timeout-graceful-shutdown 5
curl -N localhost:8000/events
curl localhost:8000/bookings -H 'Idempotency-Key: order-1' --json '{"seat": "A1", "hold_s": 30}'
curl -X POST localhost:8000/bookings/ID/confirm

Each confirmation sends a mail, which here is a line in the output of one of the web servers.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager, suppress
from datetime import datetime, timedelta
from typing import Annotated, Literal
from uuid import UUID, uuid4

from fastapi import FastAPI, Header, Request
from fastapi.responses import JSONResponse
from fastapi.sse import EventSourceResponse, ServerSentEvent
from pydantic import BaseModel, Field

import totora
from totora.objects import Queue


class Order(BaseModel):
    seat: str = Field(pattern=r"^[A-Z][1-9][0-9]?$")
    hold_s: int = Field(default=600, ge=1, le=600)


class Booking(BaseModel):
    id: UUID
    seat: str
    confirm_by: datetime
    status: Literal["held", "confirmed", "expired"] = "held"


class Mail(BaseModel):
    booking: UUID
    text: str


class SeatTaken(Exception): ...


class NoBooking(Exception): ...


class Bookings(totora.Transactional):
    by_id: totora.Table[UUID, Booking] = totora.Table()
    by_seat = by_id.unique(lambda booking: booking.seat)
    changes = totora.Events(Booking)

    @totora.command
    def hold(self, order: Order) -> Booking:
        if self.by_seat.where(order.seat):  # NotUnique would tell the caller the ID of the other booking.
            raise SeatTaken(f"seat {order.seat} is taken")
        ctx = totora.Context(self)  # Timers run by its time.
        booking = Booking(id=uuid4(), seat=order.seat, confirm_by=ctx.now + timedelta(seconds=order.hold_s))
        ctx.at(booking.confirm_by, self.expire, booking.id)
        self.by_id[booking.id] = booking
        self.changes.emit(booking)
        return booking

    @totora.command
    def confirm(self, id: UUID) -> Booking:
        if (booking := self.by_id.get(id)) is None:
            raise NoBooking(f"booking {id} has expired, or never existed")
        if booking.status == "held":
            booking.status = "confirmed"
            self.changes.emit(booking)
            # The job exists if and only if the booking is confirmed.
            mails.put.direct(Mail(booking=id, text=f"Seat {booking.seat} is yours."))
        return booking

    @totora.command
    def expire(self, id: UUID) -> None:
        if self.by_id[id].status == "held":
            booking = self.by_id.pop(id)
            booking.status = "expired"
            self.changes.emit(booking)

    @totora.query
    def current(self) -> tuple[int, list[Booking]]:
        return self.changes.position, list(self.by_id.values())


bookings = Bookings()
mails = Queue(Mail, name="mails", retry_delay_s=60)
service = totora.Service(bookings, mails)


async def send_mails() -> None:
    async for task in mails:
        # If sending fails, the job is tried again later. If this process dies, another one gets it.
        with suppress(OSError, totora.RaftError):
            async with task:
                print(f"mail for booking {task.value.booking}: {task.value.text}", flush=True)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
    worker = asyncio.create_task(send_mails())
    yield
    worker.cancel()
    with suppress(asyncio.CancelledError):
        await worker


app = FastAPI(lifespan=lifespan)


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
