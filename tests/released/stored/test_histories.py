"""A cluster of release 0.5.0 is upgraded with its unchanged program, whatever deploys that release has accepted."""

import msgspec
import pytest

from tests.classes.upgrades.shop import Shops
from tests.machinery.simulated.releases import logged
from tests.released.histories import ALL, HISTORIES
from tests.released.release import data

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("release", ["677a92c"])]


def upgrade(name, release, folder, scenario):
    data(folder, release, "histories")
    disks = msgspec.msgpack.decode((folder / name).read_bytes())
    cluster = Shops()
    for host, files in zip(cluster.hosts.values(), disks, strict=True):
        for file_name, content in files.items():
            (file := host.disk.open(file_name, create=True)).pwrite([content], 0)
            file.close()

    async def main(world):
        await world.sleep(600)  # The clocks of each world begin at the same time.
        await cluster.start(HISTORIES[name][-1][0], *ALL)
        await world.sleep(20)
        await scenario(cluster)

    cluster.world.run(main)


def test_replicas_that_differ_are_reported(release, tmp_path):
    async def scenario(cluster):
        assert "Shop.limit" in cluster.hosts[2].running.status().diverged
        await cluster.hosts[2].running.repair()
        await cluster.world.sleep(20)
        assert logged(cluster.world, "catalog_stored")
        assert [await cluster.shop(id).is_used() for id in ALL] == [True] * 3

    upgrade("split", release, tmp_path, scenario)


@pytest.mark.parametrize("name", list(HISTORIES)[1:])
def test_unchanged_program_gets_a_catalog_and_loses_nothing(name, release, tmp_path):
    (first, _), *_, (last, _) = HISTORIES[name]

    async def scenario(cluster):
        assert logged(cluster.world, "catalog_stored")
        await cluster.start(last, 3)
        await cluster.shop(3).sell(2)
        if name.endswith("taken back"):
            await cluster.start(first, *ALL)
            assert await cluster.shop().is_used()
        assert await cluster.agreed() == "({1: 100, 2: 100}, 12)"

    upgrade(name, release, tmp_path, scenario)
