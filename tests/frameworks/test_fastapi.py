"""An application of FastAPI with a node in its lifespan, in tests of its own."""

from __future__ import annotations

from pathlib import Path

import pytest

from support.ports import free_addresses


def test_application_starts_again_in_the_next_test(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its objects are those of the module; each test begins with an empty state if it has a directory of its own."""
    from fastapi.testclient import TestClient  # Here, because it takes each run of any test almost a second.

    from examples.inventory_service import app

    monkeypatch.setenv("ID", "1")
    for folder, stock in ("one", 5), ("two", 5), ("one", 10):
        monkeypatch.setenv("NODES", f"1=127.0.0.1:{free_addresses(1)[1][1]}")
        monkeypatch.setenv("DATA", str(tmp_path / folder))
        with TestClient(app) as client:
            assert client.post("/pears?count=5").json() == stock
            assert client.delete("/pears?count=11").status_code == 409
            assert client.get("/pears").json() == stock


@pytest.mark.ci
def test_no_quorum_reports_request_had_no_effect(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The request waits for its whole timeout."""
    from fastapi.testclient import TestClient

    from examples.inventory_service import app

    monkeypatch.setenv("ID", "1")
    nodes = (f"{id}={host}:{port}" for id, (host, port) in free_addresses(2).items())
    monkeypatch.setenv("NODES", ",".join(nodes))
    monkeypatch.setenv("DATA", str(tmp_path))
    with TestClient(app) as client:
        answer = client.post("/pears?count=5")
    assert answer.status_code == 503
    assert answer.json()["had_no_effect"], answer.text
