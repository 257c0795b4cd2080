"""A node whose release cannot use the data leads only to pass on its log, and never executes or answers a call."""

import asyncio

import pytest

from tests.classes.upgrades.deployment import objects_of
from tests.classes.upgrades.shop import ADDITIONS, CLOSED, LINES, OLD, run
from tests.classes.upgrades.transactional_edits import changed
from totora import Client, InvalidRequest, RaftError, Unavailable, VersionTooNew
from totora.raft.node.health.handover import Handover
from totora.sim import Host

pytestmark = pytest.mark.release

LOOSE = changed(OLD, {'"USE"': "self.total += 100"})
STRICT = changed(
    LOOSE,
    {LINES: LINES + "    def __post_init__(self): assert self.cents < 150\n", "total += 1": "total -= 1"},
)
"""The total shows whether this release has executed a command or a timer."""


async def make_third_unusable(cluster, release=STRICT):
    await cluster.start(release, 3)
    await cluster.lead(1)
    await cluster.shop().double(1)
    await cluster.world.until(lambda: cluster.hosts[3].running.status().unusable)
    await cluster.world.sleep(0.1)
    cluster.world.log.clear()


def leaders(cluster):
    return [fields["node"] for *_, event, fields in cluster.world.log if event == "became_leader"]


def test_it_leaves_elections_and_transfers_to_the_others_until_it_can_use_the_data():
    async def scenario(cluster):
        await make_third_unusable(cluster)
        for is_killed in False, True, True, True, True, True:
            leader = await cluster.world.elected()
            if is_killed:
                leader.kill()
            await leader.stop()
            await cluster.world.elected_among(3 - leader.id, 3)
            assert 3 not in leaders(cluster)
            await cluster.start(LOOSE, leader.id)
            await cluster.world.sleep(2)
        with pytest.raises(RaftError, match="node 3 cannot use the stored data"):
            await cluster.lead(3)
        await cluster.shop().drop(1)
        await cluster.lead(3)
        assert leaders(cluster)[-1] == 3

    run(scenario, LOOSE)


@pytest.mark.parametrize("is_killed", [True, False], ids=["leader killed", "leader cut off"])
def test_it_passes_on_entries_that_only_it_has_and_executes_nothing(is_killed):
    async def scenario(cluster):
        await make_third_unusable(cluster)
        await cluster.hosts[2].stop()
        await cluster.shop().use_later()
        if is_killed:
            cluster.hosts[1].kill()
        else:
            cluster.world.isolate(1)
        await cluster.start(LOOSE, 2)
        await cluster.world.until(lambda: leaders(cluster))
        sale = asyncio.ensure_future(cluster.shop(2).sell(2))
        for call in cluster.shop(3).view, cluster.shop(3).use:
            with pytest.raises(Unavailable, match="cannot use the stored data"):
                await call()
        await sale
        await cluster.world.sleep(6)
        assert await cluster.shop(2).view() == "({1: 200, 2: 100}, 112)"
        assert leaders(cluster) == [3, 2]

    run(scenario, LOOSE)


NEWS = changed(STRICT, {"def is_used": "def news(self) -> int: return 1\n    @query\n    def is_used"})


async def ask_for_news(world, *ids):
    objects, ports = objects_of(NEWS), world.client_ports(world.fork())
    async with Client({id: world.addresses[id] for id in ids}, objects=objects, ports=lambda: ports):
        await objects[0].news.using(timeout_s=1)()


def test_query_that_only_it_understands_is_refused():
    async def scenario(cluster):
        await make_third_unusable(cluster, NEWS)
        with pytest.raises(InvalidRequest, match="node 3 understands the call, but cannot use"):
            await ask_for_news(cluster.world, 1, 2, 3)

    run(scenario, LOOSE)


def test_client_pauses_when_all_its_nodes_refuse_a_query(monkeypatch):
    async def scenario(cluster):
        await cluster.start(NEWS, 3)
        await cluster.lead(1)
        dials, network, connect = [], cluster.world.network, cluster.world.network.connect
        monkeypatch.setattr(network, "connect", lambda *args: (dials.append(args), connect(*args)))
        with pytest.raises(Unavailable, match="no such query"):
            await ask_for_news(cluster.world, 1, 2)
        assert 2 < len(dials) < 50

    run(scenario, LOOSE)


@pytest.mark.parametrize("is_unusable", [False, True])
def test_follower_learns_what_a_lost_report_has_said(is_unusable, monkeypatch):
    async def scenario(cluster):
        with monkeypatch.context() as patch:
            if not is_unusable:
                await make_third_unusable(cluster, NEWS)
            patch.setattr(Handover, "_report_to", lambda *_, **__: None)
            await (make_third_unusable(cluster, NEWS) if is_unusable else cluster.shop().drop(1))
            await cluster.world.sleep(2)
        await cluster.world.sleep(3)
        # With `Unavailable`, a client goes on to its next node.
        with pytest.raises(InvalidRequest if is_unusable else Unavailable):
            await ask_for_news(cluster.world, 2)

    run(scenario, LOOSE)


