"""A release can be held, taken back and finalized, and a failed migration changes nothing (docs/design/rules.md)."""

import asyncio
import threading
from contextlib import suppress
from dataclasses import replace

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.classes.upgrades.deployment import SETTINGS, WINDOW_S, Deployment
from tests.classes.upgrades.edits import objects_of
from tests.classes.upgrades.releases import AFTER, BEFORE, BROKEN, CORRECTED, FAILURE, FIRST, Site, run
from tests.machinery import probe
from tests.machinery.simulated.releases import later_release
from totora import ConfigurationError, Node, RaftError, Unavailable, VersionTooNew
from totora.classes.node.replica.tentative_migration import TentativeMigration
from totora.cli.commands.status import report
from totora.raft.core import versions
from totora.rules import RULES
from totora.version_numbers import program_of


@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_held_release_waits_for_finalize(transport):
    async def scenario(site):
        await site.roll(CORRECTED, 1, 2)
        await site.roll(CORRECTED, 3, hold=True)
        for id in (3, 1):  # One member suffices, whoever leads.
            await site.hosts[id].running.transfer(id)
            await site.world.sleep(2)
            await site.expect(BEFORE)
        assert {(u.version, u.version_in_force, u.held, u.can_go_back) for u in site.upgrades()} == {
            (2, 1, True, True)
        }
        with pytest.raises(VersionTooNew, match=r"is of version 2 .* held until `totora finalize`") as raised:
            await site.objects[2][0].clear()
        assert (raised.value.version, raised.value.library) == (2, 0), "no node needs a newer totora"
        for _ in range(2):
            done = await site.finalize()
            assert (done.version_in_force, done.can_go_back) == (2, False)
            await site.expect(AFTER)
        await site.objects[2][0].clear()
        with pytest.raises(ConfigurationError, match="start the newer program"):
            await site.start(FIRST, 1)

    run(scenario, settings=replace(SETTINGS, transport=transport))


@pytest.mark.release
def test_finalize_needs_the_release_on_all_members():
    async def scenario(site):
        await site.roll(CORRECTED, 1, 2, hold=True)
        with pytest.raises(ConfigurationError, match="node 3 knows version 1"):
            await site.finalize()
        await site.hosts[3].stop()
        with pytest.raises(Unavailable, match="node 3 cannot be reached"):
            await site.finalize(timeout_s=8)
        await site.roll(CORRECTED, 3, hold=True)
        await site.expect(BEFORE)

    run(scenario)


async def make_differ(site, *ids):
    """Hold a release with node 1 as the leader, and wait until a difference of these nodes is logged."""
    await site.roll(CORRECTED, hold=True)
    await site.hosts[1].running.transfer(1)
    for id in ids:
        site.objects[id][1].lines.append(f"only on node {id}")
    await site.objects[1][1].write("second")
    for _ in range(10 * WINDOW_S):
        if site.events("diverged"):
            return
        await site.world.sleep(0.2)
    raise AssertionError("the difference was not found")


@pytest.mark.release
@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize("ids", [(1,), (3,), (2, 3)], ids=["leader", "follower", "no majority"])
def test_finalize_is_refused_until_a_difference_is_repaired(ids, force):
    async def scenario(site):
        await make_differ(site, *ids)
        with pytest.raises((ConfigurationError, Unavailable), match=r"Audit\.lines"):
            await site.finalize(force=force)
        assert {each.version_in_force for each in site.upgrades()} == {1}
        for id in ids:
            await site.hosts[id].running.repair(source=min({1, 2, 3} - {*ids}))
        await site.world.sleep(2)
        assert (await site.finalize()).version_in_force == 2

    run(scenario)


@pytest.mark.release
def test_finalize_asks_a_member_that_has_just_started():
    """The others have restarted since its last report."""

    async def scenario(site):
        await make_differ(site, 3)
        await site.hosts[3].stop()
        await site.roll(CORRECTED, 1, 2, hold=True)
        finalizing = asyncio.ensure_future(site.finalize())
        await site.start(CORRECTED, 3, hold=True)
        with pytest.raises(ConfigurationError, match="node 3 differs"):
            await finalizing

    run(scenario)


@pytest.mark.release
def test_going_back_after_snapshots_loses_only_new_attributes_and_fields():
    extended = (
        CORRECTED.replace("    mail: str\n", "    mail: str\n    source: str = ''\n")
        .replace("User(mail)", "User(mail, 'web')")
        .replace("    calls: int\n", "    calls: int\n    last: str\n")
        .replace("self.lines.append(line)", "self.lines.append(line); self.last = line")
    )

    async def scenario(site):
        await site.roll(extended, hold=True)
        for _ in range(3):
            await site.objects[1][0].add("c")
            await site.objects[1][1].write("x" * 60_000)
            for host in site.hosts.values():
                await host.running.snapshot()
        acknowledged = await site.view(1)
        await site.world.stop_all()
        await site.start(FIRST, 1, 2, 3)
        await site.expect(acknowledged)

    run(scenario)


