"""A new member that builds an index reads no part of its snapshot meanwhile, but it is not reported as stuck."""

import asyncio
import threading

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.machinery import probe
from tests.machinery.nodes import QUICK
from tests.sqlite.words import Words
from totora import Node
from totora.raft.node.health import stalls
from totora.raft.node.health.program import ProgramState
from totora.sqlite.saving import snapshots

pytestmark = pytest.mark.slow

UNTIL_DONE = (
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i % 1000 OR NOT is_done()) "
    "SELECT count(*) FROM n"
)


def reports_program(node):
    return "totora_program_up" in [metric.name for metric in node.metrics()]


@pytest.mark.parametrize("hangs", [False, True], ids=["works", "hangs"])
def test_index_is_reported_only_if_sqlite_does_not_advance(tmp_path, monkeypatch, hangs):
    """A statement that runs until the test ends it stands for the index of a large table."""
    has_begun, is_done = threading.Event(), threading.Event()
    create, sample = snapshots._create, stalls.Stalls.sample
    reports = []

    def create_slowly(connection, definition):
        if not definition.has_rows:
            has_begun.set()
            connection.create_function("is_done", 0, lambda: is_done.wait(HANG_S if hangs else 0.001))
            connection.execute(UNTIL_DONE).fetchall()
        create(connection, definition)

    def note_sample(self, state):
        sample(self, state)
        if state.is_restoring and has_begun.is_set():
            reports.append(self.found)

    async def main():
        addresses, words, new_words = free_addresses(2), Words(), Words()
        first = Node(1, {1: addresses[1]}, machine=words, data_dir=tmp_path / "1", settings=QUICK)
        new = Node(2, addresses, machine=new_words, data_dir=tmp_path / "2", settings=QUICK, join=True)
        async with first:
            await words.add_portable_index()
            for word in ("'ann'", "'bob'"):
                await words.add(word)
                await first.snapshot()
            monkeypatch.setattr(snapshots, "_create", create_slowly)
            monkeypatch.setattr(stalls.Stalls, "sample", note_sample)
            async with new:
                probe.runtime(new).faults.program = ProgramState()
                assert reports_program(new)
                adding = asyncio.ensure_future(first.members.add(2, addresses[2], timeout_s=HANG_S))
                try:
                    await eventually("a stall would show", lambda: len(reports) > stalls.SAMPLES_MIN + 1)
                    assert any(reports) == hangs
                    assert not reports_program(new), "the command of `totora run` has to wait for the restore"
                finally:
                    is_done.set()
                    await adding
                assert await new_words.all.using(timeout_s=HANG_S)() == ["ann", "bob"]
                await eventually("the command could have started", lambda: reports_program(new))

    run(main())
