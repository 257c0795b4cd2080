"""Three releases of a program with all declarations, in rolling upgrades (docs/appendix/guide/changing-types.md)."""

import enum
from dataclasses import dataclass
from functools import partial

import pytest

from tests.machinery import probe
from tests.machinery.simulated import releases
from tests.machinery.simulated.releases import client
from totora import (
    Baseline,
    Client,
    ConfigurationError,
    DecodeFailed,
    InvalidRequest,
    Removed,
    Replicated,
    VersionTooNew,
    command,
    evolved,
    migration,
    query,
)
from totora.objects import Queue
from totora.sim.world import World

pytestmark = pytest.mark.release

OldArea = enum.Enum("Area", "STALLS")
Area = evolved(added={"BALCONY": 2})(enum.Enum("Area", "STALLS BALCONY"))


@dataclass
class OldBooking:
    area: OldArea
    paid: int = 0


@evolved(added={"note": 2}, renamed={"cents": "paid"})
@dataclass
class Booking:
    area: Area
    cents: int = 0
    note: str = ""


class First(Replicated):
    rows: list[OldBooking]

    @command
    def hold(self, booking: OldBooking) -> OldBooking:
        self.rows.append(booking)
        return booking

    @command
    def surcharge(self) -> None:
        self.rows[0].paid += 1

    @query
    def all(self) -> list[OldBooking]:
        return self.rows


class Third(Replicated):
    rows: list[Booking]

    @command(added={"tip": 2})
    def hold(self, booking: Booking, *, tip: int = 0) -> Booking:
        booking.cents += tip
        self.rows.append(booking)
        return booking

    @query
    def all(self) -> list[Booking]:
        return self.rows


class Second(Third):
    @command(removed=2)
    def surcharge(self) -> None:
        self.rows[0].cents += 1

    @migration(2)
    def to_cents(self) -> None:
        for row in self.rows:
            row.cents *= 100


class Broken(Second):
    @migration(2)
    def to_cents(self) -> None:
        super().to_cents()
        raise KeyError("row")


def program(kind):
    mail = Queue(str, "mail")
    return [kind("Bookings"), {First: mail, Third: Baseline(2)}.get(kind) or Removed(2, mail)]


deploy = partial(releases.deploy, program=program)


def cents(world):
    return [[row.cents for row in host.machine.objects["Bookings"].rows] for host in world.hosts.values()]


async def first_release(world):
    await deploy(world, First, *world.nodes)
    async with client(world, objects := program(First)):
        await objects[0].hold(OldBooking(OldArea.STALLS, 4))
        await objects[0].surcharge()
        await objects[1].put("welcome")


def test_old_and_new_programs_work_together():
    async def scenario(world):
        await first_release(world)
        await deploy(world, Second, 1, 2)
        (old, mail), (new, _) = olds, news = program(First), program(Second)
        async with client(world, olds, 1), client(world, news, 3):
            assert await old.hold(OldBooking(OldArea.STALLS, 7)) == OldBooking(OldArea.STALLS, 7)
            assert await new.hold(Booking(Area.STALLS, 8)) == Booking(Area.STALLS, 8)
            await old.surcharge()
            for booking, tip in (
                (Booking(Area.BALCONY), 0),
                (Booking(Area.STALLS, note="x"), 0),
                (Booking(Area.STALLS), 1),
            ):
                with pytest.raises(VersionTooNew):
                    await new.hold(booking, tip=tip)
            await world.hosts[1].running.snapshot()
            await deploy(world, First, 1)
            assert [row.paid for row in await old.all()] == [6, 7, 8]

            await deploy(world, Second, 1, 3)
            assert [row.paid for row in await old.all()] == [600, 700, 800]
            assert await new.hold(Booking(Area.BALCONY, 1, "x"), tip=1) == Booking(Area.BALCONY, 2, "x")
            with pytest.raises(InvalidRequest, match="removed in version 2"):
                await new.surcharge()
            for call in old.surcharge, lambda: mail.put("late"):
                with pytest.raises(DecodeFailed):
                    await call()
            await world.hosts[1].running.snapshot()
            for kind, id in (Second, 2), (Third, 1), (Second, 1), (Third, 1), (Third, 2), (Third, 3):
                await deploy(world, kind, id)
                assert (await new.all())[0].cents == 600
        await world.sleep(15)
        assert cents(world) == [[600, 700, 800, 2]] * 3
        assert not [fields for _, _, event, fields in world.log if event == "diverged"]
        await world.stop_all()

    World(1).run(scenario)


def test_new_member_needs_no_deleted_code():
    async def scenario(world):
        await first_release(world)
        for kind in Second, Third:
            await deploy(world, kind, 1)
        await deploy(world, Third, 2)
        await world.hosts[1].running.members.add(2, world.addresses[2])
        await world.until(lambda: cents(world) == [[500]] * 2)
        await world.stop_all()

    World(4, size=1, joiners=1).run(scenario)


def test_new_member_says_that_its_source_has_stopped():
    async def scenario(world):
        await first_release(world)
        for kind in Second, Third:
            await deploy(world, kind, 1)
        source, host = world.hosts.values()
        host._log = lambda *event: world.log.append(event)  # Otherwise a node that stops ends the run.
        await deploy(world, Third, 2)
        repair = probe.replica(host.running).auditor.repair
        repair.offered = lambda *_: None
        await source.running.members.add(2, world.addresses[2], voter=False)
        await world.until(lambda: repair.wanted_index)
        await source.stop()
        await world.until(lambda: not host.up)
        assert "cannot supply its state: start this node again" in str(world.log)
        await deploy(world, Third, 1, 2)
        await world.until(lambda: cents(world) == [[500]] * 2)
        await world.stop_all()

    World(4, size=1, joiners=1).run(scenario)


def test_node_that_missed_a_release_is_refused():
    async def scenario(world):
        await first_release(world)
        with pytest.raises(ConfigurationError, match=r"is at version 1 .* Baseline\(2\)"):
            await deploy(world, Third, 1)
        await deploy(world, Second, 1)
        assert cents(world) == [[500]]
        await world.stop_all()

    World(2, size=1).run(scenario)


def test_failed_migration_leaves_the_data_unchanged():
    async def scenario(world):
        await first_release(world)
        host = world.hosts[1]
        await deploy(world, Broken, 1)
        assert host.running.status().upgrade.version_in_force == 1
        assert "the migration Bookings.to_cents to version 2 raised KeyError" in str(world.log)
        await deploy(world, Second, 1)
        async with Client(world.addresses, ports=lambda: world.client_ports(world.fork())) as operator:
            await operator.finalize()
        assert cents(world) == [[500]]
        await world.stop_all()

    World(3, size=1).run(scenario)
