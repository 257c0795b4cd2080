"""The statements of `orm` as SQLite methods."""

from typing import Final

from totora import Service, SqliteMachine, command, query

EVENTS: Final = 1_000
SEATS: Final = 1_000_000


class Tickets(SqliteMachine):
    tables = """
        CREATE TABLE events (id INTEGER PRIMARY KEY, name TEXT NOT NULL, free INTEGER NOT NULL);
        CREATE TABLE bookings (
            id INTEGER PRIMARY KEY,
            event_id INTEGER NOT NULL REFERENCES events,
            guest TEXT NOT NULL UNIQUE,
            made DEFAULT CURRENT_TIMESTAMP
        )"""

    @command
    def load(self) -> None:
        self.db.executemany(
            "INSERT INTO events VALUES (?, 'concert', ?)", [(id, SEATS) for id in range(EVENTS)]
        )

    @query
    def read(self, event_id: int) -> int:
        return int(self.db.execute("SELECT * FROM events WHERE id = ?", (event_id,)).fetchone()[2])

    @command
    def book(self, event_id: int, guest: str) -> int:
        self.read.direct(event_id)
        self.db.execute("UPDATE events SET free = free - 1 WHERE id = ?", (event_id,))
        insert = "INSERT INTO bookings (event_id, guest) VALUES (?, ?) RETURNING id, made"
        return int(self.db.execute(insert, (event_id, guest)).fetchone()[0])

    @query
    def totals(self) -> tuple[int, int]:
        free, booked = self.db.execute(
            "SELECT sum(free), (SELECT count(*) FROM bookings) FROM events"
        ).fetchone()
        return free, booked


tickets = Tickets()
service = Service(machine=tickets)
