"""Under a hold, the previous release starts exactly if the status says so."""

import pytest

from tests.levels import by_level
from tests.upgrades.deployment import history
from tests.upgrades.edits import EDITS, objects_of
from tests.upgrades.folders import saved
from tests.upgrades.going_back import WAYS, Held, with_version
from tests.upgrades.guide import documented, rows
from tests.upgrades.transactional_edits import OWN_EDITS, changed, transactional
from totora import ConfigurationError, OutcomeUnknown, Service, VersionTooNew, check_upgrade
from totora.aio.api.machine_api import codec_of
from totora.machines import Objects

ONCE, EVERYWHERE, PLAIN = WAYS

# -- each row of the table of edits


def edit_cases():
    outcomes = documented() | documented("edit of a transactional class")
    kept = {name for name, row in outcomes.items() if row["hold, go back"] != "refused"}
    for name, edit in EDITS.items():
        for record in edit.records if name in kept else ():
            releases = edit.releases(record)
            yield pytest.param(releases, PLAIN, id=f"{name}-{record}-plain")
            for way in ONCE, EVERYWHERE:
                yield pytest.param(tuple(map(transactional, releases)), way, id=f"{name}-{record}-{way}")
    for name, releases in OWN_EDITS.items():
        for way in (ONCE, EVERYWHERE) if name in kept else ():
            yield pytest.param(releases, way, id=f"{name}-{way}")


async def write(cluster, name):
    """Commands and imports. A pending removal or a closed record may refuse some."""
    bookings, flags, *_ = cluster.objects[1]
    try:
        await bookings.hold.using(key=name)(name, 2)
        await bookings.rank(name)
    except VersionTooNew:
        pass
    await flags.put("workers", name)
    assert await cluster.import_line("flags", None, "imported", name)
    for row in {"guest": name, "seats": 1}, [name, 2]:
        await cluster.import_line("Bookings", "rows", 100 + len(name), row)


@pytest.mark.parametrize(("releases", "way"), list(edit_cases())[:: by_level(quick=61, ci=1)])
def test_previous_release_starts_after_each_edit(releases, way):
    old, new = releases[-2], with_version(releases[-1])
    disks, _ = history(releases[:-1], "stop", WAYS[way])

    async def goes_back(cluster, name, id):
        await write(cluster, name)
        await cluster.compact()
        assert cluster.is_promised()
        assert await cluster.starts(old, id)
        assert await cluster.objects[id][1].get("imported") == name

    async def held(world):
        await world.sleep(600)  # The clocks of each world begin at the same time.
        await first.hold(new, 1, 2, 3)
        await goes_back(first, "Cleo", 3)
        return await first.restored_disk()

    async def restored(world):
        await world.sleep(1_200)
        await second.hold(new, 1)
        await goes_back(second, "Dominic", 1)

    first = Held(way, disks)
    second = Held(way, [first.world.run(held)])
    second.world.run(restored)


# -- values that the previous release cannot read