def test_hold_covers_the_rules():
    site = Deployment()
    plain = FIRST.replace("[Users(), Audit(),", "[Audit(),")

    async def scenario(world):
        await site.start(plain, 1, 2, 3)
        await world.elected()
        with later_release():
            await site.start(plain, 1, 2, 3, hold=True)
            await world.sleep(WINDOW_S)
            assert {status.upgrade.rules_in_force for status in site.statuses()} == {RULES}
            assert (await Site.finalize(site)).rules_in_force == RULES + 1
            await site.start(plain, 1, 2, 3, hold=True)
            await world.sleep(WINDOW_S)
            assert {status.upgrade.rules_in_force for status in site.statuses()} == {RULES + 1}

    site.world.run(scenario)


@pytest.mark.release
@pytest.mark.parametrize("hold", [False, True])
def test_failed_migration_changes_nothing(hold):
    async def scenario(site):
        await site.roll(BROKEN, hold=hold)
        if hold:
            with pytest.raises(ConfigurationError, match=FAILURE):
                await site.finalize()
        await site.expect(BEFORE)
        assert site.failures() == [True] * 3
        await site.roll(FIRST)
        await site.expect(BEFORE)
        assert site.failures() == [False] * 3
        assert await site.objects[2][2].add(1) == 4  # The failed version would have removed this object.

    run(scenario)


@pytest.mark.release
def test_failed_attempt_leaves_no_timers_events_or_jobs():
    first = (
        FIRST.replace("import Removed,", "import Context, Events, Removed,")
        .replace("import Counter", "import Counter, Queue")
        .replace("    migrations: int\n", "    migrations: int\n    added = Events(str)\n")
        .replace('Counter("visits")', 'Counter("visits"), JOBS')
        .replace("def objects():\n", "def objects():\n    JOBS = Queue(str, 'jobs')\n")
        .replace("Users()", "Users(JOBS)")
        .replace(
            "    @command\n",
            "    def __init__(self, jobs): super().__init__(); self.jobs = jobs\n    @command\n",
            1,
        )
    )
    effects = """
    @migration(2)
    def announce(self) -> None:
        Context(self).after(1, self.add, "late")
        self.added.emit("migrated")
        self.jobs.put.direct("welcome")

    @migration(2)
    def fail(self) -> None:
        raise KeyError("\\ud83d" * 5_000)
"""
    site = Deployment()

    def content(id):
        return probe.applier(site.hosts[id].running).local.machine.checksums()

    async def scenario(world):
        await site.start(first, 1, 2, 3)
        await site.objects[1][0].add("a")
        before = content(1)
        await site.start(first.replace("# users", effects), 1, 2, 3)
        await world.sleep(WINDOW_S)
        assert [content(id) for id in site.hosts] == [before] * 3
        assert all("Users.fail" in status.upgrade.failed_migration for status in site.statuses())

    site.world.run(scenario)


@pytest.mark.release
def test_member_that_joins_learns_of_the_hold_and_the_failure():
    async def scenario(site):
        await site.roll(BROKEN, hold=True)
        with pytest.raises(ConfigurationError, match=FAILURE):
            await site.finalize()
        await site.hosts[3].stop()
        await site.hosts[1].running.members.remove(3)
        for _ in range(3):
            for _ in range(2):
                await site.objects[1][1].write("x" * 40_000)
            for id in (1, 2):
                await site.hosts[id].running.snapshot()
        site.hosts[3].wipe()
        site.hosts[3].joins = True
        await site.start(BROKEN, 3)
        await site.hosts[1].running.members.add(3, site.hosts[3].address)
        await site.expect(await site.view(1))
        assert site.events("snapshot_installed")
        assert site.failures() == [True] * 3
        assert {(each.held, each.rules_in_force) for each in site.upgrades()} == {
            (True, versions.known_rules())
        }

    run(scenario)


def test_only_an_operator_repeats_a_failed_migration():
    """The failure is known after its entry was compacted, and a leader with the corrected program waits for the others."""

    async def scenario(site):
        await site.roll(BROKEN)
        for host in site.hosts.values():
            await host.running.snapshot()
        await site.roll(CORRECTED, 1, 2)
        for id in (2, 1):
            await site.hosts[id].running.transfer(id)
            await site.world.sleep(2)
        with pytest.raises(ConfigurationError, match="node 3 has other source code"):
            await site.finalize()
        await site.roll(CORRECTED, 3)
        await site.expect(BEFORE)
        assert site.failures() == [True] * 3
        await site.finalize()
        await site.expect(AFTER)
        assert site.failures() == [False] * 3

    run(scenario)


