"""A call that arrives while a group runs joins it, within the limits of a group."""

import asyncio
import threading

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from totora import Node, Settings, SqliteMachine, command, query
from totora.sqlite.methods.data import GROUP_BYTES, RecordedData
from totora.sqlite.methods.proposer import Proposer

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("case", "group_count"), [("usual", 1), ("rolled back", 1), ("no room", 2), ("no time", 2)]
)
def test_call_joins_the_running_group(tmp_path, monkeypatch, case, group_count):
    begun, arrived, groups = threading.Event(), threading.Event(), []
    add, run_group = Proposer.add, RecordedData.run_group

    class Rows(SqliteMachine):
        tables = "CREATE TABLE t (v)"

        @command
        def add(self, size_bytes: int) -> int:
            begun.set()
            assert arrived.wait(HANG_S)
            return self.db.execute("INSERT INTO t VALUES (?)", (bytes(size_bytes),)).lastrowid

        @query
        def count(self) -> int:
            return self.db.execute("SELECT count(*) FROM t").fetchone()[0]

    def counted(data, group, conditions):
        if not group.spent:
            groups.append(group)
        elif case == "rolled back":  # The trial of a migration may come between the two jobs.
            data._store._discard()
        return run_group(data, group, conditions)

    monkeypatch.setattr(RecordedData, "run_group", counted)
    # Otherwise the second call would wait for a group of its own whenever the first one has been slow.
    monkeypatch.setattr("totora.sqlite.methods.data.RUN_NS", 1 << 62)
    monkeypatch.setattr("totora.sqlite.methods.proposer.RUN_NS", 0 if case == "no time" else 1 << 62)

    async def main():
        rows = Rows()
        settings = Settings(command_timeout_s=HANG_S)
        async with Node(1, free_addresses(1), machine=rows, data_dir=tmp_path, settings=settings):
            call = rows.add.using(timeout_s=HANG_S)
            first = asyncio.ensure_future(call(GROUP_BYTES if case == "no room" else 1))
            assert await asyncio.to_thread(begun.wait, HANG_S)
            monkeypatch.setattr(Proposer, "add", lambda *arguments: (add(*arguments), arrived.set()))
            assert await asyncio.gather(first, call(1)) == [1, 2]
            assert await rows.count.using(timeout_s=HANG_S)() == 2

    asyncio.run(main())
    assert len(groups) == group_count
