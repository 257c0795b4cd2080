"""If commands run once, the leader alone runs migrations, and all nodes apply their effects with the new version."""

import asyncio
import random
import threading
from contextlib import suppress
from dataclasses import replace
from itertools import count

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually
from tests.classes.upgrades.deployment import SETTINGS, WINDOW_S
from tests.classes.upgrades.edits import objects_of
from tests.classes.upgrades.folders import saved
from tests.classes.upgrades.releases import Site
from tests.machinery import probe
from tests.machinery.simulated.releases import later_release
from totora import ConfigurationError, Node, RaftError, check_upgrade
from totora.classes.effects import leader_state, migrating
from totora.classes.store.containers import rows as rows_module
from totora.classes.store.containers.rows import Rows
from totora.raft.core.batch import Kind
from totora.rules import RULES
from totora.state.execution import pacing
from totora.version_numbers import program_of

pytestmark = pytest.mark.release

RUNS = []
"""A number for each execution of a migration. So no two of them have the same effect."""
NUMBERS = count(1_000)


def run_number():
    RUNS.append(next(NUMBERS))
    return RUNS[-1]


FIRST = """
from tests.classes.upgrades.test_leader_migrations import run_number
from totora import Baseline, Context, Events, Removed, Table, Transactional, command, migration, query
from totora.objects import Queue

class Old(Transactional):
    notes: Table[int, str]

    @command
    def note(self, text: str) -> None:
        self.notes[len(self.notes)] = text
        Context(self).after(1_000, self.note, "late")

class Users(Transactional):
    users: Table[int, str]
    seen: list[str]
    changed = Events(int)

    def __init__(self, mails, old):
        super().__init__()
        self.mails, self.old = mails, old

    @command
    def add(self, ids: list[int]) -> None:
        self.users.update(dict.fromkeys(ids, "User"))

    @query
    def view(self) -> tuple[int, list[str], dict[int, str]]:
        return self.program_version, self.seen, dict(self.users.items())
    # users

def objects():
    mails, old = Queue(str, "mails"), Old()
    return [Users(mails, old), mails, old]
"""

SECOND = FIRST.replace(
    "# users",
    """
    @command(since=2)
    def greet(self, text: str) -> None:
        self.seen.append(text)

    @migration(2)
    def announce(self) -> None:
        self.seen.append(f"{self.program_version}: {len(self.old.notes)} notes, run {run_number()}")
        Context(self).after(1, self.greet, "timer")

    @migration(2, table="users")
    def lower(self, id: int, name: str) -> None:
        if id % 3:
            self.users[id] = name.lower() + self.seen[0][-4:]
        else:
            del self.users[id]
        if id < 3:
            self.mails.put.direct(name)
            self.changed.emit(id)
    # users
""",
).replace("mails, old]", "mails, Removed(2, old)]")

THIRD = SECOND.replace(
    "# users",
    """
    @migration(3)
    def finish(self) -> None:
        self.seen.append(f"{self.program_version}: {len(self.old.notes)} notes, {len(self.users)} users")
""",
)
BROKEN = THIRD.replace("{len(self.users)} users", "{1 / 0}")

USERS = 600
BEFORE = 1, [], dict.fromkeys(range(USERS), "User")


class Cluster(Site):
    async def fill(self, source=FIRST):
        await self.start(source, 1, 2, 3)
        await self.world.elected()
        await self.objects[1][0].add(list(range(USERS)))
        await self.objects[1][0].old.note("first")

    async def state(self):
        """That of all nodes, which must be equal."""
        await self.world.sleep(WINDOW_S)
        ids = [status.id for status in self.statuses()]
        first, *others = [await self.objects[id][0].view.using(timeout_s=60)() for id in ids]
        assert others == [first] * len(others)
        assert not any(status.diverged for status in self.statuses())
        return first

    async def expect_migrated(self):
        version, seen, users = await self.state()
        run = seen[0][-4:]
        assert (version, seen) == (3, [f"2: 1 notes, run {run}", "3: 0 notes, 400 users", "timer"])
        assert users == {id: f"user{run}" for id in range(USERS) if id % 3}
        self.expect_others(jobs=3, events=[0, 1, 2], notes=0)

    async def expect_unchanged(self):
        assert await self.state() == BEFORE
        self.expect_others(jobs=0, events=[], notes=1)

    def expect_others(self, *, jobs, events, notes):
        for users, mails, *_ in self.objects.values():
            assert (len(mails.machine.jobs), type(users).changed.events(users)) == (jobs, events)
            assert len(users.old.notes) == len(users.__totora__.group.objects["(timers)"].dues) == notes

    def batches(self, id):
        return probe.raft(self.hosts[id].running).log.batches_from(1, 1 << 30)


