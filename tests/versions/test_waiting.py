"""If every node executes the commands, a node with another Python or SQLite than most voters executes no new ones."""

import asyncio
import itertools
import re
from contextlib import suppress
from dataclasses import replace

import pytest

from tests.machinery import probe
from tests.state.stored.ledgers import Ledger
from tests.versions.backups import take_backup
from tests.versions.hosts import NEW, NEW_PYTHON, NEW_SQLITE, OLD, PATCHED_SQLITE, Installed
from tests.versions.kinds import KINDS, InMemory, OnDisk
from tests.versions.site import RECOVERY_S, Site
from totora import (
    ChangeFailed,
    Client,
    ConfigurationError,
    LeaseLost,
    RaftError,
    Settings,
    SnapshotFailed,
    Unavailable,
    Wanted,
)
from totora.offline.backup import open_backup
from totora.raft.session.engine import Engine
from totora.raft.system.disk import RealDisk
from totora.sim import World
from totora.sim.world import SEGMENT_BYTES
from totora.state.fingerprint import environment
from totora.state.replica.judging.member_environments import MemberEnvironments

pytestmark = pytest.mark.slow

METHODS, _, DISK, MEMORY = KINDS
SECOND_NS = 1_000_000_000
both_kinds = pytest.mark.parametrize("kind", [DISK, MEMORY], ids=lambda kind: kind.name)


@pytest.fixture
def play(monkeypatch):
    """Run a scenario on three nodes, of which the third leads. Each answer is compared with the acknowledged values."""

    def play(kind, scenario, versions=(OLD, OLD, OLD), **settings):
        async def run(_):
            await site.start_members(lambda id: versions[id - 1])
            await site.sleep(2)
            await lead(site, 3)
            assert await site.write([3])
            await site.sleep(6)
            await scenario(site)

        settings = Settings(heartbeat_s=0.4, segment_bytes=SEGMENT_BYTES, **settings)
        world = World(1, size=3, joiners=1, machine=kind.machine, settings=settings)
        site = Site(world, Installed(monkeypatch, world), kind, pause_s=0.5)
        world.run(run)

    return play


async def lead(site, id):
    if (leader := await site.leader()).id != id:
        await leader.running.transfer(id)


async def restart(site, id, versions):
    await site.end([id])
    await site.sleep(1)
    await site.start(id, versions)
    for _ in range(6):
        await site.answers(id)
        await site.sleep(0.5)


async def upgrade_in_turn(site, versions=NEW):
    for id in site.members:
        assert await site.why_not_stop(id, RECOVERY_S) is None
        await restart(site, id, versions)


async def restart_together(site):
    await site.end(site.members)
    await site.start_members(lambda _: NEW)


def waiting(site):
    return [id for id in site.up if "no new commands" in (site.hosts[id].running.status().unusable or "")]


async def require_full_service(site):
    site.resume_writes()
    await site.sleep(8)
    assert waiting(site) == []
    for id in site.members:
        assert await site.write([id]), site.refusals[-1]
        assert await site.answers(id), site.refusals[-1]
        assert site.hosts[id].running.status().unacknowledged == (), (
            "nothing is left for an operator to check"
        )


@pytest.mark.parametrize(
    ("kind", "versions"),
    [(DISK, NEW_SQLITE), (DISK, PATCHED_SQLITE), (DISK, NEW_PYTHON), (MEMORY, NEW_PYTHON)],
    ids=["SQLite", "patched SQLite", "Python on disk", "Python in memory"],
)
def test_upgrade_under_writes_stops_at_the_first_host_until_they_end(play, kind, versions):
    async def scenario(site):
        site.resume_writes()
        await restart(site, 1, versions)
        assert waiting(site) == [1]
        with pytest.raises(Unavailable, match="Stop all programs that write and restart this node"):
            await site.hosts[1].running.query(None)
        assert "another Python or SQLite" in (await site.why_not_stop(2, 3)).text
        site.stop_writes()
        await upgrade_in_turn(site, versions)
        await require_full_service(site)

    play(kind, scenario)


@both_kinds
def test_upgrade_without_writes_finishes(play, kind):
    async def scenario(site):
        await upgrade_in_turn(site)
        await require_full_service(site)

    play(kind, scenario)


