"""Stored schemas in backups, and in directories of earlier releases."""

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.classes.node.stored_rows import PROGRAM, first_program
from tests.machinery.backups import copied, restored
from tests.machinery.nodes import QUICK
from tests.released.release import LIVE, RELEASES, data, programs, python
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


@pytest.mark.parametrize("release", [*RELEASES[:-1], pytest.param(RELEASES[-1], marks=pytest.mark.required)])
def test_field_is_renamed_in_the_data_of_a_release(release, tmp_path):
    """The first program has written the data. A release that can be gone back to reads the renamed field too."""
    data(tmp_path, release, "rows")
    nodes = free_addresses(1)
    new = PROGRAM.format(declaration="@totora.evolved(renamed={'cents': 'paid'})", field="cents", nodes=nodes)
    assert "sum 22" in python("-c", new, cwd=tmp_path)
    if release in LIVE:
        source = programs(tmp_path / "release", release) / "src"
        assert "sum 33" in python("-c", first_program(nodes), cwd=tmp_path, source=source)
