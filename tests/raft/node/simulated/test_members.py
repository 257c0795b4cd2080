"""Tests of membership changes with the production node in virtual time: members join, leave, move and are replaced."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from itertools import combinations

import pytest

from tests.machinery import probe
from tests.machinery.simulated.clients import client_of
from totora.config import Settings
from totora.errors import (
    AlreadyInEffect,
    ChangeFailed,
    InvalidRequest,
    OutcomeUnknown,
    RaftError,
    Unavailable,
)
from totora.offline.rescue import rescue
from totora.raft.client.diagnosis import diagnose
from totora.raft.core.configuration import Wanted
from totora.sim.env.disk import MemoryDisk
from totora.sim.world import PORT, Host, World
from totora.types import Membership

TCP = Settings(segment_bytes=64 << 10)
UDP = Settings(segment_bytes=64 << 10, transport="udp")
BOTH = pytest.mark.parametrize("settings", [TCP, UDP], ids=["tcp", "udp"])

STALL_MAX_S = 0.5
"""The maximum interruption of appends while members change."""


def play[R](scenario: Callable[[World], Awaitable[R]], seed: int = 1, **options: object) -> R:
    return World(seed, **options).run(scenario)  # type: ignore[arg-type]


def roles(membership: Membership) -> dict[int, str]:
    return {member.id: member.role for member in membership.members}


async def values(host: Host) -> list[str]:
    return [entry.value async for entry in host.running.entries()]


async def add(world: World, by: int, id: int, *, voter: bool = True) -> Membership:
    return await world.hosts[by].running.members.add(id, world.addresses[id], voter=voter, timeout_s=30)


class Appends:
    """A client that appends one entry after the other through any member, and records the duration of each append."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.acknowledged: list[str] = []
        self.longest_s = 0.0
        self._ends = False
        self._task = world.task(self._run())

    async def _run(self) -> None:
        number = 0
        while not self._ends:
            here = [host for host in self.world.hosts.values() if host.is_member]
            host, began_ns = here[number % len(here)], self.world.loop.now_ns
            await host.running.propose(f"entry {number}")
            self.longest_s = max(self.longest_s, (self.world.loop.now_ns - began_ns) / 1e9)
            self.acknowledged.append(f"entry {number}")
            number += 1
            await self.world.sleep(0.002)

    async def end(self) -> None:
        self._ends = True
        await self._task


@pytest.mark.slow
@BOTH
def test_grow_replace_and_shrink_under_load(settings: Settings) -> None:
    """Every original member is replaced. No acknowledged entry is lost, and appends are never interrupted for long."""

    async def scenario(world: World) -> None:
        await world.start_all()
        await world.elected_among(1)
        appends = Appends(world)
        for id in (2, 3, 4, 5):
            assert roles(await add(world, 1, id))[id] == "voter"
            await world.sleep(0.05)
        for old, new in zip((1, 2, 3, 4, 5), (6, 7, 8, 9, 10), strict=True):
            members = world.hosts[new - 1 if old > 1 else 5].running.members
            after = await members.replace(old, new, world.addresses[new], timeout_s=30)
            assert roles(after)[new] == "voter"
            assert old not in roles(after)
            await world.sleep(0.05)
        await world.hosts[10].running.members.remove(6, timeout_s=30)
        after = await world.hosts[10].running.members.remove(7, timeout_s=30)
        assert roles(after) == {8: "voter", 9: "voter", 10: "voter"}
        await appends.end()
        assert len(appends.acknowledged) > 100
        for id in (8, 9, 10):
            assert await values(world.hosts[id]) == appends.acknowledged
        assert appends.longest_s <= STALL_MAX_S, f"appends stopped for {appends.longest_s:.3f} s"
        await world.stop_all()

    play(scenario, size=1, joiners=9, settings=settings)


