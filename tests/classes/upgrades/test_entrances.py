"""A release gets one verdict, with one reason: at a start, at a join, while it runs, in `check_upgrade` and in the status."""

import re
from functools import cache

import pytest

from tests.classes.deploys.shortcuts import shortcuts
from tests.classes.upgrades.edits import objects_of
from tests.classes.upgrades.folders import saved
from tests.classes.upgrades.shop import ATTRIBUTE, GOLD, LINES, NOTE, OLD, Shops, run
from tests.classes.upgrades.transactional_edits import changed
from totora import ConfigurationError, check_upgrade
from totora.sim import Host

pytestmark = pytest.mark.release


def added(code):
    return {"\ndef objects": f"\n    {code}\n\ndef objects"}


FIRST = changed(
    OLD,
    {"evolved, query": "evolved, migration, query", "Locks, Queue": "Counter, Locks, Queue"},
    {"Mail:\n    id: int\n": "Mail:\n    id: int\n    urgent: int = 0\n"},
    {"class Tier": "@dataclass\nclass Wish:\n    gift: int = 0\n\nclass Tier"},
    added("@command\n    def note(self, wish: Wish) -> None: ..."),
)
LIMIT = {ATTRIBUTE: ATTRIBUTE + "    limit: int = 5\n"}
REFUND = added("@command\n    def refund(self, cents: int) -> None: ...")
MIGRATION = added("@migration(2)\n    def convert(self) -> None: ...")
COPY = {f"{name}: int = 0\n": f"{name}: int = 0\n    copy: int = 0\n" for name in ("urgent", "gift")}
LOGGED = changed(FIRST, NOTE, LIMIT, REFUND, COPY)
"""The cluster has run `FIRST`, and then this release."""

OTHER_PARAMETER = {"cents: int)": "cents: str)"}
EDITS = {
    "another type of an added parameter": (changed(LOGGED, OTHER_PARAMETER), "Shop.refund"),
    "the same with a version": (changed(LOGGED, OTHER_PARAMETER, MIGRATION), "Shop.refund"),
    "going back": (FIRST, None),
    "a wider enum": (changed(LOGGED, GOLD), None),
    "a migration": (changed(LOGGED, MIGRATION), None),
    "a further command": (changed(LOGGED, added("@command\n    def close(self) -> None: ...")), None),
    "going back with a version": (changed(FIRST, MIGRATION), "is missing"),
    "another type of an added field": (changed(LOGGED, {'note: str = ""': "note: int = 0"}), "note"),
    "another type of an added attribute": (changed(LOGGED, {"int = 5": "str = ''"}), "limit"),
    "another type in a job": (
        changed(LOGGED, {"urgent: int = 0\n    copy: int": "urgent: int = 0\n    copy: bool"}),
        "copy",
    ),
    "a renamed addition": (changed(LOGGED, {"refund": "repay"}), "Shop.refund"),
    "a removed command": (changed(LOGGED, {"@command\n    def drop": "def drop"}), "Shop.drop"),
    "a removed field": (changed(LOGGED, {LINES: ""}), "lines"),
    "a removed field of a job": (changed(LOGGED, {"    urgent: int = 0\n": ""}), "`urgent` was removed"),
    "a removed field of an argument": (changed(LOGGED, {"    gift: int = 0\n": ""}), "gift` was removed"),
    "a renamed attribute": (changed(LOGGED, {"tiers": "ranks"}), "tiers"),
    "a removed queue": (changed(LOGGED, {'Queue(Mail, "mails"), ': ""}), "mails"),
    "a stricter check": (
        changed(LOGGED, {"\nmails =": "    def __post_init__(self): assert self.cents < 150\n\nmails ="}),
        "rejects",
    ),
}
"""Each release, and a part of the reason for which it is refused."""


@cache
def disks():
    """Node 3 has missed the second release."""

    async def scenario(cluster):
        await cluster.lead(1)
        await cluster.hosts[3].stop()
        await cluster.start(LOGGED, 1, 2)
        await cluster.world.sleep(5)
        await cluster.shop().double(1)
        await cluster.world.sleep(1)
        await cluster.world.stop_all()
        found.extend(host.disk.copy() for host in cluster.hosts.values())

    found = []
    run(scenario, FIRST)
    return found


def reason(text):
    """The first conflict in a message."""
    return text and re.split(r"(?:of another type|another one here):[\s*]+", str(text))[-1].splitlines()[0]


def checked(source, disk, folder):
    folder.mkdir()
    try:
        check_upgrade(saved(disk, folder), objects_of(source))
    except ConfigurationError as error:
        return reason(error)
    return None


async def verdict(cluster, source, id):
    """That of the start, or else that of the status when the node has the whole log."""
    try:
        await cluster.start(source, id, hold=True)
    except ConfigurationError as error:
        return reason(error)
    host, first = cluster.hosts[id], cluster.hosts[1].running
    await cluster.shop().view()
    if host.joins and not host.is_member:
        await first.members.add(id, host.address, voter=False)
    last = first.status().commit_index
    await cluster.world.until(lambda: host.running.status().applied_index >= last)
    return reason(host.running.status().unusable)


@pytest.mark.parametrize("edit", EDITS)
def test_all_entrances_agree(edit, tmp_path):
    source, expected = EDITS[edit]
    cluster, found = Shops(disks()), {"check": checked(source, disks()[1], tmp_path / "check")}

    async def scenario(world):
        await world.sleep(600)  # The clocks of each world begin at the same time.
        await cluster.start(LOGGED, 1)
        found["start"] = await verdict(cluster, source, 2)
        assert await verdict(cluster, LOGGED, 2) is None
        found["later change"] = await verdict(cluster, source, 3)
        world.addresses[4] = "host-4", world.addresses[1][1]
        world.hosts[4] = Host(world, 4)
        world.hosts[4].joins = True
        found["join"] = await verdict(cluster, source, 4)
        assert found == dict.fromkeys(found, found["join"])
        assert expected in found["join"] if expected else found["join"] is None
        # What a node has run before must change no verdict.
        for id in 3, 4:
            with pytest.raises(ConfigurationError, match="'visits' is new"):
                await cluster.start(changed(LOGGED, {"Locks()]": "Locks(), Counter('visits')]"}), id)
            assert await verdict(cluster, LOGGED, id) is None

    with shortcuts():
        cluster.world.run(scenario)


def test_command_of_a_canary_that_has_never_led_can_be_corrected():
    async def scenario(cluster):
        await cluster.lead(1)
        for edit in OTHER_PARAMETER, {}:
            assert await verdict(cluster, changed(FIRST, REFUND, edit), 3) is None
        await cluster.shop(3).refund(5)

    run(scenario, FIRST)
