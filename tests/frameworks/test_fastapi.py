"""The FastAPI example under its test client."""

from contextlib import closing

import pytest

from support.ports import free_addresses
from totora import Node


def test_each_test_has_an_empty_state():
    from fastapi.testclient import TestClient  # Here, because it takes each run of any test almost a second.

    from examples.inventory_service import app, service

    for _ in range(2):
        with service.testing(), TestClient(app) as client:
            assert client.post("/pears?count=5").json() == 5
            assert client.delete("/pears?count=11").status_code == 409
            assert client.get("/pears").json() == 5


@pytest.mark.ci
def test_request_without_majority_has_no_effect(monkeypatch):
    """The request waits for its whole timeout."""
    from fastapi.testclient import TestClient

    from examples.inventory_service import Inventory, app, service

    # The client sends it only once. If a retry were unanswered at the timeout, its outcome would be unknown.
    monkeypatch.setattr("totora.session.proposals.RETRY_NS", 10**12)
    monkeypatch.setattr("totora.aio.remote.connection.ATTEMPT_NS", 10**12)
    nodes = free_addresses(2)
    monkeypatch.setenv("TOTORA_NODES", "1={}:{}".format(*nodes[1]))
    with Node(1, nodes, objects=[Inventory()]), closing(service), TestClient(app) as client:
        answer = client.post("/pears?count=5")
    assert answer.status_code == 503
    assert answer.json()["had_no_effect"], answer.text
