"""Ordinary SQLAlchemy code. Only its connections differ between the systems."""

from contextlib import suppress
from datetime import datetime
from typing import Any

from sqlalchemy import Connection, ForeignKey, create_engine, event, func, insert, select, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from bench.systems.tickets.methods import EVENTS, SEATS


class Base(DeclarativeBase):
    pass


class Event(Base):
    __tablename__ = "events"
    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    name: Mapped[str]
    free: Mapped[int]


class Booking(Base):
    __tablename__ = "bookings"
    id: Mapped[int] = mapped_column(primary_key=True)
    event_id: Mapped[int] = mapped_column(ForeignKey("events.id"))
    guest: Mapped[str] = mapped_column(unique=True)
    made: Mapped[datetime | None] = mapped_column(server_default=func.now())


def _begin_at_once(db: Connection) -> None:
    db.exec_driver_sql("BEGIN IMMEDIATE")


def _check_foreign_keys(connection: Any, _: object) -> None:
    connection.execute("PRAGMA foreign_keys = ON")


def _sync_each_commit(connection: Any, _: object) -> None:
    connection.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL")


class Orm:
    def __init__(self, url: str, *, begins_at_once: bool) -> None:
        self._engine = create_engine(url)
        if begins_at_once:
            event.listen(self._engine, "begin", _begin_at_once)
        self._autocommit = create_engine(url, isolation_level="AUTOCOMMIT")
        if self._autocommit.name == "sqlite":
            event.listen(self._autocommit, "connect", _check_foreign_keys)
        if self._engine.url.drivername == "sqlite":  # The database is a plain file.
            for engine in self._engine, self._autocommit:
                event.listen(engine, "connect", _sync_each_commit)

    def load(self) -> None:
        Base.metadata.create_all(self._engine)
        with self._engine.begin() as db:
            db.execute(insert(Event), [{"id": id, "name": "concert", "free": SEATS} for id in range(EVENTS)])
        with suppress(IntegrityError):
            self.autocommit(EVENTS, "nobody")
            raise RuntimeError("a write in autocommit mode has not checked its foreign key")

    def read(self, event_id: int) -> int:
        with Session(self._engine) as session:
            return session.get_one(Event, event_id).free

    def book(self, event_id: int, guest: str) -> int:
        with Session(self._engine) as session, session.begin():
            session.get_one(Event, event_id).free = Event.free - 1
            session.add(booking := Booking(event_id=event_id, guest=guest))
            session.flush()
            return booking.id

    def autocommit(self, event_id: int, guest: str) -> int:
        """Insert a booking, without taking a seat."""
        with self._autocommit.connect() as db:
            row = {"event_id": event_id, "guest": guest}
            return db.execute(insert(Booking).returning(Booking.id), row).scalar_one()

    def rename(self, count: int, name: str) -> None:
        """One transaction with so many statements."""
        update = text("UPDATE events SET name = :name WHERE id = :id")
        with self._engine.begin() as db:
            for id in range(count):
                db.execute(update, {"name": name, "id": id})

    def totals(self) -> tuple[int, int]:
        with self._engine.connect() as db:
            free = db.execute(select(func.sum(Event.free))).scalar_one()
            return free, db.execute(select(func.count(Booking.id))).scalar_one()
