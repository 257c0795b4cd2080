"""A start costs what it reads: no second copy of the rows, and no decoding in the first checkpoint."""

import asyncio
import tracemalloc
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass, field, make_dataclass
from itertools import product
from random import Random

import msgspec
import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.classes.transactions.machines import Running, holder, nonzero, with_table
from tests.classes.transactions.stock import decoded_rows, node, note_of, program
from tests.machinery import probe
from tests.machinery.backups import copied
from tests.machinery.backups import restored as restored_backup
from tests.released.release import data as stored_data
from totora import Replicated, Table
from totora.classes.caller.execution import marked
from totora.classes.saving.footer import check_restored, footer_of, read_footer
from totora.classes.snapshots.sorted_tables import SortedTables
from totora.classes.snapshots.table_sums import complete_checksums, tables_in
from totora.classes.store import pieces
from totora.classes.values.checksums import are_of_layout
from totora.objects import Queue
from totora.state.machine.steps import finish

ROWS, ROW_BYTES = 1_000, 32_000
WAYS = ("checkpoint", "snapshot", "both", "backup", "download")


async def written(name, way, data, stack, length):
    """Leave the rows where this way needs them. Returns a function that starts a node with them."""
    addresses = free_addresses(2)
    alone, objects = {1: addresses[1]}, program(name)
    first = await stack.enter_async_context(node(name, objects, data, alone))
    for start in range(0, ROWS, 20):
        await objects[0].fill(start, 20, length)
    if way == "download":  # The log loses only whole segments, and only up to the snapshot before the last.
        for _ in range(3):
            await objects[0].pad("x" * 200_000)
        await first.snapshot()
        await objects[0].pad("")
    if way != "checkpoint":
        await first.snapshot()
    if way == "both":  # A replay from the snapshot replaces half of the rows.
        for start in range(0, ROWS // 2, 20):
            await objects[0].fill(start, 20, length + 4)
    if way == "backup":
        await copied(alone, data.parent)
    if way != "download":
        await stack.aclose()
    if way == "backup":
        data = restored_backup(data.parent, 1, alone[1])
    if way == "snapshot":
        for each in data.glob("*.checkpoint"):
            each.unlink()

    async def start(objects):
        if way != "download":
            return await stack.enter_async_context(node(name, objects, data, alone))
        joined = await stack.enter_async_context(
            node(name, objects, data.with_name("2"), addresses, 2, join=True)
        )
        await first.members.add(2, addresses[2], voter=False)
        index = first.status().commit_index
        await eventually("it has the snapshot", lambda: joined.status().applied_index >= index)
        assert any(data.with_name("2").glob("*.snapshot"))
        return joined

    return start


@contextmanager
def traced():
    tracemalloc.start()
    try:
        yield
    finally:
        tracemalloc.stop()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "way"), [*product(["once", "mixed"], WAYS), ("all", "checkpoint"), ("mixed checked", "both")]
)
def test_start_and_first_checkpoint_cost_what_they_read(tmp_path, name, way):
    async def scenario():
        async with AsyncExitStack() as stack:
            start, objects = await written(name, way, tmp_path / "1", stack, ROW_BYTES), program(name)
            with traced(), decoded_rows(objects[0]) as decoded:
                started = await start(objects)
                await objects[0].fill(7, 1, 8)
                await started.read_index()
                await started.snapshot()
                assert tracemalloc.get_traced_memory()[1] < 1.3 * ROWS * ROW_BYTES
            return decoded["orders"]

    # A replay checks each row that it writes, but does not read it. Only code of the user makes a start read the rows.
    assert run(scenario()) <= 5 + (ROWS if name.endswith("checked") else 0)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "way"), [("all checked", "checkpoint"), ("mixed checked", "checkpoint")])
def test_rows_with_code_are_decoded_before_the_first_checkpoint(tmp_path, name, way):
    async def scenario():
        async with AsyncExitStack() as stack:
            start, objects = await written(name, way, tmp_path / "1", stack, 8), program(name)
            started = await start(objects)
            with decoded_rows(objects[0]) as decoded:
                await objects[0].fill(7, 1, 12)
                await started.snapshot()
            return decoded["orders"]

    assert run(scenario()) <= 5


