"""An edited program executes old commands, and only the strict checksums show their other effect."""

from contextlib import suppress

import pytest

from tests.classes.upgrades.deployment import SETTINGS, WINDOW_S
from tests.classes.upgrades.edits import objects_of
from tests.machinery import probe
from totora import Unavailable
from totora.machines import Objects
from totora.sim import World
from totora.state.apply.checksum_entries import ChecksumEntry

pytestmark = pytest.mark.release

SOURCE = """
from collections import defaultdict
from dataclasses import dataclass
from decimal import Decimal
from typing import Any
from totora import Context, Replicated, command, query

@dataclass
class Row:
    cents: dict[str, int]

class Shop(Replicated):
    data: {hint}

    @command
    def put(self, key: str, cents: int) -> None:
        {body}

    @command
    def pay(self, cents: int) -> None:
        self.data.append(cents)

    @query
    def view(self) -> str:
        return repr(self.data) + repr([each is self.data[0] for each in self.data if type(each) is Row])

def objects():
    return [Shop()]
"""

COUNT = "self.data.setdefault(key, defaultdict(int))['eur'] += "
ROW = "self.data or self.data.append(Row({})); "
CASES = {
    "defaultdict with a zero": (
        "dict[str, dict[str, int]]",
        COUNT + "cents - 1",
        COUNT + "max(cents - 5, 0)",
    ),
    "defaultdict with a zero in one": ("dict[str, dict[str, int]]", COUNT + "cents - 1", COUNT + "cents"),
    "set in Any": ("dict[str, Any]", "self.data[key] = [{1}, cents]", "self.data[key] = [{1}, cents - 1]"),
    "class in Any": ("dict[str, Any]", "self.data[key] = Decimal(cents)", "self.data[key] = str(cents)"),
    "order of a dict": ("dict[str, int]", "self.data[key] = 1", "self.data.pop(key, 0); self.data[key] = 1"),
    "order of an inner dict": (
        "list[Row]",
        ROW + "self.data[0].cents[key] = 1",
        ROW + "self.data[0].cents.pop(key, 0); self.data[0].cents[key] = 1",
    ),
    "shared object": ("list[Row]", ROW + "self.data.append(self.data[0])", ROW + "self.data.append(Row({}))"),
    "argument of a timer": (
        "list[int]",
        "Context(self).after(50, self.pay, cents)",
        "Context(self).after(50, self.pay, cents - 1)",
    ),
}


async def start(world, source, *ids):
    for id in ids:
        await world.hosts[id].stop()
        machine = Objects(objects_of(source))
        world.machine = lambda machine=machine: machine
        machine.bind(await world.hosts[id].start())


def shop(world, id):
    return world.hosts[id].machine.objects["Shop"]


async def work(world):
    await world.elected()
    for key, cents in ("ann", 100), ("bob", 1), ("ann", 1):
        await shop(world, 1).put(key, cents)
    await world.sleep(WINDOW_S)


async def view(world, id):
    for _ in range(WINDOW_S):
        with suppress(Unavailable):
            return await shop(world, id).view()
        await world.sleep(1)
    raise AssertionError(world.hosts[id].running.status())


async def miss_commands(world, old, new):
    await start(world, old, 1, 2, 3)
    await world.elected()
    await world.hosts[3].stop()
    await work(world)
    await start(world, new, 3)
    return 3


async def miss_a_release(world, old, new):
    await start(world, old, 1, 2)
    await work(world)
    await start(world, new, 1, 2, 3)
    return 3


async def join(world, old, new):
    await start(world, old, 1, 2, 3)
    await work(world)
    await start(world, new, 1, 2, 3)
    await world.elected()
    await start(world, new, 4)
    await world.hosts[1].running.members.add(4, world.addresses[4])
    return 4


def repairs(situation, old, new):
    """All nodes answer with the same state from the start, without an alarm. Returns those that took another one."""

    async def scenario(world):
        late = await situation(world, old, new)
        assert await view(world, late) == await view(world, 1)
        await world.sleep(60)
        assert await view(world, late) == await view(world, 1)
        await world.stop_all()

    world = World(1, joiners=1, settings=SETTINGS)
    world.run(scenario)
    assert not [fields for _, _, event, fields in world.log if event == "diverged"]
    return [fields["node"] for _, _, event, fields in world.log if event == "repaired"]


@pytest.mark.parametrize("situation", [miss_commands, miss_a_release, join])
@pytest.mark.parametrize("name", CASES)
@pytest.mark.usefixtures("founded_by_a_majority")
def test_node_takes_the_acknowledged_state(name, situation):
    hint, *bodies = CASES[name]
    old, new = (SOURCE.format(hint=hint, body=body) for body in bodies)
    assert repairs(situation, old, new) == [4 if situation is join else 3]


