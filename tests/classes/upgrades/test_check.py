"""`check_upgrade` and `totora check-upgrade` predict the start of a new release, and change no data."""

import asyncio
import json

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.classes.upgrades.deployment import Deployment, history
from tests.classes.upgrades.edits import EDITS, Edit, method, objects_of
from tests.classes.upgrades.folders import saved
from tests.classes.upgrades.guide import documented
from tests.cli.shell import totora
from totora import (
    ConfigurationError,
    Context,
    Node,
    ReplayMismatch,
    Replicated,
    Service,
    check_upgrade,
    command,
    state_at,
)
from totora.machines import Objects
from totora.sim.world import World

pytestmark = pytest.mark.release

OLD, CHANGED = EDITS["change a command that returns nothing"].releases("dataclass")


def directory(folder, ending="stop", releases=(OLD,)):
    return saved(history(releases, ending)[0][0], folder)


def contents(folder):
    return {file.name: file.read_bytes() for file in folder.iterdir()}


def after_work(end):
    cluster = Deployment()

    async def scenario(_):
        await cluster.start(OLD, 1, 2, 3)
        await cluster.work("Ann")
        return await end(cluster)

    return cluster.world.run(scenario)


@pytest.mark.parametrize("name", list(EDITS)[::3])
def test_check_agrees_with_a_start(name, tmp_path):
    *earlier, new = EDITS[name].releases(EDITS[name].records[0])
    before = contents(directory(tmp_path, releases=tuple(earlier)))
    objects = objects_of(new)
    if documented()[name]["clean stop"] == "refused":
        with pytest.raises(ConfigurationError) as raised:
            check_upgrade(tmp_path, objects)
        assert "totora-check-" not in str(raised.value)
    else:
        assert check_upgrade(tmp_path, objects).warnings == ()
        assert objects[0].view.direct() == history(tuple(earlier), "stop")[1][0]
    assert contents(tmp_path) == before


def test_replay_is_compared(tmp_path):
    for checkpoint in directory(tmp_path, "kill").glob("*.checkpoint"):
        checkpoint.unlink()
    assert check_upgrade(tmp_path, objects_of(OLD.replace("Hold seats", "Hold"))).unchecked is None
    last_index = check_upgrade(tmp_path, objects_of(OLD)).index
    with pytest.raises(ReplayMismatch, match=rf"Bookings\.moves.*accept_replay={last_index}\)") as raised:
        check_upgrade(tmp_path, objects_of(CHANGED))
    assert raised.value.index == last_index


@pytest.mark.parametrize("read", [check_upgrade, state_at])
def test_service_stands_for_its_objects(read, tmp_path):
    service = Service(*objects_of(OLD))
    read(directory(tmp_path), service)
    assert service.objects[0].view.direct() == history((OLD,), "stop")[1][0]


def test_commands_without_a_checksum_do_not_pass(tmp_path):
    async def crash(cluster):
        return cluster.hosts[1].disk.copy()

    saved(after_work(crash), tmp_path)
    with pytest.raises(ConfigurationError, match="no checksum"):
        check_upgrade(tmp_path, objects_of(CHANGED))
    assert "no checksum" in check_upgrade(tmp_path, objects_of(CHANGED), allow_unchecked=True).unchecked


def test_backup_under_load_passes(tmp_path):
    async def write(bookings):
        while True:
            await bookings.hold("Bob", 1)

    async def back_up(cluster):
        writer = asyncio.create_task(write(cluster.objects[1][0]))
        folder = await cluster.backup()
        writer.cancel()
        return folder

    backup = saved(after_work(back_up), tmp_path) / "backup"
    assert check_upgrade(backup, objects_of(CHANGED)).unchecked is None


def test_migrations_are_tried(tmp_path):
    def migrating(value):
        edit = Edit(method("@migration(2)", f"fill(self) -> None: self.calls = {value}"))
        return objects_of(edit.releases("dataclass")[1])

    check_upgrade(directory(tmp_path), objects := migrating("77"))
    assert objects[0].calls == 77
    assert "Bookings.calls is annotated as int" in check_upgrade(tmp_path, migrating("'text'")).warnings[0]
    with pytest.raises(ConfigurationError, match=r"Bookings\.fill"):
        check_upgrade(tmp_path, migrating("1 // 0"))


