"""The database needs no class of the application."""

import json
import subprocess
import sys
from dataclasses import dataclass
from typing import Annotated
from uuid import UUID

import msgspec
import pytest

from tests.machinery import probe
from totora import Table, Transactional, command
from totora.classes.store.containers.rows import Rows
from totora.classes.store.database import Database, StoredTable
from totora.machines import Objects
from totora.sim import World

APPLY = """
import json, sys
import msgspec
from totora.raft.core.batch import Batch, Kind
from totora.classes.store.changes import RowsWritten, TableCleared
from totora.classes.store.database import Database
from totora.classes.store.effects import EffectsReader, RowRange

sys.modules["tests"] = None
database, reader = Database({}), EffectsReader()
apply = {RowsWritten: database.write, TableCleared: database.clear, RowRange: database.replace}
for data in msgspec.msgpack.decode(sys.stdin.buffer.read()):
    calls = reader.read(Batch.parse(data)) or []
    for item in filter(None, [*reader.ranges, *calls]):
        for change in getattr(item, "changes", [item]):
            apply[type(change)](change) if type(change) in apply else list(database.change(change))
rows = {name: repr([*table.rows.spans()]) for (_, name), table in database.tables.items()}
print(json.dumps([rows, database.checksums()]))
"""


@dataclass
class Item:
    tags: set[str]


class Shop(Transactional):
    items: Table[tuple[str, UUID], Item]
    numbers: Table[Annotated[int, msgspec.Meta(ge=-9)], str]
    untouched: int = 7
    count: int

    @command
    def add(self, number: int) -> None:
        self.items["ab"[number % 2], UUID(int=number * 7 % 11 << 124)] = Item({"x", str(number)})
        if number == 3:
            self.numbers.clear()
        self.numbers[-number] = "x"
        self.numbers.pop(-5, None)
        self.count += 1


@pytest.mark.slow
def test_process_without_the_application_gets_the_rows_and_checksums_of_the_leader():
    machine = Objects([shop := Shop()])

    async def scenario(world):
        machine.bind(node := await world.hosts[1].start())
        await world.elected()
        for number in range(8):
            await shop.add(number)
        await world.sleep(5)
        log.extend(batch.data for batch in probe.raft(node).log.batches_from(1, 1 << 30))

    log = []
    World(1, size=1, machine=lambda: machine).run(scenario)
    output = subprocess.check_output([sys.executable, "-c", APPLY], input=msgspec.msgpack.encode(log))
    rows, checksums = json.loads(output)
    assert rows == {name: repr([*table.rows.spans()]) for (_, name), table in machine.database.tables.items()}
    assert checksums.items() <= machine.capture().verify_all().checksums.items()
    assert (len(checksums), len(shop.items), list(shop.numbers)) == (4, 8, [-7, -6, -4, -3])


def test_version_and_database_do_not_see_the_changes_of_each_other():
    table = StoredTable(Rows(), int)
    table.rows.put(1, b"first")
    version = Database({("Shop", "items"): table}).version()
    table.rows.put(1, b"applied")
    version[table].put(2, b"executed")
    assert [*table.rows.spans()] == [([1], [b"applied"])]
    assert [*version[table].spans()] == [([1, 2], [b"first", b"executed"])]