@both_kinds
def test_waiting_node_votes_and_can_go_back_under_writes(play, kind):
    async def scenario(site):
        site.resume_writes()
        await restart(site, 1, NEW)
        await site.end([3], "kill")
        await site.require_service()
        assert waiting(site) == [1]
        await site.start(3)
        await restart(site, 1, OLD)
        await require_full_service(site)

    play(kind, scenario)


@both_kinds
@pytest.mark.parametrize(("upgraded", "leader"), [([1], 1), ([1, 2], 3)])
def test_leader_of_the_minority_waits_and_hands_over(play, kind, upgraded, leader):
    async def scenario(site):
        for id in upgraded:
            await restart(site, id, NEW)
        await lead(site, leader)
        site.resume_writes()
        await site.sleep(6)
        await site.require_service()
        assert waiting(site) == [leader]
        assert (await site.leader()).id != leader

    play(kind, scenario)


@both_kinds
def test_majority_waits_if_its_leader_names_no_environment(play, kind):
    async def scenario(site):
        # Like a node of release 0.19.0, the leader of the next term names no environment and executes every command.
        replica = probe.replica(site.hosts[3].running)
        replica.context.applier.admits = lambda _: True
        replica.auditor.environments._members.review_choice = lambda **_: None
        replica.context.engine.note_environment(0)
        await lead(site, 1)
        await lead(site, 3)
        for id in 1, 2:
            await restart(site, id, NEW)
        await lead(site, 3)
        assert await site.write([3])
        await site.sleep(2)
        assert waiting(site) == [1, 2]

    play(kind, scenario)


@both_kinds
@pytest.mark.parametrize("pause_s", [0, 8])
def test_unchanged_node_verifies_the_commands_of_its_downtime(play, kind, pause_s):
    """Node 3 has saved its state itself, so only the other members can show that its replay is suspect."""

    async def scenario(site):
        for id in 1, 2:
            await restart(site, id, NEW)
        await site.end([3])
        await site.require_service()
        assert await site.write()
        await site.sleep(pause_s)
        await site.start(3)
        for _ in range(RECOVERY_S):
            is_served = await site.answers(3)
            await site.sleep(0.5)
        assert is_served

    play(kind, scenario)


@both_kinds
def test_waiting_node_supplies_no_backup_and_is_named_by_other_requests(play, kind, tmp_path):
    async def scenario(site):
        site.resume_writes()
        await restart(site, 1, NEW)
        commit_index = site.hosts[3].raft.commit_index
        (path := tmp_path / "backup").write_bytes((await take_backup(site)).content)
        with open_backup(RealDisk(str(tmp_path), read_only=True), path.name) as backup:
            assert backup.details.checkpoint.last_included_index >= commit_index
        ports = site.world.client_ports(site.world.fork())
        async with Client(site.world.addresses, machine=kind.machine(), ports=lambda: ports) as client:
            with pytest.raises(ConfigurationError, match="node 1 cannot compare its state: it executes no"):
                await client.compare()
        with pytest.raises(SnapshotFailed, match="no new commands"):
            await site.hosts[1].running.snapshot()

    play(kind, scenario)


class Integers(InMemory):
    def apply(self, command: int) -> None:
        self.amounts[command] = 7


def test_declared_upgrade_finishes_under_writes(play):
    async def scenario(site):
        site.resume_writes()
        await upgrade_in_turn(site)
        await require_full_service(site)

    play(MEMORY._replace(machine=Integers), scenario, mixed_versions=True)


def test_declaration_ends_the_wait(play):
    async def scenario(site):
        site.resume_writes()
        await restart(site, 1, NEW)
        assert waiting(site) == [1]
        site.world.settings = replace(site.world.settings, mixed_versions=True)
        await restart(site, 1, NEW)
        await lead(site, 1)
        await require_full_service(site)

    play(MEMORY._replace(machine=Integers), scenario)


def test_declaration_is_a_boolean():
    with pytest.raises(ConfigurationError, match="mixed_versions is True or False"):
        Settings(mixed_versions="no")


def test_other_sqlite_does_not_concern_a_machine_in_memory(play):
    play(MEMORY, require_full_service, (NEW_SQLITE, OLD, OLD))


def test_methods_never_wait(play):
    play(METHODS, require_full_service, (NEW_PYTHON, OLD, OLD))


# -- old commands