@pytest.mark.release
def test_corrected_data_lets_the_migration_pass():
    async def scenario(site):
        await site.roll(BROKEN)
        await site.objects[3][0].drop(1)
        await site.finalize()
        await site.expect(("(['a@a'], 1)", AFTER[1]))

    run(scenario)


@pytest.mark.release
def test_failed_migration_is_undone_while_a_removal_prevents_snapshots():
    async def scenario(site):
        await site.roll(
            BROKEN.replace("    calls: int\n", "").replace(
                "(Replicated)", "(Replicated, removed={'calls': 2})"
            )
        )
        await site.expect(BEFORE)
        assert site.failures() == [True] * 3

    run(scenario)


def test_first_call_after_a_restart_of_all_nodes_sees_the_migration():
    async def scenario(site):
        await site.world.stop_all()
        await site.start(CORRECTED, 1, 2, 3)
        early = asyncio.gather(*map(site.view, site.hosts))
        leader = await site.world.elected()
        # Further calls arrive when the entry with the version is appended, and not yet committed.
        await site.world.until(
            lambda: program_of(leader.raft.log.summary.machine_version) == 2, step_s=0.0002
        )
        assert [await site.view(leader.id), *await early] == [AFTER] * 4

    run(scenario)


@pytest.mark.release
def test_migration_without_an_exact_checkpoint_runs_untried():
    async def scenario(site):
        await site.roll(CORRECTED.replace("self.lines.append(line)", "self.unsaved = line"), hold=True)
        await site.objects[1][1].write("second")
        await site.finalize()
        await site.expect(AFTER)
        assert "unsaved" in site.events("migration_not_tried")[0]["cause"]

    run(scenario)


def test_command_cannot_pass_between_a_trial_and_its_entry():
    """Records on which the migration fails arrive all the time. The version rises before the first one, or not at all."""

    async def scenario(site):
        await site.objects[1][0].drop(1)
        await site.roll(BROKEN, hold=True)
        leader = await site.world.elected()
        finalizing = site.world.task(site.finalize())
        await site.world.until(lambda: leader.raft.role.upgrade, step_s=1e-4)
        await site.objects[leader.id][0].add("b")
        assert (await finalizing).version_in_force == 2
        await site.expect(AFTER)

    run(scenario)


def test_state_of_a_trial_is_not_saved_under_the_previous_version():
    async def scenario(site):
        await site.roll(CORRECTED, hold=True)
        leader = await site.world.elected()
        finalizing = site.world.task(site.finalize())
        applier = probe.applier(leader.running)
        await site.world.until(lambda: applier.progress.is_restoring, step_s=1e-4)
        versions_saved = []
        applier.at(0, lambda: versions_saved.append(program_of(applier.local.time.version)))
        await finalizing
        await site.expect(AFTER)
        assert versions_saved == [2]

    run(scenario)


@pytest.mark.release
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("fault", ["cut off", "killed"])
@pytest.mark.parametrize("source", [CORRECTED, BROKEN], ids=["corrected", "broken"])
def test_leader_is_lost_during_a_trial(seed, fault, source):
    """It is cut off or killed at a random moment of the attempt. The migrations take effect once, or not at all."""

    async def scenario(site):
        world, chance = site.world, site.world.fork()
        await site.roll(source, hold=True)
        leader = await world.elected()

        async def attempt():
            with suppress(RaftError):
                await site.finalize(timeout_s=5)

        finalizing = world.task(attempt())
        await world.until(lambda: leader.raft.role.upgrade, step_s=1e-4)
        await world.sleep(chance.choice([0, 1e-4, 1e-3, 5e-3]) * chance.random())
        if fault == "killed":
            leader.kill()
            await site.start(source, leader.id, hold=True)
        else:
            world.isolate(leader.id)
            await world.sleep(WINDOW_S)
            world.heal()
        await finalizing
        await world.sleep(WINDOW_S)
        is_final = site.upgrades()[0].version_in_force == 2
        assert source == CORRECTED or not is_final
        await site.expect(AFTER if is_final else BEFORE)
        if source == CORRECTED:
            await site.finalize()
            await site.expect(AFTER)

    run(scenario, seed)


@pytest.mark.release
@pytest.mark.parametrize("error", ["SystemExit", "MemoryError", "KeyboardInterrupt"])
def test_error_that_would_stop_a_node_is_a_failed_migration(error):
    async def scenario(site):
        await site.roll(CORRECTED.replace("self.migrations += 1", f"raise {error}"))
        await site.expect(BEFORE)
        expected = f"the migration Users.count to version 2 raised {error}"
        assert [expected in each.failed_migration for each in site.upgrades()] == [True] * 3

    run(scenario)


