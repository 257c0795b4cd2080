"""The catalog also protects the values that only some releases know."""

import pytest

from tests.upgrades.shop import OLD, run
from tests.upgrades.transactional_edits import changed
from totora import ConfigurationError, InvalidRequest

pytestmark = pytest.mark.ci


def with_items(kind, fields):
    item = f"@dataclass(frozen=True)\nclass Item: {fields}\nShop.new = staticmethod(lambda *values: Item(*values))\n"
    return changed(
        OLD,
        {
            "import Locks": "import Dict, Set, Locks",
            "def objects": f"{item}def objects",
            "Locks()]": f"Locks(), {kind}(Item, 'items')]",
        },
    )


def put(cluster, kind, *values, **options):
    items, item = cluster.objects[3][-1], cluster.shop(3).new(*values)
    return items.add(item) if kind == "Set" else items.put(*["key"] * (kind == "Dict"), item, **options)


@pytest.mark.parametrize(("kind", "options"), [("Dict", {}), ("Queue", {}), ("Queue", {"delay_s": 9})])
def test_other_host_cannot_change_a_field_that_a_canary_has_put(kind, options):
    async def scenario(cluster):
        await cluster.lead(1)
        await cluster.start(with_items(kind, "count: int; paid: int = 0"), 3)
        await put(cluster, kind, 1, 70, **options)
        await cluster.shop(2).view()
        for other in "paid: str = ''", "paid: int = 8", "cents: int = 0":
            with pytest.raises(ConfigurationError, match="paid"):
                await cluster.start(with_items(kind, f"count: int; {other}"), 2)
        await cluster.start(with_items(kind, "count: int"), 2, 3)

    run(scenario, with_items(kind, "count: int"))


@pytest.mark.parametrize(
    ("kind", "leader", "fields", "value"),
    [
        ("Dict", 1, "count: int | float", 1.0),
        ("Dict", 3, "count: int | None; paid: int = 0", None),
        ("Set", 3, "count: int | None", None),
    ],
)
def test_wider_value_waits_for_all_members(kind, leader, fields, value):
    async def scenario(cluster):
        await cluster.start(with_items(kind, fields), 3)
        await cluster.lead(leader)
        await put(cluster, kind, 1)
        with pytest.raises(InvalidRequest, match=r"items\.count cannot be stored"):
            await put(cluster, kind, value)
        await cluster.start(with_items(kind, fields), 1, 2)
        await cluster.lead(1)
        await put(cluster, kind, value)

    run(scenario, with_items(kind, "count: int"))


def test_timer_runs_without_a_withdrawn_parameter():
    tip = {
        "double(self, id: int)": "double(self, id: int, tip: int = 0)",
        '"USE"': "Context(self).after(20, self.double, 1, 5)",
    }
    removal = {"evolved,": "Removed,", "Locks()]": "Locks(), Removed(2, 'Shop.double.tip')]"}

    async def scenario(cluster):
        await cluster.start(changed(OLD, tip), 3)
        await cluster.lead(3)
        await cluster.shop(3).use()
        await cluster.start(OLD, 3)
        await cluster.world.sleep(20)
        assert await cluster.shop().view() == "({1: 100}, 11)"
        await cluster.start(changed(OLD, removal), 1, 2, 3)
        assert await cluster.agreed() == "({1: 200}, 11)"

    run(scenario)
