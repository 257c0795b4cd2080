"""Changes of the members while a new node is late: it has not started, executes a long log, or cannot read a snapshot."""

import pytest
from click.testing import CliRunner

from totora import ChangeFailed, Client, OutcomeUnknown, Settings
from totora.cli.commands import members
from totora.raft.api import members as api
from totora.raft.core.configuration import Wanted
from totora.sim.world import World

pytestmark = pytest.mark.slow


class Jobs:
    """A stored machine whose commands take time only on new members."""

    is_storage_failure = None

    def __init__(self):
        self.count = self.index = 0
        self.spend = lambda ns: None

    def applied_index(self) -> int:
        return self.index

    def apply(self, duration_ns: int, index: int) -> None:
        self.spend(duration_ns)
        self.count, self.index = self.count + 1, index

    def query(self, _: None) -> int:
        return self.count


async def with_history(world):
    """Write 16 commands, for which the joining node needs 8 s. Return the leader and that node."""
    await world.start_all()
    leader, new = await world.elected_among(*world.nodes), world.hosts[max(world.hosts)]
    for _ in range(16):
        await leader.running.apply(500_000_000)
    await world.sleep(1.5)
    new.machine.spend = new._machine_thread.spend
    return leader, new


def client_of(world, **options):
    ports = world.client_ports(world.fork())
    return Client(world.addresses, machine=Jobs, ports=lambda: ports, **options)


@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_successor_of_the_only_node_answers_at_once(transport):
    async def scenario(world):
        leader, new = await with_history(world)
        await leader.running.members.replace(1, 2, new.address)
        assert await new.running.query(None, timeout_s=2) == 16

    World(1, size=1, joiners=1, machine=Jobs, settings=Settings(transport=transport)).run(scenario)


def test_only_node_stays_although_it_is_in_a_slow_command():
    async def scenario(world):
        leader, new = await with_history(world)
        leader.machine.spend = leader._machine_thread.spend
        job = leader.running.apply(3 * 10**9)
        await world.sleep(1.5)
        await leader.running.members.replace(1, 2, new.address)
        assert new.machine.count == 17
        await job

    World(1, size=1, joiners=1, machine=Jobs).run(scenario)


def test_removal_waits_for_an_old_member_that_has_fallen_behind():
    async def scenario(world):
        await world.start_all()
        leader = await world.elected()
        await world.sleep(1)
        slow = world.hosts[leader.id % 3 + 1]
        slow.machine.spend = slow._machine_thread.spend
        for _ in range(8):
            await leader.running.apply(500_000_000)
        await world.sleep(1.5)
        await leader.running.members.change(remove=world.hosts.keys() - {slow.id})
        assert slow.machine.count == 8

    World(1, machine=Jobs).run(scenario)


def test_next_leader_waits_too():
    async def scenario(world):
        leader, new = await with_history(world)
        async with client_of(world) as client:
            change = world.task(client.members.change([Wanted(4, *new.address)], [1, 2, 3]))
            await world.sleep(1)
            leader.kill()
            await change
        assert new.machine.count == 16

    World(1, joiners=1, machine=Jobs).run(scenario)


@pytest.mark.parametrize("method", ["remove", "demote"])
def test_third_node_votes_at_once_but_another_stays_until_it_answers(method):
    async def scenario(world):
        leader, new = await with_history(world)
        await leader.running.members.add(3, new.address, timeout_s=1)
        leave = getattr(leader.running.members, method)
        await leave(3 - leader.id, timeout_s=1)
        with pytest.raises(OutcomeUnknown, match="node 3 is still executing the log"):
            await leave(leader.id, timeout_s=0.2)
        await world.sleep(7)
        await leave(leader.id)
        assert new.machine.count == 16

    World(1, size=2, joiners=1, machine=Jobs).run(scenario)


def test_longer_request_timeout_applies_to_a_new_voter(monkeypatch):
    monkeypatch.setattr(api, "NEW_VOTER_TIMEOUT_S", 2)

    async def scenario(world):
        _, new = await with_history(world)
        async with client_of(world, settings=Settings(request_timeout_s=20)) as client:
            await client.members.add(2, new.address)
        assert new.machine.count == 16

    World(1, size=1, joiners=1, machine=Jobs).run(scenario)


@pytest.mark.parametrize(("timeout_s", "ended_s"), [(3, 3), (12, 12), (22, 22), (100, 23)])
def test_command_waits_until_its_timeout_and_says_for_what(timeout_s, ended_s, monkeypatch):
    """The new node can be reached after 15 s."""
    world = World(1, size=1, joiners=1, machine=Jobs)

    async def heal():
        await world.sleep(15)
        world.heal()

    def ask(options, question):
        async def scenario(world):
            await with_history(world)
            world.isolate(2)
            healing, began_ns = world.task(heal()), world.loop.now_ns
            try:
                async with client_of(world) as client:
                    return await question(client)
            finally:
                healing.cancel()
                assert ended_s - 1 <= (world.loop.now_ns - began_ns) / 1e9 < min(timeout_s, ended_s + 4)

        return world.run(scenario)

    monkeypatch.setattr(members, "ask", ask)
    old, new = ("{}:{}".format(*each) for each in world.addresses.values())
    words = f"replace 1 2 {new} --nodes 1={old} --insecure-plaintext --timeout {timeout_s}"
    ended = CliRunner().invoke(members.members, words, catch_exceptions=False)
    assert ended.exit_code == (timeout_s < 100), ended.output
    assert "node 2 does not answer" in ended.output
    assert ("to finish" if ended.exit_code else "must execute these") in ended.output


class Total:
    writes, reads = b"old", (b"old",)

    def __init__(self):
        self.value = 0

    def apply(self, amount: int) -> None:
        self.value += amount

    def query(self, _: None) -> int:
        return self.value

    def snapshot(self):
        return iter([self.writes, b"%d" % self.value])

    def restore(self, parts):
        self.reads.index(next(parts))
        self.value = int(next(parts))


class BothFormats(Total):
    writes, reads = b"new", (b"old", b"new")


class NewFormat(Total):
    writes, reads = b"new", (b"new",)


def test_unreadable_snapshot_names_a_remedy_that_works():
    async def scenario(world):
        first, new = world.hosts.values()
        node = await first.start()
        for _ in range(3):
            await node.append([2**60, -(2**60)] * 3_000)
            await node.snapshot()
        for world.machine in BothFormats, NewFormat:
            await node.apply(1)
            await first.stop()
            node = await first.start()
        await new.start()
        new._may_fail = True
        with pytest.raises(ChangeFailed):
            await node.members.add(2, new.address)
        (failure,) = (fields for *_, event, fields in world.log if event == "failed")
        assert "run `totora snapshot`" in failure["traceback"]
        await node.members.remove(2)
        await node.snapshot()
        new.wipe()
        await new.start()
        await node.members.add(2, new.address)
        assert await new.running.query(None) == 2

    World(1, size=1, joiners=1, machine=Total).run(scenario)
