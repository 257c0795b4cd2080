"""Pending timers, events and idempotency keys while the program changes."""

from dataclasses import dataclass, replace
from functools import partial
from uuid import UUID

import pytest

from tests.machinery.simulated import releases
from tests.machinery.simulated.releases import back_up_and_restore, client, logged
from totora import (
    Baseline,
    ConfigurationError,
    Context,
    Events,
    InvalidRequest,
    Removed,
    Replicated,
    Settings,
    command,
    evolved,
    migration,
    query,
)
from totora.objects import Dict, Queue
from totora.sim.world import World

pytestmark = pytest.mark.release


@dataclass
class OldMail:
    id: UUID
    text: str


@evolved(added={"urgent": 2}, renamed={"body": "text"})
@dataclass
class Mail:
    id: UUID
    body: str
    urgent: bool = False


class Common(Replicated):
    sent: list[str]

    @query
    def all(self) -> list[str]:
        return self.sent


class First(Common):
    changes = Events(OldMail)

    @command
    def plan(self, text: str, delay_s: int) -> OldMail:
        ctx = Context(self)
        ctx.after(delay_s, self.send, mail := OldMail(ctx.uuid(), text))
        return mail

    @command
    def send(self, mail: OldMail) -> None:
        self.sent.append(mail.text)
        self.changes.emit(mail)

    @command
    def remind(self, delay_s: int) -> None:
        self.sent.append("reminder")
        Context(self).after(delay_s, self.remind, delay_s)


class Edited(First):
    @command
    def send(self, mail: OldMail) -> None:
        self.sent.append(mail.text.upper())
        raise KeyError


class ShortHistory(First):
    changes = Events(OldMail, history=2)


class Third(Common, renamed={"news": "changes"}):
    news = Events(Mail)

    @command(added={"copies": 2})
    def plan(self, text: str, delay_s: int, copies: int = 1) -> Mail:
        ctx = Context(self)
        ctx.after(delay_s, self.send, mail := Mail(ctx.uuid(), text), copies)
        return mail

    @command(added={"copies": 2})
    def send(self, mail: Mail, copies: int = 1) -> None:
        self.sent += [mail.body] * copies
        self.news.emit(mail)


class Second(Third):
    @command(removed=2)
    def remind(self, delay_s: int) -> None:
        self.sent.append("reminder")
        Context(self).after(delay_s, self.remind, delay_s)

    @migration(2)
    def announce(self) -> None:
        self.plan.direct("upgraded", 0)


class SecondWithBaseline(Second):
    """The code of version 1 is deleted only by the next release."""


class SecondWithoutTimer(Second):
    @migration(2)
    def announce(self) -> None:
        self.sent.append("upgraded")


class Unmarked(Third):
    count: int

    @command(added={"copies": 2})
    def send(self, mail: Mail, copies: int = 1) -> None:
        self.count += 1
        self.sent += [mail.body] * copies
        self.news.emit(mail)


class Fatal(Common):
    @command
    def plan(self) -> None:
        Context(self).after(1, self.fail)

    @command
    def fail(self) -> None:
        raise MemoryError


class Plain(Common):
    @command
    def note(self) -> None:
        self.sent.append("")


class Timed(Common):
    @command(changed=2)
    def note(self) -> None:
        ctx = Context(self)
        self.sent.append(str(ctx.now.timestamp()) if self.program_version >= 2 else "")

    @migration(2)
    def note_upgrade(self) -> None:
        self.note.direct()


def program(kind):
    jobs = Queue(str, "jobs")
    if issubclass(kind, Second) and kind is not SecondWithBaseline:
        return [kind("Mails"), Removed(2, jobs)]
    return [kind("Mails"), Baseline(2) if issubclass(kind, Third) else jobs]


def ready_made(release):
    """Three releases with the same fingerprint, because they have no code of their own."""
    jobs = Queue(str, "jobs")
    return [Dict(str, "notes"), jobs if release == 1 else Removed(2, jobs) if release == 2 else Baseline(2)]


deploy = partial(releases.deploy, program=program)


def test_timers_events_and_keys_survive_a_rolling_upgrade():
    async def scenario(world):
        await deploy(world, First, 1, 2, 3)
        (old, jobs), (new, _) = olds, news = program(First), program(Second)
        async with client(world, olds), client(world, news):
            await old.plan("before", 90)
            await jobs.put("removed with its queue", delay_s=90)
            await deploy(world, Second, 1, 2)
            first = await old.plan.using(key="k")("during", 1)
            await world.sleep(20)
            await deploy(world, Second, 3)
            assert await new.plan.using(key="k")("during", 1) == Mail(first.id, "during")
            await new.plan("after", 80, copies=2)
            await world.sleep(100)
            assert await new.all() == ["during", "upgraded", "before", "after", "after"]
            old_events, new_events = old.changes.listen(0), new.news.listen(0)
            for text in "during", "upgraded", "before", "after":
                assert (await anext(old_events)).value.text == (await anext(new_events)).value.body == text
        await world.sleep(20)
        assert logged(world, "diverged") == logged(world, "timer_failed") == []
        await world.stop_all()

    World(1).run(scenario)