OLD = """
import enum
from dataclasses import dataclass
from typing import Annotated, NamedTuple
import msgspec
from totora import Context, Events, Replicated, Since, Table, Transactional, command, evolved, query
from totora.objects import Dict, Locks, Queue

class Tier(enum.IntEnum):
    BASIC = 1

class Size(enum.Enum):
    SMALL = "small"

class Area(enum.Enum):
    STALLS = "stalls"

class Cash(msgspec.Struct, tag=True): ...
class Card(msgspec.Struct, tag=True): ...

@dataclass
class Row:
    cents: int
    tier: Tier = Tier.BASIC
    seats: Annotated[int, msgspec.Meta(le=9)] = 1
    paid: Cash | Card | None = None

@dataclass
class Party:
    seats: int
    def __post_init__(self): assert self.seats > 0

@dataclass
class Sold:
    area: Area
    count: int

class Ticket(NamedTuple):
    area: Area
    price: int

class Shop(Transactional):
    rows: Table[Annotated[int, msgspec.Meta(le=99)], Row]
    parties: Table[int, Party]
    sold = Events(Sold)

    @command
    def sell(self, id: int) -> Ticket:
        self.rows[id] = Row(100)
        self.sold.emit(Sold(Area.STALLS, 1))
        return Ticket(Area.STALLS, 100)

    @command
    def use(self) -> Ticket | None:
        "USE"

    @command
    def use_later(self) -> None:
        Context(self).after(1, self.use)

    @query
    def view(self) -> list[int]:
        return [int(row.cents) for row in self.rows.values()]

def objects():
    return [Shop(), Dict(int, "prices"), Dict(Size, "sizes")]
"""
PAID = "    paid: Cash | Card | None = None\n"
NOTE = {PAID: PAID + '    note: str = ""\n'}
GOLD = {"    BASIC = 1\n": "    BASIC = 1\n    GOLD = 2\n"}
BALCONY = {
    "class Area(enum.Enum):\n": '@evolved(added={"BALCONY": 2})\nclass Area(enum.Enum):\n    BALCONY = "balcony"\n'
}
OPTIONAL = {"cents: int": "cents: int | None"}


def using(statement, *edits):
    return with_version(changed(OLD, *edits, {'"USE"': statement}), 2)


VALUES = {
    "of a field with `added=`": using(
        "self.rows[1].note = 'x'",
        NOTE,
        {"@dataclass\nclass Row": "@evolved(added={'note': 2})\n@dataclass\nclass Row"},
    ),
    "of a field without a mark": using("self.rows[1].note = 'x'", NOTE),
    "of a new attribute": using("self.limit = 3", {"    sold =": "    limit: int\n    sold ="}),
    "an enum member with `added=`": using(
        "self.rows[1].tier = Tier.GOLD", GOLD, {"class Tier": "@evolved(added={'GOLD': 2})\nclass Tier"}
    ),
    "a class with `since=` in a union": using(
        "self.rows[1].paid = Gift()",
        {
            "class Card": "@evolved(since=2)\nclass Gift(msgspec.Struct, tag=True): ...\nclass Card",
            "| Card": "| Card | Gift",
        },
    ),
    "an enum member without a mark": using("self.rows[1].tier = Tier.GOLD", GOLD),
    "`None`, after `int` became optional": using("self.rows[1].cents = None", OPTIONAL),
    "a fraction, after `int` became `float`": using(
        "self.rows[1].cents += 0.5", {"cents: int": "cents: float"}
    ),
    "beyond the former constraint of a field": using("self.rows[1].seats = 10", {"le=9)": "le=20)"}),
    "beyond the former constraint of a table's keys": using("self.rows[100] = Row(1)", {"le=99)": "le=999)"}),
    "one that the former `__post_init__` rejects": using(
        "self.parties[1] = Party(0)", {"seats > 0": "seats >= 0"}
    ),
    "an enum member with `added=` in an event": using("self.sold.emit(Sold(Area.BALCONY, 1))", BALCONY),
    "a fraction in an event": using("self.sold.emit(Sold(Area.STALLS, 0.5))", {"count: int": "count: float"}),
    "a wider value in a `Dict` or `Queue`": using("pass", {"Dict(int": "Dict(int | None"}),
    "an enum member with `added=` in a `Dict`, `Set` or `Queue`": using(
        "pass",
        {"class Size(enum.Enum):\n": '@evolved(added={"BIG": 2})\nclass Size(enum.Enum):\n    BIG = "big"\n'},
    ),
}
OUTCOMES = {name: dict(zip(WAYS, cells, strict=True)) for name, *cells in rows("value under a hold")}


def in_way(source, way):
    return changed(source, {"(Transactional)": "(Replicated)", "Table[": "dict["}) if way == PLAIN else source


def run(way, new, scenario):
    """The scenario begins when the previous release has sold row 1, and the new one is held. Returns its result."""
    cluster = Held(way)

    async def main(world):
        await cluster.hold(in_way(OLD, way), 1, 2, 3)
        await cluster.objects[1][0].sell(1)
        await cluster.hold(in_way(new, way), 1, 2, 3)
        return await scenario(cluster, cluster.objects[1][0])

    return cluster.world.run(main)


