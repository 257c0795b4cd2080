"""The lending library under FastAPI's test client. `make check` checks its types."""

from datetime import date, datetime
from uuid import UUID

import pytest

pytestmark = pytest.mark.slow


@pytest.fixture
def http():
    from fastapi.testclient import TestClient  # Here, because it takes each run of any test almost a second.

    from examples.library_service import app, service

    with service.testing(), TestClient(app) as client:
        yield client


def add(http, title, **headers):
    return http.post("/books", params={"title": title}, headers=headers)


def test_book_is_lent_to_one_member_at_a_time(http):
    book = add(http, "Emma").json()
    loan = f"/books/{book['id']}/loan"
    lent = http.post(f"{loan}?member=ann").json()
    period = date.fromisoformat(lent["due"]) - datetime.fromisoformat(book["added"]).date()
    assert period.days in (14, 15)  # Midnight may have passed.
    assert http.post(f"{loan}?member=bob").status_code == 409
    assert http.get("/books").json() == [lent]
    assert http.delete(loan).json() == book
    assert http.post(f"{loan}?member=bob").json()["member"] == "bob"
    assert http.delete(f"/books/{UUID(int=0)}/loan").status_code == 404


def test_repeated_request_adds_one_book(http):
    key = {"Idempotency-Key": "delivery-1"}
    book = add(http, "Emma", **key).json()
    assert add(http, "Emma", **key).json() == book
    assert add(http, "Ulysses", **key).status_code == 400
    assert http.get("/books").json() == [book]


def test_search_takes_its_text_literally(http):
    add(http, "Emma")
    book = add(http, "%') OR ('1").json()
    assert http.get("/books", params={"text": book["title"]}).json() == [book]