@pytest.mark.slow
@pytest.mark.parametrize("name", ["once", "mixed"])
def test_start_holds_a_backlog_once(tmp_path, name):
    async def scenario():
        nodes, notes = free_addresses(1), [note_of(number, ROW_BYTES) for number in range(ROWS)]
        async with node(name, [*program(name), jobs := Queue(str, "jobs")], tmp_path, nodes) as started:
            await asyncio.gather(*map(jobs.put, notes))
            await started.snapshot()
            await jobs.put("last")
        with traced():
            async with node(name, [*program(name), jobs := Queue(str, "jobs")], tmp_path, nodes) as started:
                await jobs.put("after the start")
                await started.snapshot()
                assert tracemalloc.get_traced_memory()[1] < 1.3 * ROWS * ROW_BYTES
                assert (await jobs.count()).waiting == ROWS + 2

    run(scenario())


@pytest.mark.parametrize("seed", range(5))
def test_pieces_of_a_stream_depend_only_on_its_bytes(seed, monkeypatch):
    monkeypatch.setattr(pieces, "WINDOW_BYTES", 64)
    rng = Random(seed)
    items = {key: "x" * rng.choice((0, 5, 50, 700)) for key in range(seed**3)}
    data = msgspec.msgpack.encode(items)

    def split(data, size):
        return list(pieces.split_stream(data[at : at + size] for at in range(0, len(data), size)))

    found = split(data, 1)
    assert found == split(data, 100) == split(data, len(data))
    assert [item for piece in found for item in msgspec.msgpack.decode(piece).items()] == list(items.items())
    assert max(map(len, found)) < 1_100
    for damaged in (data[:-1] or b"\x81", data + b"\0"):
        with pytest.raises(msgspec.DecodeError):
            list(map(msgspec.msgpack.decode, split(damaged, 100)))


@pytest.mark.slow
@pytest.mark.parametrize("release", ["3341ce1"])
def test_checksums_of_release_0_4_are_adopted(release, tmp_path):
    """That release has written the data with `WRITE`."""
    stored_data(tmp_path, release, "checksums")
    nodes = free_addresses(1)

    async def scenario():
        objects = program("all")
        with decoded_rows(objects[0]) as decoded:
            async with node("all", objects, tmp_path / "1", nodes) as started:
                await objects[0].fill(7, 1, 12)
                await started.snapshot()
        machine = Running(*program("all"))
        machine.call(machine.replica.fill, 0, 1_000, 8)
        machine.call(machine.replica.fill, 7, 1, 12)
        found = probe.objects(started).checksums()
        assert nonzero(found).items() >= machine.all_checksums().items()
        return decoded["orders"]

    assert run(scenario()) <= 5


# -- the checksums after an edit


def record(*fields, **members):
    return make_dataclass("Item", fields, namespace=members)


def doubled(self):
    self.size *= 2


class Struct(msgspec.Struct):
    size: int


class Sparse(msgspec.Struct, omit_defaults=True):
    size: int = 1


class OtherDefault(msgspec.Struct, omit_defaults=True):
    size: int = 2


@dataclass
class Tree:
    size: int
    children: "list[Tree]" = field(default_factory=list)


@dataclass(frozen=True)
class Seat:
    size: int


def deep(size):
    return Tree(size, [deep(size - 1)] if size % 7 else [])


SIZE = record(("size", int))
WIDE = record(("size", int), ("more", int, 0))
NESTED = record(("items", dict[str, list[tuple[int, SIZE | None]]]))

EDITS = {
    # The former type, its values, the new type, and whether the checksums are adopted.
    "none": (SIZE, SIZE, SIZE, True),
    "nested": (NESTED, lambda size: NESTED({"a": [(1, SIZE(size)), (2, None)]}), NESTED, True),
    "recursive": (Tree, deep, Tree, True),
    "scalars": (int, int, int, True),
    "records as keys": (dict[Seat, int], lambda size: {Seat(size): 1}, dict[Seat, int], False),
    "new code": (SIZE, SIZE, record(("size", int), __post_init__=lambda self: None), False),
    "added field": (SIZE, SIZE, WIDE, False),
    "dropped field": (WIDE, WIDE, SIZE, False),
    "wider type": (SIZE, SIZE, record(("size", float)), False),
    "other class": (SIZE, SIZE, Struct, False),
    "other default": (Sparse, Sparse, OtherDefault, False),
}