def run(scenario, seed=1, first=FIRST, **settings):
    site = Cluster(seed=seed, settings=replace(SETTINGS, **settings))
    RUNS.clear()

    async def main(_):
        if first is not None:
            await site.fill(first)
        await scenario(site)

    site.world.run(main)


@pytest.fixture
def small_pieces(monkeypatch):
    monkeypatch.setattr(pacing, "PIECE_BYTES", 200)
    monkeypatch.setattr(pacing, "STEP_BYTES", 400)
    monkeypatch.setattr(pacing, "UNCOMMITTED_BYTES", 400)


@pytest.mark.parametrize("hold", [False, True])
def test_migrations_of_several_versions_run_once_and_no_replay_runs_them(hold):
    async def scenario(site):
        await site.roll(THIRD, hold=hold)
        if hold:
            await site.expect_unchanged()
            assert (await site.finalize()).version_in_force == 3
        for host in site.hosts.values():
            host.kill()
        await site.start(BROKEN, 1, 2, 3)  # A later release may edit them.
        await site.expect_migrated()
        assert len(RUNS) == 1

    run(scenario)


def test_every_node_runs_them_if_it_executes_commands():
    async def scenario(site):
        await site.roll(THIRD.replace("run_number()", "run_number() * 0 + 1000"))
        await site.expect_migrated()
        assert len(RUNS) == 3

    run(scenario, execute_on="all")


def test_later_release_can_delete_a_migration():
    async def scenario(site):
        await site.roll(THIRD)
        await site.expect_migrated()
        await site.roll(SECOND.replace("Removed(2, old)]", "Removed(2, old), Baseline(3)]"))
        await site.expect_migrated()

    run(scenario)


def test_queries_see_one_version_while_the_pieces_are_committed(small_pieces):
    async def scenario(site):
        await site.world.stop_all()
        await site.start(THIRD, 1, 2, 3)
        await site.world.until(lambda: RUNS, step_s=1e-4)
        seen = set()
        while (3, 400, False) not in seen:
            views = await asyncio.gather(*(each[0].view() for each in site.objects.values()))
            seen |= {(version, len(users), set(users.values()) == {"User"}) for version, _, users in views}
        assert seen == {(1, 600, True), (3, 400, False)}

    run(scenario)


@pytest.mark.parametrize(
    "cause", ["ZeroDivisionError", "SystemExit", "did not end within 1 s", "exceed the limit"]
)
def test_failure_is_recorded_and_changes_nothing(cause, monkeypatch):
    source = {"ZeroDivisionError": BROKEN, "SystemExit": BROKEN.replace("1 / 0", "exit()")}.get(cause, THIRD)

    async def scenario(site):
        await site.roll(source.replace("exit()", "__import__('sys').exit()"), hold=True)
        leader = await site.world.elected()
        with monkeypatch.context() as patch:
            patch.setattr(leader, "query_ns", lambda: 10**10 * ("within" in cause))
            if cause == "exceed the limit":
                patch.setattr(leader_state, "EFFECTS_BYTES_MAX", 1_000)
            with pytest.raises(ConfigurationError, match=f"{cause}.*nothing has changed"):
                await site.finalize()
        await site.expect_unchanged()
        assert [cause in each.failed_migration for each in site.upgrades()] == [True] * 3
        assert probe.applier(leader.running).progress.restore_count == 0
        await site.objects[1][0].add([0])
        await site.roll(THIRD)
        await site.expect_unchanged()  # Only an operator repeats the attempt.
        await site.finalize()
        await site.expect_migrated()
        assert [each.failed_migration for each in site.upgrades()] == [None] * 3

    run(scenario, migration_timeout_s=1)


def test_holder_keeps_its_job_during_a_migration(small_pieces):
    async def scenario(site):
        await site.roll(THIRD, hold=True)
        leader = await site.world.elected()
        mails = site.objects[leader.id % 3 + 1][1]
        await mails.put("held")
        async with await mails.take():
            leader.query_ns = iter([15 * 10**9, *[0] * 100]).__next__
            finalizing = site.world.task(site.finalize())
            await site.world.sleep(14)
            while not finalizing.done():  # Also between the pieces.
                await mails.machine.leases.keep.using(timeout_s=1)([])
        await site.expect_migrated()
        assert len(RUNS) == 1

    run(scenario)