@pytest.mark.release
def test_attempts_that_always_cost_the_leadership_end():
    """Each leader is replaced during its attempt, as after a migration that keeps the interpreter for itself."""

    async def scenario(site):
        world = site.world

        def interrupt(trial, start=TentativeMigration.start):
            trial._context.keeper.stall()
            start(trial)
            world.task(depose(site.hosts[trial._context.raft.id], trial._context.keeper))

        async def depose(host, worker):
            with suppress(RaftError):
                await host.running.transfer(host.id % 3 + 1)
            worker.resume()

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(TentativeMigration, "start", interrupt)
            await world.stop_all()
            await site.start(CORRECTED, 1, 2, 3)
            await world.sleep(WINDOW_S)
            await site.expect(BEFORE)
            assert all("interrupted" in each.failed_migration for each in site.upgrades())
        await site.finalize()
        await site.expect(AFTER)

    run(scenario)


@pytest.mark.release
def test_leader_answers_while_it_tries_a_long_migration(tmp_path):
    """Otherwise the followers would elect another leader, which would begin again."""
    source = FIRST.replace(
        "# audit",
        "@migration(2)\n    def mark(self) -> None: self.lines.append(self.pause())",
    )
    nodes, has_begun, may_end = free_addresses(1), threading.Event(), threading.Event()

    def pause():
        has_begun.set()
        return str(may_end.wait(HANG_S))

    async def main():
        async with Node(1, nodes, objects=objects_of(FIRST), data_dir=tmp_path) as node:
            await node.read_index()
        _, audit, _ = objects = objects_of(source)
        audit.pause = pause
        async with Node(1, nodes, objects=objects, data_dir=tmp_path):
            await asyncio.to_thread(has_begun.wait, HANG_S)
            may_end.set()
            return await audit.view.using(timeout_s=HANG_S)()

    assert asyncio.run(main()) == "(['True'], 2)"


@pytest.mark.release
@pytest.mark.parametrize(
    "addition",
    [
        {"class Receipt:\n    id: int": "class Receipt:\n    id: int\n    note: str = ''", "#1": "note"},
        {"    PAID = 1": "    PAID = 1\n    FREE = 2", "#2": "FREE"},
    ],
    ids=["field", "member"],
)
def test_retry_gets_its_result_after_going_back(addition):
    first = FIRST.replace(
        "class Audit(Replicated):",
        """import enum
from totora import evolved
#2
class Kind(enum.Enum):
    PAID = 1
#1
@dataclass(kw_only=True)
class Receipt:
    id: int
    kind: Kind

class Audit(Replicated):""",
    ).replace(
        "# audit",
        "@command\n    def pay(self) -> Receipt: self.calls += 1; return Receipt(id=self.calls, kind=Kind.PAID)",
    )
    second = first
    for old, new in addition.items():
        second = second.replace(old, f"@evolved(added={ {new: 2} })" if old.startswith("#") else new)
    second = second.replace("# users", "@command(since=2)\n    def nothing(self) -> None: pass")
    site = Deployment()

    async def scenario(world):
        for source in first, second, first:
            await site.start(source, 1, 2, 3, hold=True)
            await world.elected()
            await world.sleep(1)
            if site.statuses()[0].upgrade.version == 2:
                assert (await site.objects[1][1].pay.using(key="a")()).id == 1
        assert (await site.objects[1][1].pay.using(key="a")()).id == 1

    site.world.run(scenario)


@pytest.mark.release
def test_status_shows_versions_and_whether_going_back_is_possible():
    async def scenario(site):
        def shown():
            found = {status.id: status for status in site.statuses()}
            head, *lines = report(found, site.world.addresses, width=None, colorful=False)
            column = head.split().index("version")
            return [line.split()[column] for line in lines[:3]], "\n".join(lines[3:])

        await site.roll(BROKEN, 1, 2, hold=True)
        numbers, text = shown()
        assert numbers == ["2", "2", "1"]
        assert "version 1 and feature level" in text
        assert "going back to version 1 is possible until `totora finalize`" in text
        await site.roll(BROKEN, 3, hold=True)
        with pytest.raises(ConfigurationError, match=FAILURE):
            await site.finalize()
        await site.world.sleep(1)
        assert FAILURE in shown()[1]
        metrics = {each.name: each.samples for each in site.hosts[2].running.metrics()}
        assert metrics["totora_migration_failed"][0].value == metrics["totora_upgrade_pending"][0].value == 1
        await site.objects[1][0].drop(1)
        await site.finalize()
        await site.world.sleep(1)
        assert "going back to version 1 is not possible" in shown()[1]
        assert FAILURE not in shown()[1]

    run(scenario)