def saved(machine):
    capture = machine.objects.capture()
    parts = []
    for part in capture.parts():
        capture.verify(part)
        parts.append(part)
    return parts + footer_of(capture, 1)


def restored(machine, parts):
    with marked():
        machine.objects.restore(iter(parts))
    ((_, _, store),) = tables_in(machine.objects.objects)
    return store


@pytest.mark.slow
@pytest.mark.parametrize("edit", EDITS)
def test_checksums_after_a_restore_are_those_of_all_rows(edit):
    former, value, now, is_adopted = EDITS[edit]
    parts = saved(with_table(int, former, {key: value(key) for key in range(40)}))
    machine = with_table(int, now)
    assert restored(machine, parts).has_checksums == is_adopted
    complete_checksums(machine.objects.objects)
    machine.change(lambda self: self.rows.update({-1: self.rows.pop(6)}))
    with decoded_rows(machine.replica) as decoded:
        updated = machine.checksums()
    assert decoded["rows"] == 2
    assert updated == machine.all_checksums()


def test_code_that_changes_rows_is_not_hidden():
    parts = saved(with_table(int, SIZE, {1: SIZE(1)}))
    machine = with_table(int, record(("size", int), __post_init__=doubled))
    restored(machine, parts)
    assert check_restored(machine.objects.objects, parts[-1], 1) == ["Holder.rows.size"]


def test_rows_that_a_prepare_changes_are_not_hidden():
    def machine(prepare):
        plain = type("Plain", (Replicated,), {"__annotations__": {"count": int}, "prepare": prepare})
        return Running(holder(rows=Table[int, int]), plain())

    def change(_):
        for _, _, store in tables_in(after.objects.objects) if after else ():
            store.rows.put(1, msgspec.msgpack.encode(2))

    after = None
    before = machine(lambda _: None)
    before.change(lambda self: self.rows.update({1: 1}))
    parts, after = saved(before), machine(change)
    restored(after, parts)
    assert check_restored(after.objects.objects, parts[-1], 1) == ["Holder.rows"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "value", "name"),
    [
        (SIZE, SIZE(1), "Holder.rows.more"),  # The writer has a field that is not agreed yet.
        (SIZE, SIZE(1), "Holder.rows@rows"),
        (Tree, deep(3), "Holder.rows.size"),  # Release 0.3.0 has this name for a recursive type.
    ],
)
def test_checksums_with_other_names_are_not_adopted(hint, value, name):
    machine = with_table(int, hint, {1: value})
    ((_, attribute, _),) = tables_in(machine.objects.objects)
    sums = {each: total for each, total in read_footer(saved(machine)[-1])[1].items() if "rows" in each}
    assert are_of_layout(sums, "Holder.rows", attribute.layout)
    assert not are_of_layout(sums | {name: 1}, "Holder.rows", attribute.layout)


def test_checksums_follow_a_new_meaning_of_the_rows():
    class Reading:
        def __call__(self, row):
            return msgspec.msgpack.encode(2)

    machine = with_table(int, int, {1: 1})
    machine.checksums()
    ((_, attribute, store),) = tables_in(machine.objects.objects)
    finish(attribute.read_with(store, Reading()))
    assert machine.checksums() == with_table(int, int, {1: 2}).checksums()


@pytest.mark.slow
def test_table_of_a_class_that_is_being_converted_decodes_only_changed_rows():
    before = Running(holder(Replicated, rows=dict[int, int]))
    before.change(lambda self: self.rows.update({-key: key for key in range(2_000)}))
    before.objects.use_version(1)
    machine = Running(holder(keywords={"converted": 2}, rows=Table[int, int]))
    restored(machine, saved(before))
    machine.objects.use_version(1)
    machine.change(lambda self: self.rows.update({5: self.rows.pop(-7)}))
    with decoded_rows(machine.replica) as decoded:
        updated = machine.checksums()
    assert decoded["rows"] == 2
    assert updated == machine.all_checksums()


@pytest.mark.parametrize(("version", "is_sorted"), [(1, False), (2, True)])
def test_table_is_searched_by_key_only_after_its_conversion(version, is_sorted):
    machine = Running(holder(keywords={"converted": 2}, rows=Table[int, int]))
    machine.objects.use_version(version)
    tables = SortedTables(machine.objects.objects)
    for part in saved(machine):
        tables.note(part)
    assert bool(tables.found) == is_sorted
