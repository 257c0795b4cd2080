"""Releases that add the same field with different defaults and types, and that are taken back, in any order."""

import asyncio
from itertools import permutations

import pytest

from tests.classes.upgrades.shop import ADDITIONS, CLOSED, LINES, NOTE, OLD, STRUCTS, run
from tests.classes.upgrades.transactional_edits import changed
from totora import ConfigurationError, InvalidRequest, VersionTooNew

pytestmark = pytest.mark.release

SOLD = "class Sold:\n    id: int\n"
INDEXED = "all(id in self.by_note.where(row.note).keys() for id, row in self.rows.items())"
NOTES = "def is_used(self) -> bool"


def release(default, edit={}):  # noqa: B006
    """Its query `is_used` returns the notes of all rows and events. default: None: it has no such field."""
    if default is None:
        return changed(OLD, edit)
    line = f"    note: {type(default).__name__} = {default!r}\n"
    notes = "{id: row.note for id, row in self.rows.items()}, [each.note for each in Shop.sold.events(self)]"
    edits = {
        LINES: LINES + line,
        SOLD: SOLD + line,
        "Table[int, Row]\n": "Table[int, Row] = Table()\n    by_note = rows.index(lambda row: row.note)\n",
        "return bool(": f"assert {INDEXED}\n        return bool(",
        NOTES: "def is_used(self) -> tuple[dict[int, int | str], list[int | str]]",
        'bool("USED")': notes,
        '"USE"': f"self.rows[0] = Row(1, note={default * 2!r}); self.sold.emit(Sold(0, {default * 2!r}))",
    }
    return changed(OLD, edits, edit)


class Releases:
    """A cluster, and what its nodes must answer.

    rows, events: the acknowledged notes. None: not all members had the field, so a reader gives it its own default.
    """

    def __init__(self, cluster, edit):
        self.cluster, self.edit = cluster, edit
        self.defaults = dict.fromkeys((1, 2, 3))
        self.rows, self.events = {1: None}, [None]

    async def start(self, default, *ids, is_killed=False):
        for id in ids if is_killed else ():
            self.cluster.hosts[id].kill()
        await self.cluster.start(release(default, self.edit), *ids)
        self.defaults |= dict.fromkeys(ids, default)
        await self.cluster.world.elected()

    async def write(self, leader, changed_row):
        await self.cluster.lead(leader)
        shop, id = self.cluster.shop(leader), max(self.rows) + 1
        await shop.sell(id)
        self.rows[id] = None
        self.events.append(None)
        await shop.double(changed_row)

    def agree(self, default):
        """All members have the field, so this is its first default."""
        self.rows, self.events = dict.fromkeys(self.rows, default), [default] * len(self.events)

    async def notes(self, id):
        """Those that this node answers, which must be the acknowledged ones."""
        rows, events = await self.cluster.shop(id).is_used()
        listener = self.cluster.shop(id).sold.listen(0)
        assert [(await anext(listener)).value.note for _ in events] == events
        pairs = zip([*map(self.rows.get, rows), *self.events], [*rows.values(), *events], strict=True)
        assert all((kept or self.defaults[id]) == found for kept, found in pairs), (id, rows, events)
        return rows, events

    async def equal_notes(self):
        first, *others = [await self.notes(id) for id in (1, 2, 3)]
        assert others == [first] * 2
        return first


def test_values_stay_when_every_node_begins_to_execute_commands():
    async def scenario(cluster):
        releases = Releases(cluster, {})
        await releases.start("a", 3)
        await releases.write(3, 1)
        await releases.start("a", 1, 2, 3)
        await cluster.lead(1)
        releases.agree("a")
        await releases.start("b", 1, 2, 3)
        await cluster.switch("all", release("b"), 1, 2, 3)
        await cluster.world.elected()
        await cluster.shop().double(2)
        await cluster.start(release("b"), 3)
        await cluster.agreed()
        assert await releases.equal_notes() == ({1: "a", 2: "a"}, ["a", "a"])

    run(scenario)


@pytest.mark.parametrize(
    ("record", "default", "change", "expected"),
    [
        ("omit_defaults=True", "'b'", "self.rows[1].note = 'b'", "b"),
        ("omit_defaults=True", "'b'", "self.rows[1] = Row(5)", "b"),
        ("omit_defaults=True", "'b'", "self.rows[1].cents = 5", "a"),
        ("omit_defaults=True, array_like=True", "'b'", "self.rows[1].note = 'b'", "b"),
        ("", "msgspec.UNSET", "self.rows[1] = Row(5)", InvalidRequest),
    ],
)
def test_field_that_a_struct_leaves_out_does_not_get_the_former_default(record, default, change, expected):
    def with_default(default):
        line = f"    note: str{' | msgspec.UnsetType' * (not record)} = {default}\n"
        struct = STRUCTS | {"@dataclass\nclass Row:": f"class Row(msgspec.Struct, {record}):"}
        reads = {NOTES: "def is_used(self) -> str", 'bool("USED")': "self.rows[1].note"}
        return changed(OLD, {LINES: LINES + line, '"USE"': change}, reads, struct)

    async def scenario(cluster):
        await cluster.start(with_default(default), 1, 2, 3)
        await cluster.lead(1)
        if expected is InvalidRequest:
            with pytest.raises(InvalidRequest, match=r"rows\[1\].note cannot be stored"):
                await cluster.shop().use()
        else:
            await cluster.shop().use()
            assert [await cluster.shop(id).is_used() for id in (1, 2, 3)] == [expected] * 3

    run(scenario, with_default("'a'"))


