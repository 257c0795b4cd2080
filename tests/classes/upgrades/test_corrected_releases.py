"""A release that was never in force can be corrected under the same version, which then waits for all members."""

from dataclasses import replace

import pytest

from tests.classes.upgrades.deployment import SETTINGS
from tests.classes.upgrades.edits import objects_of
from tests.classes.upgrades.releases import Site
from totora import Client, ConfigurationError, VersionTooNew
from totora.raft.client.diagnosis import diagnose

pytestmark = pytest.mark.release

FIRST = """
import enum
from dataclasses import dataclass
from totora import Since, Table, Transactional, command, evolved, query
from totora.objects import Dict

class Shop(Transactional):
    stock: Table[str, int]

    @command
    def add(self, sku: str) -> None:
        self.stock[sku] = self.stock.get(sku, 0) + 1

    @command
    def unused(self) -> None: ...

    @query
    def total(self) -> int:
        return sum(self.stock.values())
    # more

def objects():
    return [Shop()]
"""

SECOND = FIRST.replace(
    "# more", "@command(since=2)\n    def clear(self) -> None: self.stock.clear()\n    # more"
)


def method(signature, mark="since=2"):
    return SECOND.replace("# more", f"@command({mark})\n    def {signature} -> None: ...")


def parameter(declaration):
    return SECOND.replace(
        "@command\n    def add(self, sku: str)",
        f"@command(added={{'more': 2}})\n    def add(self, sku: str, more: {declaration})",
    )


def dictionary(kind):
    return SECOND.replace("[Shop()]", f"[Shop(), Since(2, Dict({kind}, 'flags'))]")


CORRECTIONS = {
    "another parameter": (method("drop(self, sku: str)"), method("drop(self, sku: str, why: str)")),
    "a further command": (SECOND, method("drop(self)")),
    "a command less": (method("drop(self)"), SECOND),
    "another type of an added parameter": (parameter("int = 0"), parameter("str = ''")),
    "no removal": (SECOND.replace("@command\n    def unused", "@command(removed=2)\n    def unused"), SECOND),
    "an object less": (dictionary("str"), SECOND),
    "other values of a new object": (dictionary("str"), dictionary("int")),
    "a command moves to the next version": (method("drop(self)"), method("drop(self)", "since=3")),
}


def row(declaration):
    """The rows of `ROWS` get a field."""
    name = declaration.partition(":")[0]
    marked = ROWS.replace("@dataclass", f"@evolved(added={{'{name}': 2}})\n@dataclass")
    return marked.replace("    count: int\n", f"    count: int\n    {declaration}\n")


ROWS = (
    FIRST.replace("class Shop", "@dataclass\nclass Row:\n    count: int\n\nclass Shop")
    .replace("Table[str, int]", "Table[str, Row]")
    .replace("self.stock[sku] = self.stock.get(sku, 0) + 1", "self.stock.setdefault(sku, Row(0)).count += 1")
    .replace("self.stock.values()", "row.count for row in self.stock.values()")
)

STORED_TYPES = {
    "another type of a field": (row("note: str = ''"), row("note: int = 0")),
    "another name of a field": (row("note: str = ''"), row("remark: str = ''")),
    "another type of an attribute": tuple(
        row("note: str = ''").replace("    stock:", f"    limit: {each}\n    stock:")
        for each in ("str = ''", "int = 0")
    ),
}


def run(scenario, first=FIRST, **settings):
    site = Site(settings=replace(SETTINGS, **settings))

    async def main(world):
        await site.start(first, 1, 2, 3)
        await world.elected()
        await site.objects[1][0].add("pear")
        await scenario(site)

    site.world.run(main)


def in_force(site):
    return {each.version_in_force for each in site.upgrades()}


@pytest.mark.parametrize("execute_on", ["leader", "all"])
@pytest.mark.parametrize("correction", CORRECTIONS)
def test_held_release_is_corrected_one_node_at_a_time(correction, execute_on):
    wrong, corrected = CORRECTIONS[correction]

    async def scenario(site):
        await site.roll(wrong, hold=True)
        for id in 1, 2:
            await site.roll(corrected, id, hold=True)
            await site.objects[id][0].add("pear")
            with pytest.raises(ConfigurationError, match="other commands in version 2"):
                await site.finalize(force=True)
        (problem,) = diagnose({each.id: each for each in site.statuses()})
        assert "version 2 has other commands on node 3 than on node 1" in problem
        await site.roll(corrected, 3, hold=True)
        assert [await site.objects[id][0].total() for id in (1, 2, 3)] == [3, 3, 3]
        await site.finalize()
        await site.objects[2][0].clear()
        assert not any(each.diverged for each in site.statuses())

    run(scenario, execute_on=execute_on)