@both_kinds
@pytest.mark.parametrize("remedy", ["the former versions", "accept_replay"])
def test_crash_of_all_nodes_needs_the_former_versions_or_an_option(play, kind, remedy):
    """No node has saved the effect of the last commands, and their results do not reveal that it would differ."""

    async def scenario(site):
        # A power failure loses a random number of transactions. With this many, each node on disk loses some.
        for _ in range(12):
            assert await site.write([3])
        for host in site.hosts.values():
            host.lose_power(fate="lost")
        await site.start_members(lambda _: NEW)
        assert not await site.serves(15)
        assert site.up == [1, 2, 3], "a member with the former versions could still come and supply its state"
        index = max(map(int, re.findall(r"accept-replay (\d+)", " ".join(site.refusals))))
        await site.end(site.up)
        if remedy == "accept_replay":
            site.world.settings, site.acknowledged = replace(site.world.settings, accept_replay=index), {}
        await site.start_members(lambda _: NEW if remedy == "accept_replay" else OLD)
        await require_full_service(site)

    play(kind, scenario)


async def stop_before_followers_apply(site, how="stop"):
    """End all nodes after a write that only the leader has applied, and start the two followers with new versions."""
    assert await site.write([3])
    site.world.isolate(3)
    await asyncio.gather(site.end([3], how), site.end([1, 2]))
    site.world.heal()
    await asyncio.gather(site.start(1, NEW), site.start(2, NEW))
    assert not await site.serves(8)
    assert "node 3 is not connected" in " ".join(site.refusals)


@both_kinds
@pytest.mark.parametrize(
    "remedy", ["the late node", "a restart and the late node", "former versions", "accept_replay"]
)
def test_nodes_that_restart_together_wait_for_a_late_leader(play, kind, remedy):
    async def scenario(site):
        await stop_before_followers_apply(site)
        if remedy == "accept_replay":
            index = max(map(int, re.findall(r"accept-replay (\d+)", " ".join(site.refusals))))
            site.world.settings, site.acknowledged = replace(site.world.settings, accept_replay=index), {}
        if remedy != "the late node":
            await site.end([1, 2])
            await asyncio.gather(
                *(site.start(id, OLD if remedy == "former versions" else NEW) for id in (1, 2))
            )
        if "late node" not in remedy:
            await site.require_service("remedy")
            return
        assert not await site.serves(4)
        await site.start(3, NEW)
        await require_full_service(site)

    play(kind, scenario)


def test_late_leader_that_has_lost_the_effect_lets_nobody_execute_the_command(play):
    async def scenario(site):
        await stop_before_followers_apply(site, "kill")
        await site.start(3, NEW)
        assert not await site.serves(15)
        await site.end(site.members)
        await site.start_members(lambda _: OLD)
        await require_full_service(site)

    play(MEMORY, scenario)


class Telling(InMemory):
    """Returns the amount that it stores, so that the logged results contradict a replay with another Python."""

    def apply(self, command: int) -> int:
        self.amounts[command] = environment.python_minor()
        return self.amounts[command]


@pytest.mark.parametrize("machine", [InMemory, Telling])
def test_missed_commands_are_not_served_if_no_member_can_supply_a_copy(play, machine):
    async def scenario(site):
        for id in 1, 2:
            await restart(site, id, NEW)
        await site.end([3], "kill")
        await site.require_service()
        assert await site.write([1])
        await site.sleep(8)
        for id in 1, 2:
            site.hosts[id].fill_disk(0)
        await site.start(3)
        for _ in range(20):
            await site.answers(3)  # This fails the test if a value differs.
            await site.sleep(1)

    play(MEMORY._replace(machine=machine), scenario)


@both_kinds
def test_either_of_two_waiting_nodes_may_stop(play, kind):
    async def scenario(site):
        await restart(site, 1, NEW)
        assert await site.why_not_stop(2, RECOVERY_S) is None
        await site.end([2])
        assert await site.write([3])
        await site.start(2, NEW)
        await site.sleep(6)
        assert await site.write([3])
        await site.sleep(2)
        assert waiting(site) == [1, 2]
        assert await site.why_not_stop(3, 1) is not None
        await upgrade_in_turn(site)
        await require_full_service(site)

    play(kind, scenario)


# -- changes of the members


@both_kinds
def test_change_that_leaves_only_waiting_voters_is_refused_with_the_remedy(play, kind):
    async def scenario(site):
        site.resume_writes()
        await restart(site, 1, NEW)
        with pytest.raises(ChangeFailed, match="stop all programs that write, restart node 1"):
            await site.hosts[3].running.members.change([], [2, 3])
        await site.require_service()

    play(kind, scenario)


