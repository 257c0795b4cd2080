"""Tests the seats and their outbox: `python -m pytest examples/test_outbox_service.py`."""

import asyncio
import sqlite3
from queue import SimpleQueue
from time import time

import pytest

from examples import outbox_service
from examples.outbox_service import RETRY_S, Seats, deliver, seats, service


def due_texts(own: Seats, now: float) -> list[str]:
    return sorted(text for _, text in own.due_mails.direct(now))


def test_only_a_successful_hold_adds_a_mail() -> None:
    own = Seats()  # Without a cluster, `direct` uses a private database.
    own.hold.direct("A1", 60)
    with pytest.raises(sqlite3.IntegrityError):
        own.hold.direct("A1", 60)
    assert due_texts(own, time()) == ["A1 is held"]


def test_hold_expires_once_and_frees_its_seat() -> None:
    own = Seats()
    own.hold.direct("A1", 60)
    own.hold.direct("A2", 600)
    later = time() + 61
    assert (own.expired_seats.direct(time()), own.expired_seats.direct(later)) == ([], ["A1"])
    own.expire.direct(later)
    own.expire.direct(later)  # The job of a former leader may do this.
    assert due_texts(own, later) == ["A1 has expired", "A1 is held", "A2 is held"]
    own.hold.direct("A1", 60)


def test_failed_mail_comes_again_later_with_its_id(monkeypatch: pytest.MonkeyPatch) -> None:
    attempts: list[str] = []

    async def fail_once(id: str, text: str) -> None:
        attempts.append(id)
        if len(attempts) == 1:
            raise ConnectionError

    monkeypatch.setattr(outbox_service, "send", fail_once)
    with service.testing():  # Without `leader_task=True`, the test makes its steps.
        seats.hold.wait("A1", 600)
        (mail,) = seats.due_mails.wait(time())
        asyncio.run(deliver(*mail))
        assert seats.due_mails.wait(time()) == []
        assert seats.due_mails.wait(time() + RETRY_S) == [mail]
        asyncio.run(deliver(*mail))
        assert seats.due_mails.wait(time() + RETRY_S) == []
    assert attempts == [mail[0], mail[0]]


def test_leader_sends_the_mail_of_a_hold(monkeypatch: pytest.MonkeyPatch) -> None:
    sent: SimpleQueue[str] = SimpleQueue()

    async def send(id: str, text: str) -> None:
        sent.put(text)

    monkeypatch.setattr(outbox_service, "send", send)
    with service.testing(leader_task=True):
        seats.hold.wait("A1", 600)
        assert sent.get(timeout=60) == "A1 is held"