@pytest.mark.parametrize("name", CASES)
def test_edit_with_the_same_effect_needs_no_download(name):
    hint, body, _ = CASES[name]
    old, new = (SOURCE.format(hint=hint, body=each) for each in (body, body + "; unused = 5"))
    assert repairs(miss_commands, old, new) == []


@pytest.mark.parametrize(
    ("failing", "answer", "events"),
    [
        (1, "{'ann': 1, 'bob': 1}[]", ["repair_failed", "repaired"]),
        (2, "{'bob': 1, 'ann': 1}[]", ["repair_failed"] * 3),
    ],
)
def test_node_keeps_its_state_only_if_the_download_from_each_member_fails(failing, answer, events):
    hint, *bodies = CASES["order of a dict"]

    async def scenario(world):
        await miss_commands(world, *(SOURCE.format(hint=hint, body=body) for body in bodies))
        repair = probe.replica(world.hosts[3].running).auditor.repair
        offered, failed = repair.offered, set()

        def fail(peer, checkpoint):
            if len(failed) == failing:
                offered(peer, checkpoint)
            elif peer == repair.source:
                failed.add(peer)
                repair.give_up("the member has stopped")

        repair.offered = fail
        assert await view(world, 3) == answer
        await world.stop_all()

    world = World(1, settings=SETTINGS)
    world.run(scenario)
    assert [event for _, _, event, _ in world.log if event.startswith("repair")] == events


def test_node_can_go_back_after_it_has_taken_a_state():
    old, new = (
        SOURCE.format(hint=f"dict[str, {number}]", body=body)
        for number, body in zip(("int", "float"), CASES["order of a dict"][1:], strict=True)
    )

    async def scenario(world):
        await start(world, old, 1, 2, 3)
        await work(world)
        await world.hosts[3].running.snapshot()
        await miss_commands(world, old, new)
        await view(world, 3)
        await shop(world, 1).put("cleo", 1)
        await world.sleep(WINDOW_S)
        await start(world, old, 3)
        assert await view(world, 3) == await view(world, 1)
        await world.stop_all()

    world = World(1, settings=SETTINGS)
    world.run(scenario)
    events = [event for _, _, event, fields in world.log if fields["node"] == 3]
    assert (events.count("repaired"), events.count("snapshotted")) == (1, 1)


def test_mark_does_not_cancel_the_copy_of_the_own_state():
    hint, *bodies = CASES["order of a dict"]

    async def scenario(world):
        await miss_commands(world, *(SOURCE.format(hint=hint, body=body) for body in bodies))
        replica = probe.replica(world.hosts[3].running)
        saver, comparer, repair = replica.context.saver, replica.auditor.comparer, replica.auditor.repair
        save_copy = repair._save_copy

        def save_during_a_replay(stage):
            save_copy(stage)
            assert saver.is_busy
            comparer.confirmed_index = 0
            comparer.compare(replica.context.applier.progress.applied_index, ChecksumEntry(is_point=True))

        repair._save_copy = save_during_a_replay
        assert await view(world, 3) == await view(world, 1)
        await world.stop_all()

    world = World(1, settings=SETTINGS)
    world.run(scenario)
    (copy,) = (fields.get("copy") for _, _, event, fields in world.log if event.startswith("repair"))
    assert copy.partition(".")[2] == "replaced", "later deploys may displace it"


@pytest.mark.usefixtures("founded_by_a_majority")
def test_other_results_of_idempotency_keys_need_no_download():
    old = SOURCE.format(hint="list[int]", body="return Row({})").replace(
        "cents: int) -> None", "cents: int) -> Row", 1
    )
    new = old.replace("    cents: dict[str, int]", "    cents: dict[str, int]\n    note: str = ''").replace(
        "@dataclass", "from totora import evolved\n@evolved(added={'note': 2})\n@dataclass"
    )

    async def miss_a_keyed_call(world, old, new):
        await start(world, old, 1, 2)
        await world.elected()
        await shop(world, 1).put.using(key="order 1")("ann", 5)
        await start(world, new, 3)
        return 3

    assert repairs(miss_a_keyed_call, old, new) == []


def test_nodes_start_if_none_has_the_acknowledged_state():
    """The difference may be harmless, so it refuses nothing."""
    hint, *bodies = CASES["order of a dict"]
    old, new = (SOURCE.format(hint=hint, body=body) for body in bodies)

    async def crash_all(world, old, new):
        await start(world, old, 1, 2, 3)
        await work(world)
        for id in 1, 2, 3:
            disk = world.hosts[id].disk
            world.hosts[id].kill()
            disk.fault = lambda *_: None
            for name in disk.list():
                if name.endswith(".checkpoint"):
                    disk.remove(name)
        await start(world, new, 1, 2, 3)
        return 3

    assert 1 not in repairs(crash_all, old, new)