class WithoutSnapshots(Ledger):
    def apply(self, command: int, index: int) -> None:
        self.db.execute("INSERT INTO rows VALUES (?, ?, 7)", (index, command))

    def query(self, query: None) -> dict[int, int]:
        return {key: amount for _, key, amount in self.rows()}


def test_new_member_that_cannot_copy_the_old_commands_executes_them_if_that_is_accepted(play):
    async def scenario(site):
        await restart_together(site)
        await site.start(4, NEW)
        await (await site.leader()).running.members.change([Wanted(4, *site.hosts[4].address, False)], [])
        await site.sleep(8)
        assert not await site.answers(4)
        index = int(re.search(r"has no snapshots.*accept-replay (\d+)", site.refusals[-1])[1])
        site.world.settings = replace(site.world.settings, accept_replay=index)
        await restart(site, 4, NEW)
        await site.sleep(20)
        assert await site.answers(4), site.refusals[-1]

    play(DISK._replace(machine=WithoutSnapshots), scenario)


def test_new_member_learns_the_environment_of_the_terms_that_name_none(play, monkeypatch):
    async def scenario(site):
        await site.end(site.members)
        earlier_release.undo()
        await site.start_members(lambda _: NEW)
        await site.start(4, NEW)
        await (await site.leader()).running.members.change([Wanted(4, *site.hosts[4].address, False)], [])
        site.learners.add(4)
        await site.sleep(8)
        assert probe.replica(site.hosts[4].running).context.progress.replayed_index == 0
        await require_full_service(site)

    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(Engine, "note_environment", lambda *_: None)
        earlier_release.setattr(MemberEnvironments, "review_choice", lambda *_, **__: None)
        play(MEMORY, scenario)


def test_machine_that_moves_from_memory_to_sqlite_executes_its_old_commands(play):
    class Unsaved:
        __init__, apply, query = InMemory.__init__, InMemory.apply, InMemory.query

    class Moved(OnDisk):
        def apply(self, command: int) -> None:
            self.db.execute("INSERT INTO amounts VALUES (?, ?)", (command, environment.python_minor()))

    async def scenario(site):
        await site.end(site.members)
        site.world.machine = Moved
        await site.start_members()
        await site.require_service()

    play(MEMORY._replace(machine=Unsaved), scenario)


# -- writes that an operator cannot stop


class Ticking(InMemory):
    """Stores an amount every second, under a negative key, without any command."""

    def pass_time(self, age_ns: int) -> None:
        while self.next_deadline() <= age_ns:
            self.amounts[min([0, *self.amounts]) - 1] = environment.python_minor()

    def next_deadline(self) -> int:
        return (1 - min([0, *self.amounts])) * SECOND_NS


class WithDistantDeadline(InMemory):
    def pass_time(self, age_ns: int) -> None:
        pass

    def next_deadline(self) -> int:
        return 3_600 * SECOND_NS


async def require_that_only_a_common_restart_helps(site):
    for _ in range(2):
        await restart(site, 1, NEW)
        assert waiting(site) == [1]
        assert "restart all nodes together" in (await site.why_not_stop(2, 1)).text
    assert await site.answers(3)
    await restart_together(site)
    await require_full_service(site)


def test_pass_time_is_held_back_until_all_nodes_restart_together(play):
    play(MEMORY._replace(machine=Ticking), require_that_only_a_common_restart_helps)


def test_deadline_that_is_not_due_lets_the_upgrade_finish(play):
    async def scenario(site):
        await upgrade_in_turn(site)
        await require_full_service(site)

    play(MEMORY._replace(machine=WithDistantDeadline), scenario)


@both_kinds
def test_job_on_the_leader_needs_a_restart_of_all_nodes_together(play, kind):
    keys = itertools.count(1_000)

    async def scenario(site):
        async def job(_, node):
            with suppress(RaftError):
                while True:
                    with suppress(LeaseLost):
                        async with node.leading():
                            while True:
                                await node.apply(next(keys))
                                await site.sleep(1)

        site.world.beside_node.append(job)
        for host in site.hosts.values():
            host.run_beside(job)
        await require_that_only_a_common_restart_helps(site)
        assert await site.answers(1)
        count = len(site.acknowledged)
        site.stop_writes()
        await site.sleep(5)
        assert await site.answers(1)
        assert len(site.acknowledged) > count + 2, "the job runs again"

    play(kind, scenario)
