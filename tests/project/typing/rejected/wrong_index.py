"""Indexes know the types of their keys, records and fields."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import assert_type

from totora import Page, Table, Transactional, query


@dataclass
class Check:
    account: int
    name: str
    last_ping: datetime | None
    note: str | None


class Monitor(Transactional):
    checks: Table[str, Check] = Table()
    by_name = checks.unique(lambda c: (c.account, c.name))
    by_ping = checks.index(lambda c: (c.account, c.last_ping))
    by_note = checks.index(lambda c: c.note)
    by_age = checks.index(lambda c: c.age)  # E: there is no such field

    @query
    def read(self, now: datetime) -> Page[Check]:
        assert_type(self.by_name.where(1, "a").one(), Check)
        assert_type(self.by_name.where(1).where("a").keys(), list[str])
        assert_type(list(self.by_name.where(1).prefix("a")), list[Check])
        assert_type(next(reversed(self.by_note.prefix("a"))), Check)
        assert_type(len(self.by_ping.where(1, None)), int)
        self.by_name.where("a")  # E: that is no number
        self.by_name.where(1, 2)  # E: that is no text
        self.by_name.where(1, "a", "b")  # E: there is no third field
        self.by_name.prefix("a")  # E: the first field is no text
        self.by_ping.where(1).range("a")  # E: that is no time
        self.by_ping.page(10, after=5)  # E: that is no cursor
        return self.by_ping.where(1).range(stop=now).page(10, reverse=True)
