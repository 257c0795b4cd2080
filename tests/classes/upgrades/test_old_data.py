"""New members and backups, while the log or the snapshot is older than what the program can use."""

import asyncio
from contextlib import suppress

import pytest

from tests.machinery.simulated.releases import back_up_and_restore, client, deploy, logged
from totora import (
    Baseline,
    Client,
    ConfigurationError,
    Context,
    RaftError,
    Replicated,
    Settings,
    command,
    migration,
)
from totora.etcd import Etcd
from totora.etcd.wire import auth
from totora.etcd.wire.protobuf import encode
from totora.sim.world import World, read_all
from totora.state.apply.local_machine import LocalMachine
from totora.state.machine.migration_failed import MigrationFailed

pytestmark = pytest.mark.release


class First(Replicated):
    prices: dict[str, int]

    @command
    def put(self, sku: str, price: int) -> None:
        self.prices[sku] = price


class Second(First):
    cents: dict[str, int]

    @command(changed=2)
    def put(self, sku: str, price: int) -> None:
        if self.program_version < 2:
            self.prices[sku] = price
        else:
            self.cents[sku] = 100 * price

    @migration(2)
    def to_cents(self) -> None:
        self.cents = {"fee": 1} | {sku: 100 * price for sku, price in self.prices.items()}


class SecondWithBaseline(Second):
    pass


class Third(Replicated, removed={"prices": 3}):
    cents: dict[str, int]

    @command
    def put(self, sku: str, price: int) -> None:
        self.cents[sku] = 100 * price

    @migration(3)
    def raise_fee(self) -> None:
        self.cents["fee"] += 1


class ThirdWithoutRemoval(SecondWithBaseline):
    @migration(3)
    def raise_fee(self) -> None:
        self.cents["fee"] += 1


class Broken(Third):
    @migration(3)
    def raise_fee(self) -> None:
        self.cents.clear()
        raise KeyError("fee")


MISSED = []


class Watched(Third):
    """It notes the code that runs without the result of `to_cents`. Real code may never end on such a state."""

    @command
    def put(self, sku: str, price: int) -> None:
        if "fee" not in self.cents:
            MISSED.append("put")
        self.cents[sku] = 100 * price

    @migration(3)
    def raise_fee(self) -> None:
        if "fee" not in self.cents:
            MISSED.append("raise_fee")


class Ticking(Second):
    @command
    def tick(self) -> None:
        Context(self).after(0.1, self.tick)


class TickingAndBroken(Ticking):
    @migration(3)
    def fail(self) -> None:
        raise KeyError("fee")


class Pad(Replicated):
    text: str

    @command
    def write(self, text: str) -> None:
        self.text = text


class WithNumbers(Pad):
    todo: list[int]

    @command
    def write(self, text: str) -> None:
        self.text, self.todo = text, [1] if len(text) > 1 else []


class WithTexts(Pad):
    todo: list[str]


def program(kind):
    return [kind("Shop"), Baseline(2)] if issubclass(kind, Third | SecondWithBaseline) else [kind("Shop")]


def shop(world, id):
    return world.hosts[id].machine.objects["Shop"]


def last_index(host):
    return read_all(host.disk)[-1].last_index


async def use(world, *kinds):
    for kind in kinds:
        await deploy(world, kind, *world.nodes, program=program)
        async with client(world, objects := program(kind)):
            await objects[0].put(kind.__name__, 1)


async def add_member(world, kind, id=2):
    await deploy(world, kind, id, program=program)
    await world.hosts[1].running.members.add(id, world.addresses[id])


@pytest.mark.parametrize("kinds", [(First, Second, Third), (Second, Third)], ids=["version 1", "version 2"])
def test_new_member_joins_although_a_migration_needs_a_deleted_one(kinds):
    async def scenario(world):
        await use(world, *kinds)
        await add_member(world, Third)
        await world.until(lambda: logged(world, "repaired"))
        assert (shop(world, 2).cents, shop(world, 2).program_version) == (shop(world, 1).cents, 3)
        await world.stop_all()

    World(1, size=1, joiners=1).run(scenario)