@pytest.mark.slow
@BOTH
def test_node_that_was_added_serves_and_counts(settings: Settings) -> None:
    """The node answers requests, and the cluster works with it when another node is stopped."""

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected_among(1, 2, 3)
        await leader.running.propose("before")
        status = world.hosts[4].running.status()
        assert (status.member, status.why) == (None, "node 4 waits to be added to a cluster")
        with pytest.raises(Unavailable, match="node 4 waits to be added to a cluster"):
            await world.hosts[4].running.propose("x", timeout_s=1)
        assert roles(await add(world, 2, 4)) == dict.fromkeys((1, 2, 3, 4), "voter")
        await world.hosts[4].running.propose("through the new one")
        assert await values(world.hosts[4]) == ["before", "through the new one"]
        await world.until(lambda: world.hosts[4].running.status().member == "voter")
        leader.kill()
        await world.until(lambda: world.leader() is not None)
        await world.hosts[4].running.propose("without the leader")
        await world.stop_all()

    play(scenario, joiners=1, settings=settings)


@pytest.mark.slow
@BOTH
def test_removed_node_reports_removal_and_does_not_disrupt(settings: Settings) -> None:
    """This also applies after a restart. The node can be added again."""

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected_among(1, 2, 3)
        gone = next(host for host in world.hosts.values() if host is not leader)
        after = await gone.running.members.remove(gone.id)
        assert gone.id not in roles(after)
        message = f"node {gone.id} was removed from the cluster: stop it, or add it again"
        await world.until(lambda: gone.running.status().why == message)
        assert gone.running.status().member is None
        await world.sleep(
            3
        )  # Until a link over UDP times out, a request may still be sent, with an unknown outcome.
        with pytest.raises(Unavailable, match="was removed from the cluster"):
            await gone.running.propose("x", timeout_s=1)
        term = leader.running.status().term
        await gone.stop()
        await gone.start()
        assert gone.running.status().why == message
        await world.sleep(10)
        assert (leader.role, leader.running.status().term) == ("leader", term)
        assert roles(await add(world, leader.id, gone.id))[gone.id] == "voter"
        await gone.running.propose("back")
        await world.stop_all()

    play(scenario, settings=settings)


@pytest.mark.slow
@pytest.mark.parametrize("leads", [False, True])
@pytest.mark.parametrize("dies", [False, True])
def test_removed_node_opens_no_connections(leads: bool, dies: bool) -> None:
    """This applies to every role and also after `kill -9`, because the node has stored that it was removed."""

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected_among(1, 2, 3)
        gone = next(host for host in world.hosts.values() if (host is leader) == leads)
        other = next(host for host in world.hosts.values() if host is not gone)
        await other.running.members.remove(gone.id)
        await world.sleep(3)
        if dies:
            gone.kill()
            await gone.start()
        links = probe.links(gone.running)
        dialled = links.counters.dialled
        await world.sleep(30)
        assert links.counters.dialled == dialled
        assert gone.running.status().peers == ()
        assert (gone.role, gone.running.status().member) == ("follower", None)
        await world.stop_all()

    play(scenario)


@pytest.mark.slow
def test_returning_member_accepts_unknown_leader() -> None:
    """All other members were replaced in the meantime.

    The node accepts the log from a leader that it does not know (thesis 4.1).
    """

    async def scenario(world: World) -> None:
        await world.start_all()
        await world.elected_among(1, 2, 3)
        world.hosts[3].kill()
        for id in (4, 5, 6):
            await add(world, 2, id)
        for id in (1, 2):
            await world.hosts[5].running.members.remove(id)
            await world.hosts[id].stop()
        await world.hosts[5].running.propose("among strangers")
        await world.hosts[3].start()
        await world.until(lambda: world.hosts[3].running.status().member == "voter")
        await world.until(lambda: world.hosts[3].running.status().leader in (4, 5, 6))
        assert await values(world.hosts[3]) == ["among strangers"]
        await world.stop_all()

    play(scenario, joiners=3)