def test_slow_migration_costs_no_leadership():
    async def scenario(site):
        await site.roll(THIRD, hold=True)
        leader = await site.world.elected()
        term, leader.query_ns = leader.raft.current_term, lambda: 20 * 10**9
        finalizing = site.world.task(site.finalize())
        await site.world.sleep(10)
        leader.query_ns = lambda: 0
        assert "commands wait" in leader.running.status().why
        views = [await each[0].view.using(timeout_s=1)() for each in site.objects.values()]
        assert [(version, set(users.values())) for version, _, users in views] == [(1, {"User"})] * 3
        await finalizing
        await site.expect_migrated()
        assert (leader.raft.current_term, len(RUNS)) == (term, 1)
        assert site.events("still_running")

    run(scenario)


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("fault", ["isolation", "transfer", "killed leader", "killed follower"])
def test_attempt_is_interrupted_at_any_point(seed, fault, small_pieces):
    """The migrations take effect once or not at all, and the pieces of an attempt keep no node from saving its state."""

    async def scenario(site):
        world, chance = site.world, site.world.fork()
        await site.roll(THIRD, hold=True)
        leader = await world.elected()
        other, last_index = site.hosts[leader.id % 3 + 1], leader.raft.log.last_index

        async def attempt():
            with suppress(RaftError):
                await site.finalize(timeout_s=1)

        finalizing, pieces = world.task(attempt()), chance.randrange(1, 30)
        await world.until(lambda: leader.raft.log.last_index >= last_index + pieces, step_s=1e-5)
        if fault == "isolation":
            world.isolate(leader.id)
            await world.sleep(WINDOW_S)
            world.heal()
        elif fault == "transfer":
            await leader.running.transfer(other.id)
        else:
            (killed := leader if fault == "killed leader" else other).kill()
            await world.sleep(2)
            await site.start(THIRD, killed.id, hold=True)
        await finalizing
        is_final = (await site.state())[0] == 3
        await (site.expect_migrated() if is_final else site.expect_unchanged())
        for host in site.hosts.values():
            await host.running.snapshot()
        await site.finalize()
        await site.expect_migrated()

    run(scenario, seed)


def test_rules_rise_before_the_effects_and_only_after_a_success():
    async def scenario(site):
        await site.fill()
        await site.world.stop_all()
        with later_release():
            await site.start(BROKEN, 1, 2, 3, hold=True)
            with pytest.raises(ConfigurationError, match="ZeroDivisionError"):
                await site.finalize()
            assert {each.rules_in_force for each in site.upgrades()} == {RULES}
            await site.roll(THIRD, hold=True)
            await site.finalize()
            first = next(each for each in site.batches(1) if each.kind == Kind.EFFECTS and each.rules > RULES)
            assert program_of(first.machine_version) == 1
            await site.expect_migrated()

    run(scenario, first=None)


@pytest.mark.parametrize(("converted", "order"), [(2, [1, 2, 3]), (3, [3, 1, 2])])
def test_migration_sees_a_table_as_its_version_has_it_during_a_conversion(converted, order):
    plain = """
from tests.classes.upgrades.test_leader_migrations import run_number
from totora import Replicated, Table, Transactional, command, migration, query

class Users(Replicated):
    users: dict[int, str]

    @command
    def add(self, ids: list[int]) -> None:
        self.users.update(dict.fromkeys(ids, "User"))

    @query
    def view(self) -> dict[int, str]:
        return dict(self.users.items())
    # users

def objects():
    return [Users()]
"""
    source = (
        plain.replace("Users(Replicated)", f"Users(Transactional, converted={converted})")
        .replace("users: dict", "users: Table")
        .replace("# users", "@migration(2)\n    def list(self) -> None:\n        # body")
        .replace("def list", "def listing")
        .replace("# body", "self.users[0] = f'{list(self.users)} {run_number()}'; del self.users[3]")
    )

    async def scenario(site):
        await site.start(plain, 1, 2, 3)
        await site.objects[1][0].add([3, 1, 2])
        await site.roll(source)
        assert list((await site.state()).items()) == [(0, f"{order} {RUNS[0]}"), (1, "User"), (2, "User")]
        assert len(RUNS) == 1

    run(scenario, first=None)


@pytest.mark.parametrize("hold", [False, True])
@pytest.mark.parametrize("baseline", ["", ", Baseline(2)"])
@pytest.mark.usefixtures("founded_by_a_majority")
def test_new_cluster_runs_its_migrations_once_without_waiting_for_all_members(hold, baseline):
    source = THIRD.replace("Removed(2, old)", f"Removed(2, old){baseline}")

    async def scenario(site):
        await site.start(source, 1, 2, hold=hold)
        await site.objects[1][0].greet.using(timeout_s=60)("first")
        await site.start(source, 3, hold=hold)
        seen = [f"2: 0 notes, run {RUNS[0]}", "3: 0 notes, 0 users", "first", "timer"]
        assert await site.state() == (3, seen, {})
        assert len(RUNS) == 1

    run(scenario, first=None)


