"""A release may accept values that the previous one rejects. Nodes of the previous one keep following the leader."""

import asyncio

import pytest

from tests.classes.upgrades.deployment import WINDOW_S
from tests.classes.upgrades.edits import objects_of
from tests.classes.upgrades.shop import OLD, changed, run
from tests.machinery import probe
from totora import Client, DecodeFailed, Unavailable
from totora.classes.declaring.events import EncodedEvents

pytestmark = pytest.mark.release

CHECK = """
    def __post_init__(self):
        CHECKED.append(self.id)
        if self.id > LIMIT:
            raise ValueError("too large")
"""
REMIND = """    @command
    def remind(self, mail: Mail) -> None:
        pass

    @query
    def checked(self) -> list[int]:
        return CHECKED

    @query
    def view"""


def release(limit, statement="pass"):
    edits = {
        f"class {kind}:\n    id: int\n": f"class {kind}:\n    id: int\n{CHECK}" for kind in ("Sold", "Mail")
    }
    edits |= {"    @query\n    def view": REMIND, '"USE"': statement}
    return f"LIMIT, CHECKED = {limit}, []\n" + changed(OLD, edits)


@pytest.mark.parametrize(
    "statement",
    [
        "mails.put.direct(Mail(500))",
        "Context(self).after(3600, self.remind, Mail(500))",
    ],
    ids=["job", "timer"],
)
def test_follower_decodes_nothing_to_apply_save_or_restore(statement):
    async def scenario(cluster):
        await cluster.start(release(1000, statement), 3)
        await cluster.lead(3)
        await cluster.shop(3).use()
        await cluster.agreed()
        await cluster.hosts[1].running.snapshot()
        assert 500 not in await cluster.shop(1).checked()
        await cluster.start(release(100), 1)
        await cluster.shop(3).sell(2)
        await cluster.agreed()
        assert 500 not in await cluster.shop(1).checked()

    run(scenario, release(100))


def test_only_nodes_and_listeners_that_reject_an_event_get_errors():
    async def scenario(cluster):
        await cluster.start(release(1000, "self.sold.emit(Sold(500))"), 3)
        await cluster.lead(3)
        await cluster.shop(3).use()
        await cluster.shop(3).sell(2)
        with pytest.raises(Unavailable, match="too large"):
            await cluster.shop(1).view()
        ports, objects = cluster.world.client_ports(cluster.world.fork()), objects_of(release(100))
        async with asyncio.timeout(60), Client(cluster.world.addresses, objects=objects, ports=lambda: ports):
            old = objects[0].sold.listen(0)
            first = await anext(old)
            with pytest.raises(DecodeFailed, match="another type"):
                await anext(old)
            assert (await anext(objects[0].sold.listen(first.position + 1))).value.id == 2
        await cluster.start(release(1000), 1)
        assert (await anext(cluster.shop(1).sold.listen(first.position))).value.id == 500

    run(scenario, release(100))


def test_checksums_cover_the_bytes_of_events():
    async def scenario(cluster):
        await cluster.lead(1)
        await cluster.start(OLD, 2)
        shop = cluster.shop(2)
        await shop.view()
        kept = type(shop).sold.kept(probe.applier(cluster.hosts[2].running).local.objects.objects["Shop"])
        assert isinstance(kept, EncodedEvents)
        kept[0] = kept[0][:-1] + b"\x09"
        await cluster.shop(1).sell(2)
        await cluster.world.sleep(3 * WINDOW_S)
        assert "sold" in cluster.statuses()[1].diverged

    run(scenario)