@BOTH
def test_wiped_node_is_removed_and_readded(settings: Settings) -> None:
    """While the id is a member, the status names the remedy. After its removal it can be added as a new node.

    In the second round the members have changed before, so the empty node accepts the others, and they refuse it.
    """

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected_among(1, 2, 3)
        await leader.running.propose("kept")
        lost = next(host for host in world.hosts.values() if host is not leader)
        for _ in range(2):
            lost.kill()
            lost.wipe()
            lost.joins = True
            await lost.start()
            await world.sleep(10)
            problems = diagnose({id: host.running.status() for id, host in world.hosts.items()})
            assert settings is UDP or any("remove the member and add it again" in each for each in problems)
            assert f"cannot lose another voter: remove node {lost.id} " in problems[-1]
            await leader.running.members.remove(lost.id)
            assert roles(await add(world, leader.id, lost.id))[lost.id] == "voter"
            assert await values(lost) == ["kept"]
        await world.stop_all()

    play(scenario, settings=settings)


@pytest.mark.slow
@BOTH
def test_member_moves_to_another_address(settings: Settings) -> None:
    """The id and the data stay the same. Nodes that learn of the change later read the address from the log."""

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected_among(1, 2, 3)
        moving = next(host for host in world.hosts.values() if host is not leader)
        await leader.running.propose("before")
        await moving.stop()
        world.addresses[moving.id] = moving.name, PORT + 5
        after = await leader.running.members.add(moving.id, (moving.name, PORT + 5))
        assert {m.id: m.port for m in after.members}[moving.id] == PORT + 5
        await moving.start()
        await moving.running.propose("after")
        assert await values(moving) == ["before", "after"]
        await world.stop_all()

    play(scenario, settings=settings)


@BOTH
def test_correct_lists_work_although_wrong_addresses_are_stored(settings: Settings) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected_among(1, 2, 3)
        await leader.running.members.move({id: (host.name, PORT + 5) for id, host in world.hosts.items()})
        await world.sleep(0.5)
        for one, other in combinations(world.hosts.values(), 2):
            world.network.reset(one.name, other.name)
        world.network.partition(*([host.name] for host in world.hosts.values()))
        await world.sleep(3)
        world.network.heal_all()
        for host in world.hosts.values():
            await host.running.propose("after", timeout_s=30)
        await world.stop_all()

    play(scenario, settings=settings)


def test_advertised_address_is_used() -> None:
    """The other nodes do not know its new address. With TCP, the node reports its address when it connects."""

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected_among(1, 2, 3)
        moving = next(host for host in world.hosts.values() if host is not leader)
        await moving.stop()
        world.addresses[moving.id] = moving.name, PORT + 5
        await moving.start()
        await moving.running.propose("after")
        await world.stop_all()

    play(scenario)


def test_list_mismatch_fails_only_before_bootstrap() -> None:
    """Afterwards the list only provides addresses, and the log defines the members."""

    async def scenario(world: World) -> None:
        everyone = dict(world.nodes)
        del world.nodes[3]
        await world.hosts[1].start()
        await world.hosts[1].stop()
        world.nodes = everyone
        with pytest.raises(RaftError, match="was started with nodes 1, 2, now nodes are 1, 2, 3"):
            await world.hosts[1].start()
        world.hosts[1].disk = MemoryDisk("/host-1")
        await world.start_all()
        await world.hosts[1].running.propose("x")
        await world.hosts[1].stop()
        del world.nodes[3]
        await world.hosts[1].start()
        await world.hosts[1].running.propose("y")
        assert set(roles(await world.hosts[1].running.members.list())) == {1, 2, 3}
        await world.stop_all()

    play(scenario)