def test_new_member_gets_a_usable_snapshot_during_an_upgrade():
    async def scenario(world):
        await use(world, First)
        async with client(world, objects := program(First)):
            for price in range(5):  # Several segments, so that snapshots remove some.
                await objects[0].put("x" * 3_000, price)
                await world.hosts[1].running.snapshot()
        await use(world, Second, SecondWithBaseline)
        await deploy(world, ThirdWithoutRemoval, 1, program=program)
        await (await world.elected()).running.transfer(1)
        await add_member(world, SecondWithBaseline, 3)
        await world.until(lambda: shop(world, 3).cents == shop(world, 1).cents)
        assert logged(world, "snapshot_installed")
        await world.stop_all()

    World(6, size=2, joiners=1, settings=Settings(segment_bytes=4_096)).run(scenario)


@pytest.mark.parametrize("upgraded", [1, 2])
def test_new_member_asks_no_node_that_waits_to_remove_an_attribute(upgraded):
    async def scenario(world):
        await use(world, First, Second)
        await deploy(world, Third, upgraded, program=program)
        await add_member(world, SecondWithBaseline, 3)
        await world.until(lambda: logged(world, "repaired"))
        assert shop(world, 3).cents == shop(world, 1).cents
        await world.stop_all()

    World(7, size=2, joiners=1).run(scenario)


@pytest.fixture
def untried(monkeypatch):
    """The leader raises the version without a trial, as it does without an exact checkpoint."""
    monkeypatch.setattr(LocalMachine, "migration_versions", ())


@pytest.mark.usefixtures("untried")
def test_migration_that_fails_at_each_start_changes_no_data():
    async def scenario(world):
        await use(world, Second)
        for host in world.hosts.values():
            host._log = lambda *event: world.log.append(event)  # Otherwise a node that stops ends the run.
        for _ in range(2):
            world.log.clear()
            for id in 1, 2, 3:
                # The start itself fails if it waits for the replay, which depends on the timing.
                with suppress(MigrationFailed):
                    await deploy(world, Broken, id, program=program)
            await world.until(lambda: sum(host.up for host in world.hosts.values()) < 2)
            causes = [fields["cause"] for *_, event, fields in world.log if event == "failed"]
            assert {"Shop.raise_fee to version 3 raised KeyError" in each for each in causes} == {True}
        await deploy(world, Third, 1, 2, 3, program=program)
        assert [shop(world, id).cents for id in world.nodes] == [{"fee": 2, "Second": 100}] * 3
        await world.stop_all()

    World(2).run(scenario)


def test_only_member_does_not_execute_a_log_from_before_its_baseline():
    async def scenario(world):
        await use(world, First, Second, SecondWithBaseline)
        host = world.hosts[1]
        await world.sleep(10)
        await host.stop()
        for name in host.disk.list():
            if name.endswith(".checkpoint"):
                host.disk.remove(name)
        with pytest.raises(ConfigurationError, match=r"entry 1 is at version 1 .* Baseline\(2\)"):
            await host.start()

    World(3, size=1).run(scenario)


@pytest.mark.parametrize("kind", [WithTexts, Pad], ids=["another type", "removed"])
def test_new_member_joins_after_an_edit_of_an_attribute_that_is_empty_by_now(kind):
    async def scenario(world):
        await deploy(world, WithNumbers, 1, program=program)
        async with client(world, objects := program(WithNumbers)):
            for _ in range(5):  # Several segments, so that snapshots remove some.
                await objects[0].write("x" * 3_000)
                await world.hosts[1].running.snapshot()
            await objects[0].write("y")
        await deploy(world, kind, 1, program=program)
        await add_member(world, kind)
        await world.until(lambda: shop(world, 2).text == "y")
        assert logged(world, "snapshot_installed")
        await world.stop_all()

    World(4, size=1, joiners=1, settings=Settings(segment_bytes=4_096)).run(scenario)


