"""One check lists all missing declarations, and the program starts once the printed code is pasted."""

import json
import re
import sys

import pytest

from tests.classes.upgrades.edits import objects_of
from tests.classes.upgrades.folders import saved
from tests.cli.shell import totora
from totora import ConfigurationError, check_upgrade
from totora.machines import Objects
from totora.sim.world import World

pytestmark = pytest.mark.release

SOURCE = """
import enum
from dataclasses import dataclass
import msgspec
from totora import *
from totora.objects import Counter, Dict, Queue

class Tier(enum.IntEnum):
    BASIC = 1
    GOLD = 2

@evolved(added={"seat": VERSION})
@dataclass
class Order:
    sku: str
    paid: int
    seat: str = ""

@dataclass
class Row:
    guest: str
    weight: float
    age: int
    size: bytes

@dataclass
class Flag:
    on: bool
    why: str

class Card(msgspec.Struct, tag=True):
    number: str

class Cash(msgspec.Struct, tag=True):
    pass

class Shop(Replicated, removed={"old": VERSION}):
    rows: dict[int, Row]
    moves: list[str]
    calls: int

    @command(changed=VERSION)
    def buy(self, order: Order, tier: Tier, payment: Card | Cash) -> None:
        self.rows[1] = Row("Ann", 1.5, 30, b"L")
        self.moves.append("in")
        self.calls = 1

    @command
    def move(self) -> None: ...

    @migration(VERSION)
    def first(self) -> None: ...

class Bank(Replicated):
    total: int

    @command
    def pay(self) -> None: ...

def objects():
    return [Shop(), Bank(), Dict(Flag, "flags"), Queue(str, "mails")]

async def work(shop, bank, flags, mails):
    await shop.buy(Order("pear", 1), Tier.GOLD, Cash())
    await flags.put("a", Flag(True, "test"))
"""

MAILS, MORE = 'Queue(str, "mails")', 'Queue(int, "more")'
EDITS = {
    "add enum members": {"    GOLD = 2\n": "    GOLD = 2\n    STAFF = 3\n    GUEST = 4\n"},
    "rename an enum member": {"BASIC": "PLAIN"},
    "add fields": {
        '    seat: str = ""\n': '    seat: str = ""\n    gift: bool = False\n    rush: bool = False\n'
    },
    "rename a field of an argument": {"paid": "cents"},
    "rename fields of the state": {"guest": "name", "age: int": "years: int"},
    "remove fields of the state": {"    weight: float\n": "", "    size: bytes\n": ""},
    "remove a field of a value": {"    why: str\n": ""},
    "add classes to a union": {
        "Card | Cash": "Card | Cash | Gift | Debt",
        "class Cash": "class Gift(msgspec.Struct, tag=True): ...\nclass Debt(msgspec.Struct, tag=True): ...\nclass Cash",
    },
    "add parameters": {
        ") -> None:\n        self.rows": ', note: str = "", count: int = 1) -> None:\n        self.rows'
    },
    "add a command": {"    @migration": "    @command\n    def clear(self) -> None: ...\n\n    @migration"},
    "remove a command": {"    @command\n    def move": "    def move"},
    "rename an attribute": {"moves": "history"},
    "rename an attribute with changed records": {"rows": "guests"},
    "remove an attribute": {"    calls: int\n": ""},
    "add a migration": {
        "    total: int\n": "    total: int\n\n    @migration(VERSION)\n    def fill(self) -> None: ...\n"
    },
    "add an object": {"return [": f"return [{MORE}, "},
    "remove an object": {f", {MAILS}]": "]"},
}
CONVERSION = {"Bank(Replicated": "Bank(Transactional"}


def edited(version, *edits):
    source = SOURCE
    for old, new in (change for edit in edits for change in edit.items()):
        assert old in source, old
        source = source.replace(old, new)
    return source.replace("VERSION", str(version))


@pytest.fixture(scope="module", params=[2, 5])
def version(request):
    return request.param