def test_invalid_change_is_reported() -> None:
    """Each invalid request gets its own error, and the members do not change."""

    async def scenario(world: World) -> None:
        await world.start_all()
        await world.elected_among(1, 2, 3)
        members = world.hosts[2].running.members
        with pytest.raises(InvalidRequest, match="a node's id is a positive whole number, not 0"):
            await members.remove(0)
        with pytest.raises(InvalidRequest, match="a node's id is a positive whole number, not '3'"):
            await members.promote("3")  # type: ignore[arg-type]
        with pytest.raises(InvalidRequest, match="node 4 needs a host and a port"):
            await members.add(4, ("", 7000))
        with pytest.raises(InvalidRequest, match="node 4 needs a host and a port"):
            await members.add(4, ("host", 70_000))
        with pytest.raises(InvalidRequest, match="an address is"):
            await members.add(4, 7000)  # type: ignore[arg-type]
        with pytest.raises(InvalidRequest, match="add takes Wanted objects, not 4"):
            await members.change([4])  # type: ignore[list-item]
        with pytest.raises(InvalidRequest, match="node 4 needs a host and a port"):
            await members.change([Wanted(4, "host")])
        with pytest.raises(InvalidRequest, match="move takes addresses by id"):
            await members.move([1, 2])  # type: ignore[arg-type]
        with pytest.raises(ChangeFailed, match="node 9 is not a member") as failed:
            await members.remove(9)
        assert failed.value.why == "node 9 is not a member"
        with pytest.raises(ChangeFailed, match="node 2 votes already"):
            await members.promote(2)
        assert (await members.list()).version == 0
        await world.stop_all()

    play(scenario)


@pytest.mark.slow
def test_absent_node_stays_learner() -> None:
    """The error contains the reason and the remedy. The node can be promoted when it is running."""

    async def scenario(world: World) -> None:
        for id in (1, 2, 3):
            await world.hosts[id].start()
        await world.elected_among(1, 2, 3)
        with pytest.raises(OutcomeUnknown, match="list them before you try again"):
            await world.hosts[1].running.members.add(4, world.addresses[4], timeout_s=2)
        assert (await world.hosts[1].running.members.list()).is_changing
        with pytest.raises(ChangeFailed, match="another change is under way: node 4 is catching up"):
            await world.hosts[2].running.members.remove(1)
        await world.until(lambda: world.hosts[1].running.status().peers[-1].member == "learner")
        assert not (await world.hosts[1].running.members.list()).is_changing
        await world.hosts[4].start()
        after = await world.hosts[1].running.members.promote(4, timeout_s=30)
        assert roles(after)[4] == "voter"
        await world.stop_all()

    play(scenario, joiners=1)


@pytest.mark.slow
def test_removing_absent_node_cancels_change() -> None:
    """Any node accepts the removal. The client that added the node gets an error, and the next change need not wait."""

    async def scenario(world: World) -> None:
        for id in (1, 2, 3, 5):
            await world.hosts[id].start()
        await world.elected_among(1, 2, 3)
        adding = world.loop.create_task(add(world, 1, 4))
        await world.sleep(1)
        assert 4 not in roles(await world.hosts[2].running.members.remove(4))
        with pytest.raises(ChangeFailed, match="node 4 is removed instead"):
            await adding
        assert roles(await add(world, 3, 5)) == dict.fromkeys((1, 2, 3, 5), "voter")
        await world.stop_all()

    play(scenario, joiners=2)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_removal_across_leader_change_keeps_quorum(seed: int) -> None:
    """The leader crashes while a follower is about to be removed.

    The next leader gets the request before it has contact to any other node.
    """

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected_among(1, 2, 3)
        asked, removed = (host for host in world.hosts.values() if host is not leader)
        leader.kill()
        with pytest.raises(
            ChangeFailed, match=f"node {leader.id} does not answer, and without it the voters"
        ):
            await asked.running.members.change(remove=[removed.id], timeout_s=30)
        await asked.running.propose("x", timeout_s=30)
        await world.stop_all()

    play(scenario, seed)


def test_change_survives_leader_failure() -> None:
    """The leader crashes while the new node catches up. The client gets the response from the next leader."""

    async def scenario(world: World) -> None:
        for id in (1, 2, 3):
            await world.hosts[id].start()
        leader = await world.elected_among(1, 2, 3)
        other = next(host for host in world.hosts.values() if host is not leader and host.up)
        asked = world.loop.create_task(other.running.members.add(4, world.addresses[4], timeout_s=60))
        await world.until(lambda: leader.running.status().peers[-1].member == "joining")
        leader.kill()
        await world.hosts[4].start()
        after = await asked
        assert roles(after)[4] == "voter"
        assert after.version == 1
        await world.stop_all()

    play(scenario, joiners=1)


