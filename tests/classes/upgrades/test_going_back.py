"""Under a hold, the previous release starts exactly if the status says so."""

import sys
from types import ModuleType, SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.classes.upgrades.deployment import history
from tests.classes.upgrades.edits import EDITS, POSITIONAL, objects_of
from tests.classes.upgrades.folders import saved
from tests.classes.upgrades.going_back import WAYS, Held, with_version
from tests.classes.upgrades.guide import documented, rows
from tests.classes.upgrades.transactional_edits import OWN_EDITS, changed, transactional
from totora import ConfigurationError, OutcomeUnknown, Service, VersionTooNew, check_upgrade
from totora.classes.node.apply.stored_values import ObjectValues
from totora.classes.node.user_code.decoding_code import DecodingCode
from totora.facade.machine_api import codec_of
from totora.machines import Objects

pytestmark = pytest.mark.release

ONCE, EVERYWHERE, PLAIN = WAYS

# -- each row of the table of edits


def edit_cases():
    outcomes = documented() | documented("edit of a transactional class")
    kept = {name for name, row in outcomes.items() if row["hold, go back"] != "refused"}
    for name, edit in EDITS.items():
        for record in edit.records if name in kept else ():
            yield name, record, PLAIN
            # `tests.classes.deploys` varies the kinds of records where commands run once.
            for way in (ONCE, EVERYWHERE) if record in (edit.records[0], *POSITIONAL) else [EVERYWHERE]:
                yield name, record, way
    for name in OWN_EDITS:
        for way in (ONCE, EVERYWHERE) if name in kept else ():
            yield name, None, way


def releases_of(name, record, way):
    """record: None for an edit that only transactional classes have."""
    if record is None:
        return OWN_EDITS[name]
    releases = EDITS[name].releases(record)
    return releases if way == PLAIN else tuple(map(transactional, releases))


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


@pytest.mark.parametrize(("name", "record", "way"), list(edit_cases()))
def test_previous_release_starts_after_each_edit(name, record, way):
    releases = releases_of(name, record, way)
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
from typing import Annotated, NamedTuple, NotRequired, TypedDict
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
    def __post_init__(self): assert self.seats > 0 and self.seats <= MOST

MOST = 8

class Stock(TypedDict):
    left: int