def with_field(line, *edits):
    reads = {NOTES: "def is_used(self) -> str", 'bool("USED")': "repr(self.rows[1].note)"}
    return changed(OLD, {LINES: f"{LINES}    {line}\n"}, reads, *edits)


@pytest.mark.parametrize(
    ("first", "later"),
    [
        ("int | None = None", "int = 30"),
        ("str = '7'", "int = 0"),
        ("str | msgspec.UnsetType = msgspec.UNSET", "str | msgspec.UnsetType = 'b'"),
    ],
)
def test_release_that_would_change_the_first_default_is_refused(first, later):
    async def scenario(cluster):
        await cluster.start(with_field(f"note: {first}", CLOSED), 1, 2, 3)
        await cluster.lead(1)
        with pytest.raises(ConfigurationError, match=r"`note` had the default .* when all members had it"):
            await cluster.start(with_field(f"note: {later}", CLOSED), 3)

    run(scenario, changed(OLD, CLOSED))


def with_address(city, more=""):
    record = (
        f"class Address(msgspec.Struct, frozen=True, omit_defaults=True):\n    city: str = {city!r}\n{more}\n"
    )
    return with_field(
        "note: Address = Address()", {"@dataclass\nclass Mail": record + "@dataclass\nclass Mail"}
    )


@pytest.mark.parametrize(
    ("first", "later"),
    [
        (with_field("note: str = 'a'"), with_field("note: str = 'b'\n    other: int = 0")),
        (with_address("a"), with_address("b")),
        (with_address("a"), with_address("a", "    code: int = 0\n")),
    ],
    ids=["another default", "another default inside", "another field inside"],
)
def test_next_release_writes_beside_a_field_that_was_never_stored(first, later):
    async def scenario(cluster):
        await cluster.start(first, 1, 2, 3)
        await cluster.lead(1)
        await cluster.start(later, 3)
        await cluster.lead(3)
        await cluster.shop(3).sell(2)
        for id in 1, 2, 3:
            assert "'a'" in await cluster.shop(id).is_used()

    run(scenario)


def test_equal_value_of_another_type_is_no_default():
    async def scenario(cluster):
        await cluster.start(
            with_field("note: int | bool = 0", {'"USE"': "self.rows[1].note = False"}), 1, 2, 3
        )
        await cluster.lead(1)
        await cluster.shop().use()
        assert await cluster.shop().is_used() == "False"

    run(scenario)


def test_first_default_is_recorded_while_writes_are_in_flight():
    async def scenario(cluster):
        await cluster.start(with_field("note: str = 'a'", CLOSED), 1, 2)
        await cluster.lead(1)
        for one, other in permutations(cluster.hosts.values(), 2):
            cluster.world.network.set_distance(one.name, other.name, 10_000_000)
        await cluster.start(with_field("note: str = 'a'", CLOSED), 3)
        calls = []
        while cluster.shop().__totora__.group.database.agreed["Shop", "rows"].common is None:
            assert len(calls) < 400
            calls.append(cluster.shop().double(0))
            await cluster.world.sleep(0.01)
        await asyncio.gather(*calls, return_exceptions=True)

    run(scenario, changed(OLD, CLOSED))


@pytest.mark.parametrize(
    ("before", "edit"),
    [
        (OLD, {"    count: int = 1\n": "    count: int = 2\n"}),
        (changed(OLD, NOTE), {'note: str = ""': "note: str = 'b'"}),
    ],
    ids=["of an agreed field", "of a field that was never stored"],
)
def test_release_that_also_changes_a_default_stores_no_unused_addition(before, edit):
    async def scenario(cluster):
        for source in before, changed(ADDITIONS["an enum member"], NOTE, edit):
            await cluster.start(source, 1, 2, 3)
            await cluster.lead(1)
        await cluster.start(before, 3)
        await cluster.lead(1)
        with pytest.raises(VersionTooNew):
            await cluster.shop().use()

    run(scenario)


def test_replay_passes_a_first_default_that_was_taken_back():
    right = with_field("note: int = 0", CLOSED)

    async def scenario(cluster):
        for source in with_field("note: str = ''", CLOSED), changed(OLD, CLOSED), right:
            await cluster.start(source, 1, 2, 3)
            await cluster.lead(1)
        await cluster.hosts[3].stop()
        for name in cluster.hosts[3].disk.list():
            if "checkpoint" in name:
                cluster.hosts[3].disk.remove(name)
        await cluster.start(right, 3)
        assert await cluster.shop(3).is_used() == "0"

    run(scenario, changed(OLD, CLOSED))


def test_record_that_was_never_stored_may_change():
    def with_city(city):
        record = f"@dataclass\nclass Address:\n    city: {city}\n\n@dataclass\nclass Mail"
        return with_field("note: Address | None = None", CLOSED, {"@dataclass\nclass Mail": record})

    async def scenario(cluster):
        for city in "str", "str = ''", "int":
            await cluster.start(with_city(city), 1, 2, 3)
            await cluster.lead(1)
            assert await cluster.shop().is_used() == "None"

    run(scenario, changed(OLD, CLOSED))


def test_first_field_of_a_record_keeps_its_first_default():
    def with_paid(line):
        record = f"@dataclass(frozen=True)\nclass Paid:\n    {line}\n\n@dataclass\nclass Mail"
        return with_field("note: Paid = Paid()", {"@dataclass\nclass Mail": record})

    async def scenario(cluster):
        await cluster.start(with_paid("by: str = 'card'"), 1, 2, 3)
        await cluster.lead(1)
        with pytest.raises(ConfigurationError, match="by` was str and is now int"):
            await cluster.start(with_paid("by: int = 0"), 3)

    run(scenario, with_paid("pass"))