@pytest.mark.slow
def test_client_changes_the_members_through_any_node() -> None:
    """The client skips nodes that are down, also during a change."""

    async def scenario(world: World) -> None:
        await world.start_all()
        await world.elected_among(1, 2, 3)
        async with client_of(world, 2, 3) as client:
            world.hosts[2].kill()
            after = await client.members.replace(2, 4, world.addresses[4], timeout_s=30)
            assert roles(after) == dict.fromkeys((1, 3, 4), "voter")
            with pytest.raises(ChangeFailed, match="node 2 is not a member"):
                await client.members.remove(2)
            world.hosts[3].kill()
            with pytest.raises(Unavailable):
                await client.members.list(timeout_s=2)
        await world.stop_all()

    play(scenario, joiners=1)


def test_wrong_advertised_address_falls_back() -> None:
    """The list of the node contains a wrong address for itself. The other nodes return to the address in their own list."""

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected_among(1, 2, 3)
        lost = next(host for host in world.hosts.values() if host is not leader)
        await lost.stop()
        right = world.addresses[lost.id]
        world.addresses[lost.id] = right[0], PORT + 9
        lost.bind = right
        await lost.start()
        await lost.running.propose("it is linked all the same")
        await world.stop_all()

    play(scenario)


@pytest.mark.slow
def test_cluster_that_was_rescued_grows_again() -> None:
    """The new nodes receive a log that begins in the original cluster. They accept it as the log of the rescued cluster."""

    async def scenario(world: World) -> None:
        for id in (1, 2, 3):
            await world.hosts[id].start()
        leader = await world.elected_among(1, 2, 3)
        sent = [f"{number} " + "x" * 60_000 for number in range(60)]
        for value in sent:
            await leader.running.propose(value)
        for id in (1, 2, 3):
            await world.hosts[id].stop()
        rescue(leader.disk, world.fork(), 1 << 20, 0)
        await leader.start()
        await world.until(lambda: leader.role == "leader")
        for id in (4, 5):
            await world.hosts[id].start()
            assert roles(await add(world, leader.id, id))[id] == "voter"
        assert await values(world.hosts[5]) == sent
        await world.stop_all()

    play(scenario, joiners=2, settings=Settings(segment_bytes=256 << 10))


@pytest.mark.slow
@BOTH
@pytest.mark.parametrize("entrance", ["leader", "follower", "client"])
def test_change_in_effect_has_its_own_error_or_succeeds(entrance: str, settings: Settings) -> None:
    async def repeat_each(world: World, members) -> None:
        for change, arguments, options in (
            (members.add, (4, world.addresses[4]), {"voter": False}),
            (members.move, ({4: ("elsewhere", 1), 1: world.addresses[1]},), {}),
            (members.move, ({4: world.addresses[4]},), {}),
            (members.promote, (4,), {}),
            (members.demote, (4,), {}),
            (members.add, (4, world.addresses[4]), {}),
            (members.replace, (4, 5, world.addresses[5]), {}),
            (members.remove, (5,), {}),
            (members.lease, (0.5,), {}),
        ):
            version = (await members.list()).version
            after = await change(*arguments, **options, if_needed=True, timeout_s=30)
            assert after.version == version + 1
            with pytest.raises(AlreadyInEffect):
                await change(*arguments, **options)
            again = await change(*arguments, **options, if_needed=True)
            assert (again.version, roles(again)) == (after.version, roles(after))

    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected_among(1, 2, 3)
        if entrance == "client":
            async with client_of(world, 1, 2, 3) as client:
                await repeat_each(world, client.members)
        else:
            host = leader if entrance == "leader" else world.hosts[leader.id % 3 + 1]
            await repeat_each(world, host.running.members)
        await world.stop_all()

    play(scenario, joiners=2, settings=settings)