class Limit(msgspec.Struct):
    most: int
    level: Tier = Tier.BASIC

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
    stocks: Table[int, Stock]
    limits: Table[int, Limit]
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
THIRD = {'"sizes")]': '"sizes"), Since(3, Dict(int, "more"))]'}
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
    "such an enum member as a default": using(
        "self.limits[1] = Limit(1)",
        GOLD,
        {
            "class Tier": "@evolved(added={'GOLD': 2})\nclass Tier",
            "level: Tier = Tier.BASIC": "level: Tier = Tier.GOLD",
        },
    ),
    "an enum member without a mark": using("self.rows[1].tier = Tier.GOLD", GOLD),
    "`None`, after `int` became optional": using("self.rows[1].cents = None", OPTIONAL),
    "a missing key, after it became `NotRequired`": using(
        "self.stocks[1] = Stock()", {"left: int": "left: NotRequired[int]"}
    ),
    "`UNSET`, after a field began to allow it": using(
        "self.limits[1] = Limit()", {"most: int": "most: int | msgspec.UnsetType = msgspec.UNSET"}
    ),
    "a fraction, after `int` became `float`": using(
        "self.rows[1].cents += 0.5", {"cents: int": "cents: float"}
    ),
    "beyond the former constraint of a field": using("self.rows[1].seats = 10", {"le=9)": "le=20)"}),
    "beyond the former constraint of a table's keys": using("self.rows[100] = Row(1)", {"le=99)": "le=999)"}),
    "one that the former `__post_init__` rejects": using(
        "self.parties[1] = Party(0)", {"seats > 0": "seats >= 0"}
    ),
    "one that it rejects because of a former constant": using(
        "self.parties[1] = Party(9)", {"MOST = 8": "MOST = 9"}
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


CASES = [(name, way) for name in VALUES for way in WAYS]


@pytest.mark.parametrize(("name", "way"), CASES)
def test_value_has_documented_outcome(name, way):
    async def scenario(cluster, shop):
        await shop.sell(2)
        await cluster.compact()
        was_promised = cluster.is_promised()
        has_condition = any(status.upgrade.back_unless for status in cluster.statuses())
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
        fails_at_read = "`Dict`" in name or "rejects" in name
        starts = await cluster.starts(in_way(OLD, way), 3)
        assert starts == is_promised or (starts and fails_at_read)
        if not is_promised:
            assert has_condition == was_promised
            return "noticed" if was_promised else "announced"
        assert await cluster.objects[3][0].view() == [100, 100]
        return "refused" if is_refused else "kept" if fails_at_read else "dropped"

    assert run(way, VALUES[name], scenario) == OUTCOMES[name][way]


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
        assert any(", unless " in each for each in report.warnings) == (OUTCOMES[name][way] == "noticed"), (
            name
        )


@pytest.mark.parametrize("name", ["one that the former `__post_init__` rejects", "a fraction in an event"])
def test_correction_does_not_renew_the_promise(name):
    async def scenario(cluster, shop):
        await cluster.hold(OLD, 1, 2, 3)
        await cluster.hold(using("pass"), 1, 2, 3)
        assert not cluster.is_promised()
        await cluster.start(using("pass"), 1, 2, 3)
        await cluster.world.sleep(10)
        await cluster.hold(changed(using("pass"), THIRD), 1, 2, 3)
        assert cluster.is_promised()

    run(EVERYWHERE, VALUES[name], scenario)


def obstacle_after(former, source, version, rules):
    """What a program finds at its start. former: the stored catalog."""
    objects = Objects(objects_of(source))
    releases = codec_of(None, objects.signature).types.catalog.after(former, version).releases
    summary = SimpleNamespace(machine_version=version, rules=rules)
    return ObjectValues(objects).completed(releases, summary, None)[version].obstacle


def catalog_of(source, *, is_recorded):
    """is_recorded: False: as release 0.4.0 has stored it."""
    objects = Objects(objects_of(source))
    catalog, values = codec_of(None, objects.signature).types.catalog, ObjectValues(objects)
    summary = SimpleNamespace(machine_version=catalog.version, rules=6)
    releases = values.completed(catalog.after(catalog, catalog.version).releases, summary, None)
    return replace(catalog.with_decoding(None, values.checksums), releases=releases if is_recorded else {})


@pytest.mark.parametrize("version", [1, 2])
def test_unknown_release_gets_no_promise(version):
    old = OLD if version == 1 else using("pass")
    new = changed(old, THIRD)
    assert obstacle_after(catalog_of(old, is_recorded=True), new, version, 6) is None
    assert obstacle_after(catalog_of(old, is_recorded=False), old, version, 6) is None
    for former in catalog_of(old, is_recorded=False), catalog_of(new, is_recorded=True):
        assert "no record of its types" in obstacle_after(former, new, version, 6)


@pytest.mark.parametrize(("values", "is_promised"), [("Row", True), ("Party", False)])
def test_values_of_release_0_4_0_are_known_unless_they_run_code(values, is_promised):
    old = changed(OLD, {"Shop(), Dict(int": f"Dict({values}"})
    new = changed(old, {'"sizes")]': '"sizes"), Since(2, Dict(int, "more"))]'})
    assert (obstacle_after(catalog_of(old, is_recorded=False), new, 1, 6) is None) == is_promised


def test_earlier_rules_refuse_no_marked_addition():
    former, new = catalog_of(OLD, is_recorded=True), VALUES["an enum member with `added=`"]
    assert "feature level 6 does not refuse it" in obstacle_after(former, new, 1, 6)
    assert obstacle_after(former, new, 1, 7) is None


CHECKS = {
    "a global": ("LOW = 111", "self.x > LOW"),
    "a constant of the class": ("", "self.x > self.LOW"),
    "a constant of a helper": ("LOW = 111\ndef low(): return LOW", "self.x > low()"),
    "a default of a helper": ("def low(at=111): return at", "self.x > low()"),
    "a closure": ("low = (lambda at: lambda: at)(111)", "self.x > low()"),
    "a set": ("KNOWN = {111, 5}", "self.x in KNOWN"),
    "a dictionary": ("KNOWN = {'a': [111]}", "self.x in KNOWN['a']"),
    "a pattern": ("import re\nFORM = re.compile('111')", "FORM.match(str(self.x))"),
    "a method of a field": ("", "self.inner.is_valid()"),
    "another class": ("class Limits:\n    LOW = 111", "self.x > Limits.LOW"),
    "an object": ("import decimal\nLOW = decimal.Decimal(111)", "self.x > LOW"),
}


@pytest.mark.parametrize("name", CHECKS)
def test_fingerprint_covers_what_a_check_uses(name, tmp_path, monkeypatch):
    above, check = CHECKS[name]
    source = (
        f"from dataclasses import dataclass\n{above}\n@dataclass\nclass Inner:\n    y: int\n"
        "    def is_valid(self): return self.y > 111\n@dataclass\nclass Row:\n    x: int\n    inner: Inner\n"
        f"    LOW = 111\n    def __post_init__(self): assert {check}\n"
    )

    def fingerprint(file, source):
        (path := tmp_path / file).write_text(source)
        monkeypatch.setitem(sys.modules, "checked", module := ModuleType("checked"))
        module.__file__ = str(path)
        exec(compile(source, path, "exec"), vars(module))  # noqa: S102 - the source above
        return DecodingCode(module.Row).fingerprint

    first = fingerprint("first.py", source)
    assert fingerprint("same.py", source) == first != fingerprint("edited.py", source.replace("111", "112"))
    is_exact = name not in ("another class", "an object")
    assert (fingerprint("longer.py", source + "OTHER = 1\n") == first) == is_exact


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


@pytest.mark.parametrize(("name", "way"), [(name, way) for name in RESULTS for way in WAYS])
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
