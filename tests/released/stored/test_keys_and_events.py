"""Tests the idempotency keys and the restored events of release 0.3.0, the first one that has them."""

import json

import pytest

from support.ports import free_addresses
from tests.released.release import data, python
from tests.released.stored.keyed_shop import PROGRAM

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("release", ["3016b68"])]


@pytest.fixture
def address():
    return f"127.0.0.1:{free_addresses(1)[1][1]}"


@pytest.fixture
def evaluate(address, tmp_path, monkeypatch):
    """Starts a node, and evaluates an expression in its process."""
    (tmp_path / "shop.py").write_text(PROGRAM)

    def evaluate(expression, *, seed=1, directory="data"):
        monkeypatch.setenv("PYTHONHASHSEED", str(seed))
        port = address.partition(":")[2]
        return json.loads(python("shop.py", port, directory, expression, cwd=tmp_path))

    return evaluate


def test_retry_matches_across_the_upgrade_and_for_other_hash_seeds(evaluate, release, tmp_path):
    data(tmp_path, release, "keys")
    first, count = json.loads((tmp_path / "expected.json").read_text())
    assert count == 4, "the release executes a call again if it cannot encode the error"
    for checkpoint in (tmp_path / "data").glob("*.checkpoint"):
        checkpoint.unlink()
    retried, replayed, new = evaluate("[*retries('old')], shop.counted.wait(), [*retries('new')]")
    assert (retried, replayed) == (first, count)
    assert "reused" not in first + new
    assert evaluate("[*retries('new')]", seed=2) == new


def test_only_a_restore_by_the_release_drops_its_events(evaluate, release, address, tmp_path):
    data(tmp_path, release, "events")
    words = "restore", "backup", "--data=by_new", "--id=1", f"--address={address}", "--write"
    python("-m", "totora.cli", *words, cwd=tmp_path)
    assert evaluate("first_event()", directory="by_old") == "compacted"
    assert evaluate("first_event()", directory="by_new") == 1