@pytest.fixture(scope="module")
def disk(version):
    async def scenario(world):
        await world.start_all()
        await world.elected()
        Objects(objects := objects_of(edited(version))).bind(world.hosts[1].running)
        await world.sleep(1)
        await sys.modules["bookings"].work(*objects)
        await world.stop_all()
        return world.hosts[1].disk

    return World(1, size=1, machine=lambda: Objects(objects_of(edited(version)))).run(scenario)


@pytest.fixture(scope="module")
def data(disk, tmp_path_factory):
    return saved(disk, tmp_path_factory.mktemp("data"))


def pasted(source, printed):
    """Put each printed line where the comment above it says."""
    for where, line in re.findall(r"^# (.*)\n(.*)", printed, re.MULTILINE):
        if found := re.fullmatch(r"above class (\w+)", where):
            place, text = rf"(@evolved.*\n)?(?=(@dataclass\n)?class {found[1]}\b)", f"{line}\n"
        elif found := re.match(r"above \w+\.(\w+)", where):
            place, text = rf"(@.*\n    )?(?=def {found[1]}\b)", f"{line}\n    "
        elif found := re.fullmatch(r"the first line of class (\w+)", where):
            place, text = rf"class {found[1]}\b.*", line
        elif where == "in objects=":
            place, text = r"return \[", f"return [{line}, "
        elif where.endswith("'more'"):
            place, text = re.escape(MORE), line.replace("...", MORE)
        else:
            assert where.endswith("'mails'")
            place, text = r"return \[", f"return [{line.replace('...', MAILS)}, "
        source, count = re.subn(place, text, source, count=1)
        assert count == 1, where
    return source


def refusal(data, source):
    with pytest.raises(ConfigurationError) as raised:
        check_upgrade(data, objects_of(source))
    return str(raised.value)


@pytest.mark.parametrize("name", [*EDITS, "all"])
def test_printed_code_makes_the_check_pass(name, version, data):
    source = edited(version, *((*EDITS.values(), CONVERSION) if name == "all" else [EDITS[name]]))
    printed = refusal(data, source)
    assert f"Declare version {version + 1}." in printed
    report = check_upgrade(data, objects_of(pasted(source, printed)))
    # The previous release cannot read a value of a `Dict` that lacks a required field.
    lacks_field = name in ("all", "remove a field of a value")
    assert (len(report.warnings), report.why_not_back is not None) == (lacks_field, lacks_field), printed


def test_renames_keep_the_data_and_earlier_declarations(version, data):
    source = edited(version, *EDITS.values())
    printed = refusal(data, source)
    assert f'@command(changed={version}, added={{"note": {version + 1}, "count": {version + 1}}})' in printed
    assert f'removed={{"old": {version}, "calls": {version + 1}}}' in printed
    check_upgrade(data, objects := objects_of(pasted(source, printed)))
    (shop,) = (each for each in objects if type(each).__name__ == "Shop")
    assert (vars(shop.guests[1]), shop.history) == ({"name": "Ann", "years": 30}, ["in"])


RENAMES = {
    "class": ("Shop", "Store", {"class Shop": "class Store", "[Shop()": "[Store()"}),
    "class in Since": ("Shop", "Store", {"class Shop": "class Store", "[Shop()": "[Since(9, Store())"}),
    "dictionary": ("flags", "switches", {'"flags"': '"switches"'}),
    "queue": ("mails", "letters", {'"mails"': '"letters"'}),
}


