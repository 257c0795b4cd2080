"""The FastAPI example under its test client."""

from contextlib import closing, contextmanager

import pytest

from support.ports import free_addresses
from support.waiting import eventually_in_thread
from totora import Node
from totora.objects import Jobs

pytestmark = pytest.mark.slow


@contextmanager
def web_client():
    from fastapi.testclient import TestClient  # Here, because it takes each run of any test almost a second.

    from examples.booking_service import app

    with TestClient(app) as client:
        yield client


@pytest.fixture
def service():
    from examples.booking_service import service

    return service


@pytest.fixture
def client(service):
    with service.testing(), web_client() as client:
        yield client


def hold(client, seat, key):
    return client.post("/bookings", json={"seat": seat}, headers={"Idempotency-Key": key})


def confirm(client, held):
    return client.post(f"/bookings/{held.json()['id']}/confirm")


def test_only_unconfirmed_holds_expire(service, client):
    kept, lost = hold(client, "A1", "ann"), hold(client, "A2", "bob")
    assert [confirm(client, kept).json()["status"] for _ in range(2)] == ["confirmed"] * 2
    service.advance(300)
    assert hold(client, "A2", "early").status_code == 409
    service.advance(300)
    assert confirm(client, lost).status_code == 404
    assert [hold(client, seat, seat).status_code for seat in ("A1", "A2")] == [409, 201]


def test_confirmation_sends_one_mail(client, capsys):
    from examples.booking_service import mails

    held = hold(client, "A1", "ann")
    assert [confirm(client, held).status_code for _ in range(2)] == [200, 200]
    eventually_in_thread("the mail is sent", lambda: mails.count.wait() == Jobs(0, 0))
    assert capsys.readouterr().out == f"mail for booking {held.json()['id']}: Seat A1 is yours.\n"


def test_repeated_request_gets_the_first_answer(service, client):
    first = [hold(client, "A1", key) for key in ("ann", "bob")]
    service.advance(600)
    again = [hold(client, "A1", key) for key in ("ann", "bob")]
    assert [each.status_code for each in first + again] == [201, 409, 201, 409]
    assert [each.json() for each in again] == [each.json() for each in first]
    assert hold(client, "A2", "ann").status_code == 422


def test_invalid_requests_are_refused(client):
    assert client.post("/bookings", json={"seat": "A1"}).status_code == 422
    assert hold(client, "the roof", "ann").status_code == 422
    assert [hold(client, "A1", key).status_code for key in ("", "k" * 256)] == [400, 400]
    for position in "first", "-1", str(2**63):
        assert client.get("/events", headers={"Last-Event-ID": position}).status_code == 422


def test_request_without_majority_has_no_effect(service, monkeypatch):
    """The request waits for its whole timeout."""
    from examples.booking_service import Bookings, Mail, Queue

    # The client sends it only once. If a retry were unanswered at the timeout, its outcome would be unknown.
    monkeypatch.setattr("totora.raft.session.proposals.RETRY_NS", 10**12)
    monkeypatch.setattr("totora.raft.client.progress.ATTEMPT_NS", 10**12)
    nodes = free_addresses(2)
    monkeypatch.setenv("TOTORA_NODES", "1={}:{}".format(*nodes[1]))
    with (
        Node(1, nodes, objects=[Bookings(), Queue(Mail, name="mails")], data_dir=":memory:"),
        closing(service),
        web_client() as client,
    ):
        answer = hold(client, "A1", "ann")
    assert (answer.status_code, answer.headers["Retry-After"]) == (503, "1"), answer.text
