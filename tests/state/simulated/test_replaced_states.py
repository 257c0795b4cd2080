"""Ordinary deploys rotate their copies. These neither displace the states that an operator must check, nor wait for them."""

import pytest

from tests.promises.kinds import MEMORY, STORED, VARYING_SNAPSHOTS, Kind
from tests.promises.site import Site

pytestmark = pytest.mark.slow

SILENT = MEMORY.replace("self.cents if amount else 0", "10")
"""Its results show no difference."""


def files(site):
    """Those of node 3. The status names the same ones."""
    names = {name for name in site.hosts[3].disk.list() if name.endswith(".replaced")}
    assert {path.rpartition("/")[2] for path in site.node(3).status().replaced} == names
    return names


async def deploy_after_a_missed_command(site, edit, rate=1):
    count = len(site.logged("repaired"))
    await site.hosts[3].stop()
    await site.at[1].add(1)
    await site.world.sleep(7)
    site.edit(rate, f"\n    edit = {edit}\n")
    await site.start(3)
    await site.world.sleep(4)
    assert len(site.logged("repaired")) == count + 1


@pytest.mark.parametrize("cause", ["snapshot bytes", "missing evidence"])
def test_deploys_rotate_only_their_own_copies(cause, tmp_path, monkeypatch):
    monkeypatch.setattr("totora.state.replica.repairing.replaced.FILES_MAX", 3)

    async def scenario(site):
        for _ in range(3):
            await site.node(3).repair(1)
        kept = files(site)
        for edit in range(1, 6):
            await deploy_after_a_missed_command(site, edit)
            assert not site.problems()
            assert kept < files(site)
            assert len(files(site) - kept) == min(edit, 3)

    source = (
        SILENT + VARYING_SNAPSHOTS if cause == "snapshot bytes" else STORED.partition("    def content")[0]
    )
    Site(Kind(source), tmp_path, monkeypatch).run(scenario)


@pytest.mark.parametrize("source", [MEMORY, SILENT], ids=["by a result", "by a trial"])
def test_deploys_do_not_displace_a_contradicted_state(source, tmp_path, monkeypatch):
    async def scenario(site):
        await deploy_after_a_missed_command(site, 0, rate=2)
        assert site.node(3).status().unacknowledged
        kept = files(site)
        site.kind = Kind(source + VARYING_SNAPSHOTS)
        for edit in range(1, 5):
            await deploy_after_a_missed_command(site, edit)
        assert kept < files(site)
        assert len(files(site)) == 1 + 3

    Site(Kind(source), tmp_path, monkeypatch).run(scenario)
