"""Stored schemas in backups, and in directories that earlier releases open."""

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.machinery.backups import copied, restored
from tests.machinery.nodes import QUICK
from tests.released.release import RELEASES, programs, python
from totora import Baseline, ConfigurationError, Node, state_at
from totora.objects import Dict

pytestmark = pytest.mark.slow


def test_backup_has_the_types_of_values(tmp_path):
    nodes = free_addresses(1)

    async def scenario():
        async with Node(1, nodes, objects=[limits := Dict(str)], data_dir=tmp_path / "1", settings=QUICK):
            await limits.put("workers", "5")
            await copied(nodes, tmp_path)
        data_dir = restored(tmp_path, 1, nodes[1])
        with pytest.raises(ConfigurationError, match="was plain str and is now int"):
            await Node(1, nodes, objects=[Dict(int)], data_dir=data_dir, settings=QUICK).start()
        async with Node(1, nodes, objects=[limits := Dict(str)], data_dir=data_dir, settings=QUICK):
            assert await limits.get("workers") == "5"

    run(scenario())
    with pytest.raises(ConfigurationError, match=r"is at version 1 .* Baseline\(2\)"):
        state_at(tmp_path / "1", [Dict(str), Baseline(2)], 1)


PROGRAM = """
import asyncio, dataclasses, totora

{declaration}
@dataclasses.dataclass
class Row:
    {field}: int = 0

class Rows(totora.Replicated):
    rows: list[Row]

    @totora.command
    def add(self, row: Row) -> int:
        self.rows.append(row)
        return sum(each.{field} for each in self.rows)

async def main():
    settings = totora.Settings(request_timeout_s=60)
    async with totora.Node(1, {nodes}, objects=[rows := Rows()], data_dir="data", settings=settings) as node:
        await rows.add(Row(10))
        await node.snapshot()
        print("sum", await rows.add(Row(1)))

asyncio.run(main())
"""


@pytest.mark.parametrize("release", [*RELEASES[:-1], pytest.param(RELEASES[-1], marks=pytest.mark.required)])
def test_earlier_release_reads_renamed_fields(release, tmp_path):
    source, nodes = programs(tmp_path / "release", release) / "src", free_addresses(1)
    old = PROGRAM.format(declaration="", field="paid", nodes=nodes)
    new = PROGRAM.format(declaration="@totora.evolved(renamed={'cents': 'paid'})", field="cents", nodes=nodes)
    assert "sum 11" in python("-c", old, cwd=tmp_path, source=source)
    assert "sum 22" in python("-c", new, cwd=tmp_path)
    assert "sum 33" in python("-c", old, cwd=tmp_path, source=source)