@pytest.mark.parametrize(("decorator", "migrated_to"), [("@migration(2)", 2), ("@command(since=2)", None)])
def test_new_version_alone_is_no_migration(decorator, migrated_to, tmp_path):
    edit = Edit(method(decorator, "fill(self) -> None: self.calls = 77"))
    objects = objects_of(edit.releases("dataclass")[1])
    assert check_upgrade(directory(tmp_path), objects).migrated_to == migrated_to


class Alarms(Replicated):
    rung: int

    @command
    def set(self) -> None:
        Context(self).after(60, self.ring)

    @command
    def ring(self) -> None:
        self.rung += 1


def test_timers_that_are_due_do_not_run(tmp_path):
    async def scenario(world):
        await world.start_all()
        Objects([alarms := Alarms()]).bind(world.hosts[1].running)
        await alarms.set()
        await world.stop_all()
        return world.hosts[1].disk

    # The simulated time is years ago.
    saved(World(1, size=1, machine=lambda: Objects([Alarms()])).run(scenario), tmp_path)
    check_upgrade(tmp_path, machine=(whole := Objects([alarms := Alarms()])))
    assert (alarms.rung, len(whole.timers.dues)) == (0, 1)


def test_state_machine_is_checked(tmp_path):
    assert check_upgrade(directory(tmp_path), machine=Objects(objects_of(CHANGED))).unchecked is None


def account(key, limit=10_000):
    class Account:
        total = 0

        def apply(self, amount: int) -> None:
            self.total += min(amount, limit)

        def query(self, _: None) -> int:
            return self.total

        def snapshot(self):
            return iter([json.dumps({key: self.total}).encode()])

        def restore(self, parts):
            self.total = json.loads(next(parts)).get(key, 0)

    return Account()


def test_edited_restore_does_not_pass(tmp_path):
    async def pay():
        async with Node(1, free_addresses(1), machine=account("paid"), data_dir=tmp_path) as node:
            await node.apply(4_900)

    run(pay())
    assert check_upgrade(tmp_path, machine=(kept := account("paid", limit=1))).unchecked is None
    assert kept.total == 4_900
    with pytest.raises(ConfigurationError, match=r"restore\(\)"):
        check_upgrade(tmp_path, machine=account("cents"))


def test_log_is_checked_from_a_coroutine(tmp_path):
    async def scenario():
        async with Node(1, free_addresses(1), entry_type=str, data_dir=tmp_path) as node:
            entry = await node.propose("a")
            with pytest.raises(ConfigurationError, match="is in use"):
                check_upgrade(tmp_path, entry_type=str)
        assert check_upgrade(tmp_path, entry_type=str).index == entry.index
        with pytest.raises(ConfigurationError, match="int"):
            check_upgrade(tmp_path, entry_type=int)

    run(scenario())


def test_wrong_path_is_refused(tmp_path):
    for path, why in ((tmp_path, "not a data directory"), (tmp_path / "none", "does not exist")):
        with pytest.raises(ConfigurationError, match=why):
            check_upgrade(path, objects_of(OLD))
    assert not contents(tmp_path)


def test_state_at_begins_with_a_checkpoint(tmp_path):
    checkpoint = max(directory(tmp_path).glob("*.checkpoint"))
    (replaced := checkpoint.with_suffix(".replaced")).write_bytes(checkpoint.read_bytes())
    for source in (tmp_path, replaced, saved(after_work(Deployment.backup), tmp_path) / "backup"):
        state_at(source, objects := objects_of(OLD.replace("FEE = 100", "FEE = 0")))
        assert objects[0].rows[2].paid == 2_500


def changed():
    return objects_of(CHANGED)


def renamed():
    return objects_of(OLD.replace("paid", "cents"))


def test_command_checks_a_backup(tmp_path):
    before = contents(saved(after_work(Deployment.backup), tmp_path))
    command = "check-upgrade", "--data", str(tmp_path / "backup"), "--objects"
    assert json.loads(totora(*command, f"{__name__}:changed", "--json").out)["unchecked"] is None
    refused = totora(*command, f"{__name__}:renamed")
    assert refused.code == 1
    assert "renamed=" in refused.err
    assert contents(tmp_path) == before