@pytest.mark.parametrize("baseline", ["", ", Baseline(2)"])
def test_next_leader_of_a_new_cluster_runs_the_migrations(baseline):
    source = THIRD.replace("Removed(2, old)", f"Removed(2, old){baseline}")

    async def scenario(site):
        for host in site.hosts.values():
            host.query_ns = lambda: 10**10
        await site.start(source, 1, 2, 3)
        await site.world.sleep(5)
        assert {each.version_in_force for each in site.upgrades()} == {1}
        await site.world.stop_all()
        for host in site.hosts.values():
            host.query_ns = lambda: 0
        await site.start(source, 1, 2)
        assert await site.state() == (3, [f"2: 0 notes, run {RUNS[0]}", "3: 0 notes, 0 users", "timer"], {})

    run(scenario, first=None)


def test_check_of_a_release_waits_for_its_migrations_and_repeats_failed_ones(tmp_path):
    async def scenario(site):
        await site.roll(BROKEN)
        await site.world.stop_all()
        saved(site.hosts[1].disk, tmp_path)

    run(scenario)
    with pytest.raises(ConfigurationError, match=r"Users\.finish to version 3 raised ZeroDivisionError"):
        check_upgrade(tmp_path, objects_of(BROKEN))
    slow = THIRD.replace("run_number()}", "__import__('time').sleep(0.2) or run_number()}")
    check_upgrade(tmp_path, objects := objects_of(slow))
    assert len(objects[0].users) == 400


def test_commands_continue_with_the_numbers_that_every_node_has_skipped():
    source = FIRST.replace(
        "# users",
        """
    def skip_numbers(self, next_number: int) -> None:
        self.users[next_number] = "skipped"

    @command
    def add_next(self) -> None:
        self.users[max(self.users) + 1] = "next"
""",
    )

    async def scenario(site):
        disk = await site.restored_disk()
        await site.world.stop_all()
        site.hosts[1].disk = disk
        for name in "first", "second":  # The second start applies the log again.
            await site.start(source, 1)
            await site.objects[1][0].add_next.using(key=name, timeout_s=60)()
            site.hosts[1].kill()
        await site.start(source, 1)
        *_, before, skipped, first, second = (await site.state())[2]
        assert (before, first, second) == (USERS - 1, skipped + 1, skipped + 2)
        assert skipped > 2**20

    run(scenario, first=source)


def test_failed_migration_stops_the_leader_of_a_new_cluster(tmp_path):
    nodes = free_addresses(1)

    async def version(source):
        async with Node(1, nodes, objects=(objects := objects_of(source)), data_dir=tmp_path):
            return (await objects[0].view.using(timeout_s=HANG_S)())[0]

    with pytest.raises(RaftError, match="correct the migration and start the node again"):
        asyncio.run(version(BROKEN))
    assert asyncio.run(version(THIRD)) == 3


def test_migration_that_ignores_its_interruption_lets_the_node_continue(tmp_path):
    nodes, may_end = free_addresses(1), threading.Event()
    source = FIRST.replace(
        "# users", "@migration(2)\n    def wait(self) -> None: self.seen.append(self.pause())"
    )

    async def main():
        async with Node(1, nodes, objects=(objects := objects_of(FIRST)), data_dir=tmp_path):
            await objects[0].add([1])
        users = (objects := objects_of(source))[0]
        users.pause = lambda: str(may_end.wait(HANG_S))
        settings = replace(SETTINGS, migration_timeout_s=1, heartbeat_s=0.02)
        async with Node(1, nodes, objects=objects, data_dir=tmp_path, settings=settings) as node:
            await users.add.using(timeout_s=HANG_S)([2])
            failure = await eventually("the failure", lambda: node.status().upgrade.failed_migration)
            assert "Users.wait to version 2 did not end" in failure
            may_end.set()
            return await users.view()

    assert asyncio.run(main()) == (1, [], {1: "User", 2: "User"})


@pytest.mark.parametrize("seed", range(30))
def test_differences_turn_the_old_rows_into_the_new_ones(seed, monkeypatch):
    monkeypatch.setattr(rows_module, "CHUNK_MAX", 4)
    chance, old = random.Random(seed), Rows()

    def change(rows, count):
        for _ in range(count):
            start = chance.randrange(40)
            row = chance.choice([b"a", b"b", None])
            for key in range(start, start + chance.choice([1, 1, 12])):
                if row is not None:
                    rows.put(key, row)
                elif rows.get(key) is not None:
                    rows.remove(key)

    def content(rows):
        return {key: row for span in rows.spans() for key, row in zip(*span, strict=True)}

    change(old, chance.randrange(30))
    change(new := old.copy(), chance.randrange(8))
    before, after = content(old), content(new)
    found = [item for part in migrating._differences(old, new) for item in part.items()]
    assert sorted(found) == [(key, after.get(key)) for key in range(60) if before.get(key) != after.get(key)]