@pytest.mark.parametrize("execute_on", ["leader", "all"])
@pytest.mark.parametrize("correction", STORED_TYPES)
def test_stored_types_of_a_held_release_are_corrected(correction, execute_on):
    """Another type under the same name is refused if snapshots have the former one. Going back removes it."""
    wrong, corrected = STORED_TYPES[correction]

    async def scenario(site):
        is_refused = "another type" in correction and execute_on == "all"
        sources = [wrong, ROWS, corrected] if is_refused else [wrong, corrected]
        for source in sources:
            if source is ROWS:
                with pytest.raises(ConfigurationError, match=r"was str and is now int.*go back to version 1"):
                    await site.start(corrected, 1, hold=True)
            for id in 1, 2, 3:
                await site.roll(source, id, hold=True)
                await site.objects[id][0].add("pear")
        await site.finalize()
        assert [await site.objects[id][0].total() for id in (1, 2, 3)] == [1 + 3 * len(sources)] * 3
        assert in_force(site) == {2}

    run(scenario, ROWS, execute_on=execute_on)


@pytest.mark.parametrize("transport", ["tcp", "udp"])
@pytest.mark.parametrize("correction", ["another parameter", "a command moves to the next version"])
def test_without_a_hold_the_version_waits_for_the_correction(correction, transport):
    wrong, corrected = CORRECTIONS[correction]

    async def scenario(site):
        await site.roll(wrong, 1)
        await site.roll(corrected, 2, 3)
        for id in 1, 2:
            await site.hosts[id].running.transfer(id)
            with pytest.raises(VersionTooNew):
                await site.objects[id][0].clear()
        assert in_force(site) == {1}
        await site.roll(corrected, 1)
        await site.objects[1][0].clear()

    run(scenario, transport=transport)


@pytest.mark.parametrize("correction", ["another parameter", "a command moves to the next version"])
@pytest.mark.parametrize("execute_on", ["leader", "all"])
def test_node_with_the_other_release_is_refused_once_the_version_is_in_force(correction, execute_on):
    other, released = reversed(CORRECTIONS[correction])

    async def scenario(site):
        await site.roll(released, hold=True)
        await site.hosts[3].stop()
        disk = site.hosts[3].disk.copy()
        await site.roll(released, 3, hold=True)
        await site.finalize()
        await site.hosts[3].stop()
        site.hosts[3].disk = disk
        await site.roll(other, 3)
        status = site.hosts[3].running.status()
        if execute_on == "leader":  # The catalog in the log decides.
            assert "cannot use the stored data" in status.unusable
        else:
            assert all("in version 2, which is in force" in peer.refused for peer in status.peers)
            assert status.upgrade.version_in_force == 1

    run(scenario, execute_on=execute_on)


def test_client_with_other_values_is_disconnected_when_their_version_comes_into_force():
    wrong, corrected = CORRECTIONS["other values of a new object"]

    async def scenario(site):
        await site.roll(corrected, hold=True)
        shop, added = objects = objects_of(wrong)
        ports = site.world.client_ports(site.world.fork())
        async with Client(site.world.addresses, objects=objects, ports=lambda: ports):
            await shop.add("pear")
            await site.finalize()
            await site.world.sleep(1)
            with pytest.raises(ConfigurationError, match="has values of type"):
                await added.objects[0].put("mode", "fast")

    run(scenario)


def with_addition(source):
    return source.replace("# more", "@command\n    def count(self) -> int: return len(self.stock)")


FLAGS = dictionary("str")
READY_MADE_OBJECTS = {
    "an object less": (FLAGS, with_addition(SECOND)),
    "a further object": (SECOND, with_addition(FLAGS)),
    "another name, and the addition is withdrawn": (with_addition(FLAGS), FLAGS.replace("flags", "modes")),
    "an object moves to the next version": (FLAGS, with_addition(FLAGS.replace("Since(2", "Since(3"))),
}


@pytest.mark.parametrize(
    ("correction", "transport"),
    [
        *((each, "tcp") for each in READY_MADE_OBJECTS),
        ("an object less", "udp"),
    ],
)
def test_correction_differs_in_a_ready_made_object_and_an_unmarked_addition(correction, transport):
    wrong, corrected = READY_MADE_OBJECTS[correction]

    async def scenario(site):
        await site.roll(wrong, 1)
        await site.roll(corrected, 2, 3)
        for id in 1, 2:
            await site.hosts[id].running.transfer(id)
            await site.objects[id][0].add("pear")
            with pytest.raises(VersionTooNew):
                await site.objects[id][0].clear()
        assert in_force(site) == {1}
        await site.roll(corrected, 1)
        assert [await site.objects[id][0].total() for id in (1, 2, 3)] == [3, 3, 3]
        await site.objects[1][0].clear()

    run(scenario, transport=transport)
