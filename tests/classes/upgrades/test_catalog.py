"""The catalog in the log, for edits and settings that `tests.classes.deploys` does not generate."""

import pytest

from tests.classes.upgrades.shop import ADDITIONS, ATTRIBUTE, LINES, OLD, Shops, run
from tests.classes.upgrades.transactional_edits import changed
from tests.machinery import probe
from totora import ConfigurationError, Unavailable

pytestmark = pytest.mark.release

AS_DICT = changed(OLD, {"rows: Table": "rows: dict"})
CLAMPED = changed(
    OLD, {LINES: LINES + "    def __post_init__(self): self.cents = min(self.cents, MOST)\nMOST = 999\n"}
)
TAGGED = changed(
    OLD,
    {
        ATTRIBUTE: ATTRIBUTE + "    tags: set[Line]\n",
        "    count: int = 1\n": "    count: int = 1\n    off: int = 0\n",
    },
)
LARGE = changed(OLD, {"cents=100": "cents=2**53 + 1"})


def database(cluster, id):
    return probe.objects(cluster.hosts[id].running).database


@pytest.mark.parametrize(
    ("first", "edit", "why"),
    [
        (AS_DICT, {"rows: dict[int": "rows: Table[str"}, "Shop.rows"),
        (CLAMPED, {"MOST = 999": "MOST = 9"}, "decoding changes it"),
        (LARGE, {"cents: int": "cents: float"}, "would round it"),
        (
            TAGGED,
            {"    off: int = 0\n": "", "@dataclass(f": "@evolved(removed={'off': 2})\n@dataclass(f"},
            "may become equal",
        ),
    ],
    ids=["other keys", "constant", "rounding", "merged members"],
)
def test_edit_is_refused_for_data_that_only_the_log_has(first, edit, why):
    async def scenario(cluster):
        await cluster.world.sleep(1)
        await cluster.kill()
        for _ in range(2):
            with pytest.raises(ConfigurationError, match=why):
                await cluster.start(changed(first, edit), 3)
        await cluster.start(first, 3)

    run(scenario, first)


def test_node_steps_aside_while_a_value_does_not_fit_its_release():
    strict = changed(CLAMPED, {"MOST = 999": "MOST = 150"})

    async def scenario(cluster):
        await cluster.start(strict, 2, 3)
        await cluster.lead(1)
        await cluster.shop().double(1)
        await cluster.world.sleep(1)
        await cluster.start(strict, 3)
        assert "Shop.rows[1]" in cluster.hosts[3].running.status().unusable
        with pytest.raises(Unavailable):
            await cluster.shop(3).view()
        await cluster.shop().drop(1)
        assert await cluster.agreed() == "({}, 11)"

    run(scenario, CLAMPED)


def test_canary_changes_neither_the_order_of_a_dictionary_nor_the_history():
    async def scenario(cluster):
        await cluster.start(changed(OLD, {"Events(Sold)": "Events(Sold, history=1)"}), 3)
        await cluster.lead(3)
        for id in 5, 0:
            await cluster.shop(3).sell(id)
        await cluster.start(AS_DICT, 3)
        assert await cluster.agreed() == "({1: 100, 5: 100, 0: 100}, 13)"
        assert (await anext(cluster.shop(3).sold.listen(0))).value.id == 1

    run(scenario, AS_DICT)


def test_canary_for_every_node_leaves_the_catalog_and_unknown_data():
    new = ADDITIONS["a table"]

    async def scenario(cluster):
        await cluster.start(new, 1, 2, 3)
        await cluster.lead(1)
        await cluster.start(OLD, 2)
        await cluster.switch("all", new, 3)
        await cluster.lead(3)
        await cluster.shop(3).use()
        await cluster.agreed()
        assert database(cluster, 2).checksums() == database(cluster, 3).checksums()
        await cluster.start(new, 1, 2)
        await cluster.agreed()
        assert (database(cluster, 2).catalog, await cluster.shop(2).is_used()) == (None, True)

    run(scenario)


def test_difference_from_before_the_catalog_is_reported():
    """As in release 0.5.0, one node has reset an attribute, and has given its checksum another name."""

    async def scenario(cluster):
        await cluster.switch(None, OLD, 1, 2)
        await cluster.lead(1)
        await cluster.shop().sell(2)
        await cluster.agreed()
        database(cluster, 2).tables["Shop", "total"].rows.put(0, bytes([10]))
        database(cluster, 2).equal_rows.forget(("Shop", "total"))
        await cluster.start(OLD, 3)
        await cluster.world.until(lambda: cluster.hosts[2].running.status().quarantined)
        assert "Shop.total" in cluster.hosts[2].running.status().diverged

    run(scenario, execute_on="all")


@pytest.mark.parametrize("hold", [False, True])
@pytest.mark.usefixtures("founded_by_a_majority")
def test_new_cluster_has_its_catalog_before_its_first_command_and_its_last_member(hold):
    async def scenario(world):
        await cluster.start(OLD, 1, 2, hold=hold)
        await cluster.shop().sell(1)
        assert database(cluster, 1).catalog

    (cluster := Shops()).world.run(scenario)
