"""A release may encode its results and snapshots in another way. That shows neither a difference nor an agreement."""

import pytest

from tests.promises.kinds import MEMORY, Kind
from tests.promises.site import Site

WITHOUT_SNAPSHOTS = MEMORY.partition("    def snapshot")[0]
AS_TEXT = """
    def apply(self, amount: int) -> str:
        self.cents += price(amount)
        return f"{self.cents} cents"
"""


@pytest.fixture
def run(tmp_path, monkeypatch):
    return lambda source, scenario: Site(Kind(source), tmp_path, monkeypatch).run(scenario)


@pytest.mark.parametrize("rate", [1, 2])
def test_replay_with_another_type_of_result_is_not_reported_as_agreeing(run, rate):
    """The node cannot tell the harmless release from the other one."""

    async def scenario(site):
        await site.world.sleep(6)
        site.edit(rate, AS_TEXT)
        await site.deploy()
        for id in site.running:
            assert "from entry 3 on were executed again without a comparison" in site.node(id).status().why
            assert await site.probe(id) == 200
        assert {each["node"] for each in site.logged("replay_unverified")} == {1, 2, 3}
        await site.at[1].add(1)
        await site.world.sleep(6)
        await site.deploy()
        assert not site.problems()

    run(WITHOUT_SNAPSHOTS, scenario)


def test_equal_results_of_another_type_cause_no_warning(run):
    async def scenario(site):
        await site.world.sleep(6)
        site.edit(
            more=AS_TEXT.replace("-> str", "-> int | None").replace('f"{self.cents} cents"', "self.cents")
        )
        await site.deploy()
        assert not site.problems()

    run(WITHOUT_SNAPSHOTS, scenario)