@pytest.mark.slow
def test_only_what_is_as_requested_counts_as_in_effect() -> None:
    """Node 4 never starts, so it is catching up. That does not concern a request for another member."""

    async def scenario(world: World) -> None:
        for id in (1, 2, 3):
            await world.hosts[id].start()
        members = (await world.elected_among(1, 2, 3)).running.members
        with pytest.raises(OutcomeUnknown):
            await members.add(4, world.addresses[4], timeout_s=1)
        with pytest.raises(OutcomeUnknown):
            await members.add(4, world.addresses[4], if_needed=True, timeout_s=1)
        for change in (
            members.add(4, world.addresses[4], voter=False, if_needed=True),
            members.add(2, world.addresses[2], voter=False, if_needed=True),
            members.add(2, ("elsewhere", 1), if_needed=True),
            members.replace(3, 2, world.addresses[2], if_needed=True),
            members.move({9: ("elsewhere", 1)}, if_needed=True),
            members.change(if_needed=True),
        ):
            with pytest.raises(ChangeFailed) as failed:
                await change
            assert type(failed.value) is ChangeFailed
        assert (await members.add(2, world.addresses[2], if_needed=True)).is_changing
        await world.stop_all()

    play(scenario, joiners=1)


def test_change_that_is_only_appended_is_not_in_effect() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected_among(1, 2, 3)
        members = leader.running.members
        await world.sleep(1)
        # The followers still confirm reads, but store nothing.
        for host in world.hosts.values():
            if host is not leader:
                host.writer.stall()
        adding = world.task(members.add(4, world.addresses[4], voter=False))
        await world.until(lambda: leader.raft.configuration.member(4))
        with pytest.raises(OutcomeUnknown):
            await members.change([Wanted(4, voter=False)], if_needed=True, timeout_s=0.2)
        with pytest.raises(ChangeFailed) as failed:
            await members.change([Wanted(4, voter=False)], version=0, if_needed=True)
        assert type(failed.value) is ChangeFailed
        for host in world.hosts.values():
            host.writer.resume()
        await adding
        await members.change([Wanted(4, voter=False)], if_needed=True)
        await world.stop_all()

    play(scenario, joiners=1)


@pytest.mark.slow
@BOTH
@pytest.mark.parametrize("leads", [False, True])
def test_demoted_member_serves_and_stays_a_learner(leads: bool, settings: Settings) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        leader = await world.elected_among(1, 2, 3)
        demoted = leader if leads else world.hosts[leader.id % 3 + 1]
        appends = Appends(world)
        assert roles(await demoted.running.members.demote(demoted.id))[demoted.id] == "learner"
        await world.sleep(3)
        await appends.end()
        assert appends.longest_s < STALL_MAX_S
        await world.stop_all()
        await world.start_all()
        await world.sleep(5)
        status = demoted.running.status()
        assert (status.role, status.member, status.removed) == ("follower", "learner", ())
        assert await values(demoted) == appends.acknowledged
        await world.stop_all()

    play(scenario, settings=settings)


@pytest.mark.slow
@BOTH
@pytest.mark.parametrize("seed", range(2))
def test_members_that_catch_up_together_cause_no_warning(settings: Settings, seed: int) -> None:
    """While node 3 replays the log, it learns of node 2 before either of them learns of node 3."""

    async def scenario(world: World) -> None:
        await world.start_all()
        node = (await world.elected_among(1)).running
        world.hosts[2].kill()
        world.hosts[3].kill()
        for id in 2, 3:
            await add(world, 1, id, voter=False)
            for _ in range(30):
                await node.propose("x" * 20_000)
        for id in 2, 3:
            world.network.set_distance(world.hosts[1].name, world.hosts[id].name, 20_000_000, 500_000)
            await world.hosts[id].start()
        await world.until(lambda: all(world.hosts[id].running.status().member for id in (2, 3)))
        await world.until(lambda: all(peer.linked for peer in world.hosts[3].running.status().peers))
        assert [fields["why"] for *_, event, fields in world.log if event == "peer_trouble"] == []
        await world.stop_all()

    play(
        scenario,
        seed,
        size=1,
        joiners=2,
        settings=replace(settings, batch_max_bytes=40_000, entry_max_bytes=30_000),
    )