def test_backup_of_a_node_that_waits_to_remove_an_attribute_can_be_restored():
    async def scenario(world):
        await use(world, First, Second)
        await deploy(world, Third, 1, program=program)
        async with client(world, objects := program(Second)):
            await objects[0].put("last", 2)
        await back_up_and_restore(world)
        await deploy(world, Third, 1, program=program)
        assert shop(world, 1).cents == {"fee": 2, "First": 100, "Second": 100, "last": 200}
        await world.stop_all()

    World(5).run(scenario)


def test_new_member_runs_no_code_on_a_state_that_lacks_a_deleted_migration():
    async def scenario(world):
        await use(world, First, Second, Watched)
        MISSED.clear()
        await add_member(world, Watched)
        await world.until(lambda: logged(world, "repaired"))
        assert not MISSED
        async with client(world, objects := program(Watched)):
            await objects[0].put("last", 2)
        await world.until(lambda: "last" in shop(world, 2).cents)
        assert shop(world, 2).cents == shop(world, 1).cents
        await world.stop_all()

    World(8, size=1, joiners=1).run(scenario)


def test_new_member_asks_another_node_if_the_first_cannot_save_its_state():
    async def scenario(world):
        await use(world, First, Second, Third)
        world.hosts[1].fill_disk(0)
        await add_member(world, Third, 4)
        await world.until(lambda: logged(world, "repaired"))
        assert logged(world, "repair_failed")
        assert shop(world, 4).cents == shop(world, 2).cents
        await world.stop_all()

    World(9, joiners=1).run(scenario)


@pytest.mark.usefixtures("untried")
def test_leader_fires_no_timers_after_a_failed_migration():
    async def scenario(world):
        await deploy(world, Ticking, 1, 2, 3, program=program)
        async with client(world, objects := program(Ticking)):
            await objects[0].tick()
        for host in world.hosts.values():
            host._log = lambda *event: world.log.append(event)  # Otherwise a node that stops ends the run.
        await deploy(world, TickingAndBroken, 1, 2, 3, program=program)
        await world.stop_all()
        before = max(map(last_index, world.hosts.values()))
        await asyncio.gather(*(host.start() for host in world.hosts.values()), return_exceptions=True)
        await world.until(lambda: not any(host.up for host in world.hosts.values()))
        assert 0 < max(map(last_index, world.hosts.values())) - before < 5

    World(10).run(scenario)


def test_new_member_serves_no_restricted_user_before_it_has_a_state(monkeypatch):
    """It has left out the commands that added the users."""

    def with_etcd(kind):
        return [*program(kind), Etcd()]

    async def add_users(store):
        for method, request in [
            ("user_add", auth.UserAddRequest("root", hashed_password="1")),
            ("user_grant_role", auth.UserGrantRoleRequest("root", "root")),
            ("user_add", auth.UserAddRequest("app", hashed_password="2")),
            ("auth_enable", auth.NoArguments()),
        ]:
            assert not (await store.as_user("", 0, method, encode(request))).code

    async def read_log(world):
        nodes = {2: world.addresses[2]}
        async with Client(
            nodes, objects=with_etcd(Third), ports=lambda: world.client_ports(world.fork())
        ) as app:
            return await app.index_range(1, 5)

    async def scenario(world):
        for kind in First, Second, Third:
            await deploy(world, kind, 1, program=with_etcd)
            async with client(world, objects := with_etcd(kind)):
                await objects[0].put("secret", 1)
                if kind is First:
                    await add_users(objects[-1].machine)
        await deploy(world, Third, 2, program=with_etcd)
        # The simulated network has no certificates.
        monkeypatch.setattr("totora.raft.links.streams.StreamEnd.peer_common_name", "app")
        await world.hosts[1].running.members.add(2, world.addresses[2], voter=False)
        await world.until(lambda: logged(world, "diverged"))
        assert not logged(world, "repaired")
        with pytest.raises(RaftError):
            await read_log(world)
        assert logged(world, "repaired")
        await world.stop_all()

    World(1, size=1, joiners=1).run(scenario)