def test_reference_lists_all_values():
    assert list(OUTCOMES) == list(VALUES)


CASES = [(name, way) for name in VALUES for way in WAYS][:: by_level(quick=22, ci=1)]


@pytest.mark.parametrize(("name", "way"), CASES)
def test_value_has_documented_outcome(name, way):
    async def scenario(cluster, shop):
        await shop.sell(2)
        await cluster.compact()
        was_promised = cluster.is_promised()
        try:
            await shop.use()
        except VersionTooNew:
            is_refused = True
        else:
            is_refused = False
        await cluster.world.sleep(10)
        is_promised = cluster.is_promised()
        await cluster.compact()
        await cluster.hold(in_way(VALUES[name], way), 1, 2, 3)
        assert cluster.is_promised() == is_promised, "a restart changes nothing"
        # With these values, a node may start, and fail only when they are read.
        fails_at_read = "`Dict`" in name or "__post_init__" in name
        starts = await cluster.starts(in_way(OLD, way), 3)
        assert starts == is_promised or (starts and fails_at_read)
        if not is_promised:
            return "noticed" if was_promised else "announced"
        assert await cluster.objects[3][0].view() == [100, 100]
        return "refused" if is_refused else "kept" if fails_at_read else "dropped"

    assert run(way, VALUES[name], scenario) == OUTCOMES[name][way]


@pytest.mark.ci
@pytest.mark.parametrize("way", WAYS)
def test_check_announces_what_the_status_will(way, tmp_path):
    async def scenario(world):
        await cluster.hold(in_way(OLD, way), 1, 2, 3)
        await cluster.objects[1][0].sell(1)
        await world.stop_all()

    (cluster := Held(way)).world.run(scenario)
    saved(cluster.hosts[1].disk, tmp_path)
    for name, source in VALUES.items():
        report = check_upgrade(tmp_path, Service(*objects_of(in_way(source, way)), execute_on=WAYS[way]))
        is_announced = OUTCOMES[name][way] == "announced"
        assert (report.why_not_back is not None) == is_announced, name
        assert any("going back is not possible" in each for each in report.warnings) == is_announced


@pytest.mark.parametrize("way", [ONCE, EVERYWHERE])
def test_import_refuses_what_the_previous_release_cannot_read(way):
    async def scenario(cluster, shop):
        for cents, is_written in (None, False), (5, True):
            assert await cluster.import_line("Shop", "rows", 1, {"cents": cents}) == is_written
            assert await cluster.import_line("prices", None, "a", cents) == is_written
        await cluster.compact()
        assert await cluster.starts(OLD, 3)
        assert await cluster.objects[3][0].view() == [5]

    run(way, using("pass", OPTIONAL, {"Dict(int": "Dict(int | None"}), scenario)


@pytest.mark.ci
def test_promise_concerns_the_release_of_the_version_in_force():
    wider = using("pass", OPTIONAL)

    async def scenario(cluster, shop):
        third = changed(
            wider, {"    @query\n": "    @command(since=3)\n    def more(self) -> None: ...\n\n    @query\n"}
        )
        await cluster.hold(third, 1, 2, 3)
        assert not cluster.is_promised()
        await cluster.start(wider, 1, 2, 3)
        await cluster.world.sleep(10)
        await cluster.hold(third, 1, 2, 3)
        assert cluster.is_promised()

    run(EVERYWHERE, wider, scenario)


def test_node_that_never_ran_the_previous_release_can_go_back():
    marked = "@evolved(added={'note': 2})\n@dataclass\nclass Row"
    old = changed(OLD, {"Dict(int": "Dict(Row"})
    new = changed(old, NOTE, {"@dataclass\nclass Row": marked})
    types = [codec_of(None, Objects(objects_of(each)).signature).types for each in (old, new)]
    types[0].require_compatible("data", types[1].catalog, 1)
    with pytest.raises(ConfigurationError):
        types[0].require_compatible("data", types[1].catalog, 2)