def test_listener_of_a_removed_object_gets_an_error():
    def objects_of(version):
        mails = First("Mails")
        return [Plain(), mails if version == 1 else Removed(2, mails)]

    async def scenario(world):
        await deploy(world, 1, 1, program=objects_of)
        async with client(world, objects := objects_of(1)):
            event = world.loop.create_task(anext(objects[1].changes.listen(0)))
            await deploy(world, 2, 1, program=objects_of)
            await world.until(event.done)
            with pytest.raises(InvalidRequest, match="Mails was removed in version 2"):
                await event
        await world.stop_all()

    World(13, size=1).run(scenario)


def test_command_with_pending_timers_cannot_be_deleted():
    async def scenario(world):
        await deploy(world, First, 1)
        async with client(world, objects := program(First)):
            await objects[0].remind(60)
        await deploy(world, Second, 1)
        with pytest.raises(ConfigurationError, match=r"a timer for Mails\.remind"):
            await deploy(world, Third, 1)
        await deploy(world, Second, 1)
        await world.sleep(200)
        assert [each["cause"] for each in logged(world, "timer_failed")] == [InvalidRequest.__name__]
        await deploy(world, Third, 1)
        async with client(world, objects := program(Third)):
            assert await objects[0].all() == ["reminder", "upgraded", "reminder"]
        await world.stop_all()

    World(2, size=1).run(scenario)


@pytest.mark.parametrize(
    "writer",
    [First, Second, SecondWithBaseline],
    ids=["earlier version", "timer that has run", "same baseline"],
)
def test_new_member_gets_no_snapshot_that_needs_deleted_code(writer):
    async def scenario(world):
        await deploy(world, First, 1)
        async with client(world, objects := program(First)):
            await objects[0].remind(20)
        if writer is SecondWithBaseline:
            await deploy(world, Second, 1)
        await deploy(world, writer, 1)
        async with client(world, objects := program(writer)):
            for _ in range(3):  # Several segments, so that snapshots remove some.
                await objects[0].plan("x" * 3_000, 3_600)
                await objects[0].plan("x" * 3_000, 3_600)
                await world.hosts[1].running.snapshot()
        await deploy(world, Second if writer is First else writer, 1)
        await world.sleep(20)
        await deploy(world, Third, 2)
        await world.hosts[1].stop()
        await world.hosts[1].start()
        await world.hosts[1].running.members.add(2, world.addresses[2])
        await world.until(lambda: len(world.hosts[2].machine.objects["Mails"].sent) == 3)
        assert logged(world, "snapshot_installed")
        count = len(logged(world, "snapshotted"))
        await deploy(world, Third, 1, 2)
        assert len(logged(world, "snapshotted")) == count
        await world.stop_all()

    World(7, size=1, joiners=1, settings=Settings(segment_bytes=4_096)).run(scenario)


def test_backup_does_not_depend_on_a_snapshot_that_needs_deleted_code():
    async def scenario(world):
        await deploy(world, First, 1)
        async with client(world, objects := program(First)):
            await objects[0].plan("mail", 3_600)
        await world.hosts[1].running.snapshot()
        await deploy(world, SecondWithoutTimer, 1)
        await deploy(world, Third, 1)
        await back_up_and_restore(world)
        await deploy(world, Third, 1)
        assert world.hosts[1].machine.objects["Mails"].sent == ["upgraded"]
        await world.stop_all()

    World(9, size=1).run(scenario)


async def remove_queue(world, *, takes_snapshots):
    await deploy(world, 1, 1, program=ready_made)
    async with client(world, objects := ready_made(1)):
        for key in "abcdef":
            await objects[0].put(key, "x" * 3_000)
            if takes_snapshots:
                await world.hosts[1].running.snapshot()
    await deploy(world, 2, 1, program=ready_made)


def test_new_member_joins_after_a_baseline_that_changes_no_class():
    async def scenario(world):
        await remove_queue(world, takes_snapshots=True)
        await deploy(world, 3, 1, program=ready_made)
        async with client(world, objects := ready_made(3)):
            await objects[0].put("g", "")
        await deploy(world, 3, 1, 2, program=ready_made)
        await world.hosts[1].running.members.add(2, world.addresses[2])
        await world.until(lambda: len(world.hosts[2].machine.objects["notes"].items) == 7)
        assert logged(world, "snapshot_installed")
        await world.stop_all()

    World(10, size=1, joiners=1, settings=Settings(segment_bytes=4_096)).run(scenario)


@pytest.mark.parametrize(("release", "takes_snapshots"), [(2, True), (3, True), (3, False)])
def test_backup_of_ready_made_objects_is_restored_with_a_baseline(release, takes_snapshots):
    async def scenario(world):
        await remove_queue(world, takes_snapshots=takes_snapshots)
        await deploy(world, release, 1, program=ready_made)
        await back_up_and_restore(world)
        await deploy(world, 3, 1, program=ready_made)
        assert len(world.hosts[1].machine.objects["notes"].items) == 6
        await world.stop_all()

    World(11, size=1).run(scenario)


