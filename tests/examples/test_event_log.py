"""The event log, with its member and its consumer in processes of their own."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

from support.ports import free_addresses
from support.waiting import eventually_in_thread
from tests.examples.test_examples import printed, running


def first_index(node) -> int:
    return max((int(line.split()[-1]) for line in node.lines if line.startswith("the log begins")), default=0)


@pytest.mark.ci
def test_consumer_resumes_and_the_log_is_trimmed(tmp_path):
    nodes = "1={}:{}".format(*free_addresses(1)[1])
    items = [f"{number} {'x' * 2_000}" for number in range(200)]
    member = ("examples.event_log", "node", nodes, "1", str(tmp_path / "data"))
    consumer = ("examples.event_log", "consume", nodes, str(tmp_path / "orders.db"))

    with running(tmp_path / "node", *member) as node:
        eventually_in_thread("it has a log", lambda: list(tmp_path.glob("data/*.log")))
        printed("examples.event_log", "order", nodes, *items[:100])
        with running(tmp_path / "first", *consumer) as first:
            first.says("handled order 50")
        # The consumer is away for three times `snapshot_bytes`.
        printed("examples.event_log", "order", nodes, *items[100:])
    with running(tmp_path / "restarted", *member) as node, running(tmp_path / "second", *consumer) as second:
        second.says("handled order 200")
        eventually_in_thread("most entries are deleted", lambda: first_index(node) > 120)
    with closing(sqlite3.connect(tmp_path / "orders.db")) as database:
        assert [item for (item,) in database.execute("SELECT item FROM orders ORDER BY log_index")] == items
