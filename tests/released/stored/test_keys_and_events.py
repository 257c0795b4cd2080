"""Tests the idempotency keys and the restored events of release 0.3.0, the first one that has them."""

import json

import pytest

from support.ports import free_addresses
from tests.released.release import data, python

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("release", ["3016b68"])]

PROGRAM = r"""
import json, logging, sys
from typing import Any
import msgspec
from totora import Compacted, Events, KeyReused, Node, Replicated, Client, Settings, command, query
from totora.objects import Dict, Queue, Set

class Point(msgspec.Struct, frozen=True):
    name: str

class Shop(Replicated):
    count: int
    changes = Events(int)

    @command
    def take(self, names: set[str], by_point: dict[Point, int], by_set: dict[frozenset[str], Any]) -> int:
        self.count += 1
        self.changes.emit(self.count)
        return self.count

    @command
    def fail(self) -> None:
        self.count += 1
        raise ValueError("\ud83d")

    @query
    def counted(self) -> int:
        return self.count

def retries(prefix):
    names = set("abcdefgh")
    calls = [
        (shop.take, names, {}, {}),
        (shop.take, set(), dict.fromkeys(map(Point, names), 1), {frozenset(names): {"a": 1.0}}),
        (values.put, "a", dict.fromkeys(names, names)),
        (members.add, frozenset(names)),
        (jobs.put, names),
    ]
    for number, (call, *arguments) in enumerate(calls):
        try:
            yield call.using(key=f"{prefix} {number}").wait(*arguments)
        except KeyReused:
            yield "reused"

def fail():
    try:
        shop.fail.using(key="fail").wait()
    except ValueError:
        return shop.counted.wait()

def first_event():
    try:
        return next(shop.changes.listen(0)).value
    except Compacted:
        return "compacted"

def as_release(source, expression):
    import os, subprocess
    words = [sys.executable, __file__, port, "client", expression]
    return json.loads(subprocess.check_output(words, env=os.environ | {"PYTHONPATH": source}))

def totora(*words):
    import subprocess
    subprocess.run([sys.executable, "-m", "totora.cli", *words], check=True, capture_output=True)

logging.disable()
port, data, expression = sys.argv[1:]
objects = shop, values, members, jobs = Shop(), Dict(dict[str, set[str]]), Set(frozenset[str]), Queue(set[str])
nodes, options = {1: ("127.0.0.1", int(port))}, dict(objects=objects, settings=Settings(request_timeout_s=100))
with Client(nodes, **options) if data == "client" else Node(1, nodes, data_dir=data, **options):
    print(json.dumps(eval(expression)))
"""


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
