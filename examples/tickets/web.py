"""A ticket office with FastAPI, SQLAlchemy and Alembic, which imports nothing of totora (docs/guide/connections.md).

With a SQLite file, in this folder:

    alembic upgrade head && uvicorn web:app

With totora:

    export DATABASE_URL=sqlite+totora://
    totora run totora.sqlite.default:service --dev -- sh -c 'alembic upgrade head && uvicorn web:app'
"""

from collections.abc import Callable
from functools import wraps
from typing import Any

from fastapi import FastAPI, HTTPException
from models import Booking, Event, engine
from sqlalchemy import text
from sqlalchemy.exc import IntegrityError, OperationalError
from sqlalchemy.orm import Session

app = FastAPI()


def retried(transaction: Callable[..., Any]) -> Callable[..., Any]:
    """After this error, a transaction has had no effect. A busy database or a new leader can cause it."""

    @wraps(transaction)
    def attempts(*args: Any, **kwargs: Any) -> Any:
        for _ in range(3):
            try:
                return transaction(*args, **kwargs)
            except OperationalError as error:
                if not str(error.orig).startswith("database is locked"):
                    raise
        return transaction(*args, **kwargs)

    return attempts


@app.post("/events")
@retried
def add_event(name: str, seats: int) -> int:
    with Session(engine) as session, session.begin():
        session.add(event := Event(name=name, free=seats))
        session.flush()
        return event.id


@app.post("/events/{id}/bookings")
@retried
def book(id: int, guest: str) -> int:
    with Session(engine) as session, session.begin():
        session.execute(text("BEGIN IMMEDIATE"))  # Otherwise two guests could get the last seat.
        event = session.get(Event, id)
        if event is None or event.free < 1:
            raise HTTPException(409, "there is no free seat")
        event.free -= 1
        session.add(booking := Booking(event_id=id, guest=guest))
        try:
            session.flush()
        except IntegrityError:
            raise HTTPException(409, "this guest has a booking") from None
        return booking.id


@app.get("/bookings/{id}")
@retried
def guest_of(id: int) -> str:
    with Session(engine) as session:
        if (booking := session.get(Booking, id)) is None:
            raise HTTPException(404, "there is no such booking")
        return booking.guest