def test_release_with_the_same_baseline_keeps_the_snapshot_for_a_lagging_member():
    async def scenario(world):
        await deploy(world, Third, 1, 2, 3)
        async with client(world, objects := program(Third)):
            await world.hosts[3].stop()
            for _ in range(6):
                await objects[0].plan("x" * 3_000, 3_600)
                await world.hosts[1].running.snapshot()
            await objects[0].plan("before", 0)
            await deploy(world, Unmarked, 1)
            if (leader := await world.elected()).id != 1:
                await leader.running.transfer(1)
            await objects[0].plan("after", 0)
            await world.sleep(1)
        await deploy(world, Third, 3)
        await world.until(lambda: world.hosts[3].machine.objects["Mails"].sent == ["before", "after"])
        assert logged(world, "snapshot_installed")
        await deploy(world, Third, 1)
        await world.stop_all()

    World(12, settings=Settings(segment_bytes=4_096)).run(scenario)


def test_release_with_a_baseline_can_be_taken_back():
    async def scenario(world):
        await deploy(world, Third, 1, 2, 3)
        async with client(world, objects := program(Third)):
            await objects[0].plan("before", 0)
            await world.hosts[1].running.snapshot()
            await objects[0].plan("after", 0)
            await world.hosts[1].stop()
            await objects[0].plan("meanwhile", 0)
            await deploy(world, Unmarked, 1)
            assert world.hosts[1].machine.objects["Mails"].count
            await deploy(world, Third, 1)
            assert world.hosts[1].machine.objects["Mails"].sent == ["before", "after", "meanwhile"]
        await world.stop_all()

    World(8).run(scenario)


def test_timer_that_has_run_is_not_replayed_with_other_code():
    async def scenario(world):
        await deploy(world, First, 1)
        async with client(world, objects := program(First)):
            await objects[0].plan("mail", 60)
        await world.sleep(75)
        world.hosts[1].kill()
        await deploy(world, Edited, 1)
        assert world.hosts[1].machine.objects["Mails"].sent == ["mail"]
        await world.stop_all()

    World(3, size=1).run(scenario)


@pytest.mark.parametrize("wait_s", [0, 20], ids=["without a checkpoint", "with a checkpoint"])
@pytest.mark.parametrize(("before", "after"), [(First, ShortHistory), (ShortHistory, First)])
def test_history_of_events_changes_across_a_crash(before, after, wait_s):
    async def scenario(world):
        await deploy(world, before, 1, 2, 3)
        async with client(world, objects := program(before)):
            for id in world.hosts:
                for _ in range(4):
                    await objects[0].send(OldMail(UUID(int=id), "mail"))
                await world.sleep(wait_s)
                world.hosts[id].kill()
                await deploy(world, after, id)
            for _ in range(4):
                await objects[0].send(OldMail(UUID(int=0), "mail"))
        await world.sleep(20)
        assert logged(world, "diverged") == []
        for host in world.hosts.values():
            assert (len(after.changes.events(host.machine.objects["Mails"])) == 2) == (after is ShortHistory)
        await world.stop_all()

    World(13).run(scenario)


def test_skipped_timer_is_not_fired_again():
    async def scenario(world):
        await deploy(world, Fatal, 1)
        world.hosts[1]._may_fail = True
        async with client(world, objects := program(Fatal)):
            await objects[0].plan()
        await world.until(lambda: logged(world, "local_failure"))
        (failure,) = logged(world, "local_failure")
        assert failure["command"] == "Mails.fail by a timer"
        world.settings = replace(world.settings, skip_entries=(failure["index"],))
        await deploy(world, Fatal, 1)
        await world.sleep(10)
        assert len(logged(world, "local_failure")) == 1
        assert not world.hosts[1].machine.timers.dues
        await world.stop_all()

    World(4, size=1).run(scenario)


def test_migration_after_an_idle_period_does_not_move_the_time():
    async def scenario(world):
        await deploy(world, Plain, 1, 2, 3)
        await world.hosts[3].stop()
        await deploy(world, Timed, 1, 2)
        await world.sleep(100)
        await deploy(world, Timed, 3)
        async with client(world, objects := program(Timed)):
            await objects[0].note()
            now_s = world.hosts[1].running.clock.wall_ns() / 1e9
            assert [-5 < float(each) - now_s < 1 for each in await objects[0].all()] == [True, True]
        await world.stop_all()

    World(5).run(scenario)


def test_unused_context_does_not_change_the_state():
    async def scenario(world):
        await deploy(world, Plain, 1, 2, 3)
        await deploy(world, Timed, 1)
        async with client(world, objects := program(Plain)):
            await objects[0].note.using(key="k")()
            await world.sleep(40)
        assert logged(world, "diverged") == []
        await world.stop_all()

    World(6).run(scenario)