@pytest.mark.ci
@pytest.mark.parametrize("way", [ONCE, EVERYWHERE])
def test_refusal_uses_neither_the_key_nor_the_timer(way):
    new = using("self.rows[1].cents += 1; self.sold.emit(Sold(Area.BALCONY, 1))", BALCONY)

    async def scenario(cluster, shop):
        await shop.use_later()
        with pytest.raises(VersionTooNew):
            await shop.use.using(key="a")()
        await cluster.world.sleep(10)
        await cluster.start(new, 1, 2, 3)
        await cluster.world.sleep(20)
        await cluster.objects[1][0].use.using(key="a")()
        assert await cluster.objects[1][0].view() == [102]
        assert not any(status.diverged for status in cluster.statuses())

    run(way, new, scenario)


# -- recorded outcomes

RESULTS = {
    "an enum member": BALCONY,
    "a field": {
        "    price: int\n": "    price: int\n    note: str = ''\n",
        "class Ticket": "@evolved(added={'note': 2})\nclass Ticket",
    },
    "a field without a mark": {"    price: int\n": "    price: int\n    note: str = ''\n"},
    "None": {"price: int": "price: int | None"},
    "float": {"price: int": "price: float"},
}


@pytest.mark.parametrize(
    ("name", "way"), [(name, way) for name in RESULTS for way in WAYS][:: by_level(quick=15, ci=1)]
)
def test_retry_gets_its_result_after_going_back(name, way):
    async def scenario(cluster, shop):
        await shop.sell.using(key="a")(2)
        await cluster.hold(in_way(OLD, way), 1, 2, 3)
        area, price = await cluster.objects[1][0].sell.using(key="a")(2)
        assert (area.name, price) == ("STALLS", 100)

    run(way, using("pass", RESULTS[name]), scenario)


def test_retry_gets_no_result_that_would_lose_something():
    async def scenario(cluster, shop):
        await shop.use.using(key="a")()
        await cluster.hold(OLD, 1, 2, 3)
        with pytest.raises(OutcomeUnknown):
            await cluster.objects[1][0].use.using(key="a")()

    run(ONCE, using("return Ticket(Area.STALLS, 0.5)", RESULTS["float"]), scenario)


@pytest.mark.ci
@pytest.mark.parametrize("way", [ONCE, EVERYWHERE])
def test_result_with_a_marked_addition_is_refused_until_its_version_is_in_force(way):
    new = using("self.rows[1].cents += 1; return Ticket(Area.BALCONY, 1)", BALCONY)

    async def scenario(cluster, shop):
        with pytest.raises(VersionTooNew, match="use cannot return this value in `area`"):
            await shop.use()
        await cluster.start(new, 1, 2, 3)
        await cluster.world.sleep(10)
        assert (await cluster.objects[1][0].use()).area.name == "BALCONY"
        assert await cluster.objects[1][0].view() == [101]

    run(way, new, scenario)


# -- a restore


@pytest.mark.ci
@pytest.mark.parametrize("returns", [False, True], ids=["held", "after going back"])
def test_later_objects_skip_the_numbers_of_a_restore(returns):
    new = changed(OLD, {'"sizes")]': '"sizes"), Since(2, Dict(int, "more"), Queue(int, "jobs"), Locks())]'})

    async def restored(world):
        await cluster.hold(new, 1)
        skipped_to = cluster.statuses()[0].last_index - 10
        await cluster.compact()
        assert cluster.is_promised()
        if returns:
            await cluster.hold(OLD, 1)
            await cluster.objects[1][0].sell(2)
            await cluster.compact()
        await cluster.start(new, 1)
        await world.sleep(10)
        more, jobs, _ = cluster.objects[1][-1].objects
        assert await more.put("a", 1) > skipped_to > 1_000
        assert await jobs.put(1) > skipped_to

    cluster = Held(ONCE, [run(ONCE, new, lambda held, shop: held.restored_disk())])
    cluster.world.run(restored)