OTHER_ADDITIONS = {
    "field": {LINES: LINES + "    color: str = ''\n"},
    "command": {"def drop": "def wait(self) -> None: ...\n    @command\n    def drop"},
    "closed class": CLOSED,
    "version": {"@command\n    def drop": "@command(changed=2)\n    def drop"},
}


@pytest.mark.parametrize("edit", OTHER_ADDITIONS)
def test_additions_of_a_canary_do_not_exclude_a_majority_that_has_not_led(edit):
    async def scenario(cluster):
        world, canary = cluster.world, ADDITIONS["a field"]
        await cluster.lead(1)
        for id in 4, 5:
            world.addresses[id] = f"host-{id}", world.addresses[1][1]
            world.hosts[id] = host = Host(world, id)
            host.joins = True
            await cluster.start(OLD, id)
            await world.hosts[1].running.members.add(id, host.address)
        for id in 2, 3, 4:
            await cluster.start(changed(OLD, OTHER_ADDITIONS[edit]), id)
            await world.sleep(2)
        await cluster.start(canary, 5)
        await cluster.lead(5)
        await cluster.shop(5).sell(2)
        assert not any(each.unusable for each in cluster.statuses())
        with pytest.raises(VersionTooNew):
            await cluster.shop(5).use()
        await cluster.start(canary, 4)
        await world.sleep(2)
        await cluster.shop(5).use()

    run(scenario)


async def elect_canary(cluster, canary, other):
    await cluster.lead(1)
    # Node 1 gets the longest log, so that no other release leads.
    for id in 2, 3:
        await cluster.hosts[id].stop()
    with pytest.raises(RaftError):
        await cluster.shop(1).sell.using(timeout_s=0.1)(2)
    await cluster.start(canary, 1)
    await cluster.start(other, 2)
    await cluster.world.elected_among(1, 2)


@pytest.mark.parametrize("third", ["another release", "down", "the first release"])
def test_a_canary_adds_only_if_a_majority_is_known_to_stay_usable(third):
    async def scenario(cluster):
        canary, other = ADDITIONS["a field"], changed(OLD, OTHER_ADDITIONS["field"])
        await elect_canary(cluster, canary, other)
        if third != "down":
            await cluster.start(
                OLD if third == "the first release" else changed(OLD, OTHER_ADDITIONS["version"]), 3
            )
        await cluster.world.sleep(2)
        await cluster.shop(1).sell(3)
        assert bool(cluster.hosts[2].running.status().unusable) == (third == "the first release")
        await cluster.start(canary, 3)
        await cluster.world.sleep(2)
        await cluster.shop(1).use()

    run(scenario)


def test_new_queue_without_a_version_names_what_it_waits_for():
    canary = changed(OLD, {"Locks()]": "Locks(), Queue(str, 'news')]"})

    async def scenario(cluster):
        await elect_canary(cluster, canary, changed(OLD, OTHER_ADDITIONS["command"]))
        with pytest.raises(VersionTooNew, match=r"news\.put is new.* until more members run this release"):
            await cluster.objects[1][-1].put("early")
        await cluster.start(canary, 3)
        await cluster.world.sleep(2)
        assert await cluster.objects[1][-1].put("first") == 1

    run(scenario)


def test_puts_do_not_wait_for_additions_that_the_leader_may_not_make():
    first = changed(OLD, {"import Locks": "import Dict, Locks", "Locks()]": "Dict(Mail, 'drafts')]"})
    first += "Shop.Mail = Mail"
    canary = changed(first, {"class Mail:\n    id: int\n": "class Mail:\n    id: int\n    note: str = ''\n"})

    async def scenario(cluster):
        await elect_canary(cluster, canary, changed(first, OTHER_ADDITIONS["command"]))
        shop, mails, drafts = cluster.objects[1]
        plain, noted = shop.Mail(2), shop.Mail(3, "x")
        await drafts.put("key", plain)
        with pytest.raises(InvalidRequest, match="note cannot be stored"):
            await mails.put(noted)
        with pytest.raises(InvalidRequest, match="note cannot be stored"):
            await drafts.put("key", noted)
        await cluster.start(canary, 3)
        await cluster.world.sleep(2)
        await drafts.put("key", noted)
        await mails.put(noted)
        assert await drafts.get("key") == noted
        assert [(await mails.take()).value for _ in range(3)] == [shop.Mail(1), plain, noted]

    run(scenario, first)


def test_another_parameter_in_the_same_position_is_another_release():
    head = "def drop(self, id: int"
    canary, other = (changed(OLD, {head: f"{head}, {name}: str = ''"}) for name in ("note", "color"))
    # These programs have no files, so their fingerprints differ only if their bytecode does.
    canary = changed(canary, {'"USE"': "self.total += 100"})

    async def scenario(cluster):
        await elect_canary(cluster, canary, other)
        await cluster.world.sleep(2)
        assert not cluster.hosts[2].running.status().unusable
        await cluster.start(canary, 3)
        await cluster.world.until(lambda: cluster.hosts[2].running.status().unusable)

    run(scenario)