@pytest.mark.parametrize(("old", "new", "edit"), RENAMES.values(), ids=RENAMES)
def test_renamed_object_is_advised_to_keep_its_name(old, new, edit, version, data, disk):
    async def scenario(world):
        world.hosts[1].disk = disk.copy()
        with pytest.raises(ConfigurationError, match=advice):
            await world.hosts[1].start()

    advice = rf"the object '{old}' is missing: if you renamed .* name='{old}'.* discard its data.*Removed"
    source = edited(version, edit)
    World(1, size=1, machine=lambda: Objects(objects_of(source))).run(scenario)
    printed = refusal(data, source)
    assert re.search(advice, printed.splitlines()[1])
    ((where, line),) = re.findall(r"^# (.*)\n(.*)", printed, re.MULTILINE)
    assert (repr(new) in where, line) == (True, f'name="{old}"')
    source = re.sub(rf'Since\(9, Store\(\)\)|Store\(\)|"{new}"', lambda found: named(found[0], line), source)
    assert check_upgrade(data, objects_of(source)).warnings == ()


def named(code, argument):
    return f"Store({argument})" if "Store" in code else argument


@pytest.mark.parametrize("new", [MORE, 'Dict(int, "more")', 'Counter("more")', 'Locks("more")'])
def test_ready_made_object_is_not_taken_for_a_renamed_class(new, version, data):
    printed = refusal(data, edited(version, {"Bank(), ": f"{new}, ", "Dict, Queue": "Dict, Locks, Queue"}))
    assert 'name="' not in printed


def test_code_that_removes_an_object_says_that_it_discards_the_data(version, data):
    printed = refusal(data, edited(version, EDITS["add an object"], EDITS["remove an object"]))
    assert f"discard the data of the object 'mails'\nRemoved({version + 1}, ...)" in printed


def test_deleted_migration_needs_a_baseline(version, data):
    source = edited(version, {"    @migration(VERSION)\n": ""})
    assert check_upgrade(data, objects_of(pasted(source, refusal(data, source)))).warnings == ()


def test_release_without_any_version_gets_the_next_one(version, data):
    unmarked = {
        "    @migration(VERSION)\n": "",
        "(changed=VERSION)": "",
        ', removed={"old": VERSION}': "",
        '@evolved(added={"seat": VERSION})\n': "",
    }
    source = edited(version, EDITS["remove an attribute"], unmarked)
    printed = refusal(data, source)
    assert "start the newer program" in printed
    assert f"Baseline({version})" in printed
    assert f'removed={{"calls": {version + 1}}}' in printed


def test_declarations_join_a_version_that_the_release_has(version, data):
    later = {"@command\n    def pay": f"@command(changed={version + 2})\n    def pay"}
    assert f"@command(since={version + 2})" in refusal(data, edited(version, later, EDITS["add a command"]))


def test_changes_without_a_declaration_are_listed_too(version, data):
    printed = refusal(data, edited(version, {"sku: str": "sku: int", "guest: str": "guest: int"}))
    assert ("`order.sku` was str" in printed, "`guest` was str" in printed, "Declare" in printed) == (
        True,
        True,
        False,
    )


def test_conversion_alone_is_a_warning(version, data):
    (warning,) = check_upgrade(data, objects_of(edited(version, CONVERSION))).warnings
    assert f"converted={version + 1}" in warning


def test_start_of_a_node_names_the_next_version(version, disk):
    async def scenario(world):
        world.hosts[1].disk = disk.copy()
        with pytest.raises(ConfigurationError, match=rf"@command\(since={version + 1}\)"):
            await world.hosts[1].start()

    source = edited(version, EDITS["add a command"])
    World(1, size=1, machine=lambda: Objects(objects_of(source))).run(scenario)


@pytest.mark.parametrize("version", [2], indirect=True)
def test_command_prints_the_code(version, data, tmp_path):
    (program := tmp_path / "release.py").write_text(source := edited(version, *EDITS.values(), CONVERSION))
    words = "check-upgrade", "--data", data, "--objects", "release:objects"
    variables = {"PYTHONPATH": str(tmp_path), "PYTHONDONTWRITEBYTECODE": "1"}
    refused = totora(*words, **variables)
    assert "other changes" in refused.failed()
    assert json.loads(totora(*words, "--json", **variables).out)["code"] in refused.out
    program.write_text(pasted(source, refused.out))
    assert totora(*words, **variables).code == 0
