"""An edited `__post_init__` neither rejects nor changes values that are stored as bytes and decoded later."""

import sys
from dataclasses import make_dataclass
from functools import cache
from itertools import count, product
from types import ModuleType

import pytest
from msgspec.structs import replace

from tests.classes.upgrades.deployment import SETTINGS, Deployment
from tests.classes.upgrades.folders import saved
from totora import ConfigurationError, Context, Replicated, check_upgrade, command
from totora.classes.node.user_code.decoding_code import DecodingCode
from totora.machines import Objects
from totora.raft.storage.identity import _write, read_identity
from totora.schema.catalog import DECODING_CODES_MAX, Catalog
from totora.sim import World

pytestmark = pytest.mark.release

PROGRAM = """
from dataclasses import dataclass
from msgspec import Struct
from totora import Context, Events, Replicated, command, query
from totora.objects import Dict, Queue, Set

LEAST = {least}

def require_least(cents):
    if cents < LEAST: raise ValueError("too cheap\\n" + "!" * 1_000)

{record}
    cents: {number}
    tags: frozenset[str]
    {edit}

{value}

class Shop(Replicated):
    paid: list[int]
    {events}

    @command
    def plan(self) -> None: {plan}

    @command
    def pay(self, value: {argument}) -> None: self.paid.append(cents_in(value))

    @query
    def all(self) -> list[int]: return self.paid

def new(cents=49): return wrap(Price(cents, frozenset("abcdefgh")))

def objects(): return [{container}]
"""

PLAIN = "Value, wrap, cents_in = Price, lambda it: it, lambda it: it.cents"
NESTED = """
{}
    prices: tuple[frozenset[Price] | None, ...]

def wrap(price): return Value(prices=(None, frozenset([price])))
def cents_in(value): return next(iter(value.prices[1])).cents
"""
DATACLASS = "@dataclass(unsafe_hash=True)\nclass Price:"
RECORDS = {
    "dataclass": (DATACLASS, PLAIN),
    "struct": ("class Price(Struct, frozen=True, array_like=True):", PLAIN),
    "in a struct": (DATACLASS, NESTED.format("class Value(Struct):")),
    "in a model": (DATACLASS, NESTED.format("from pydantic import BaseModel\nclass Value(BaseModel):")),
}
CONTAINERS = {
    "Dict": "the values of 'prices'",
    "Set": "the values of 'prices'",
    "Queue": "the values of 'prices'",
    "dead letter": "the values of 'prices'",
    "timer": "the pending timers of Shop.pay",
    "event": "the events Shop.changes",
}

HOOK = "def __post_init__(self): "
ASSIGN = "(__import__('msgspec').structs.force_setattr if isinstance(self, Struct) else setattr)"
REJECTS = HOOK + "require_least(self.cents)"
CHANGES = HOOK + ASSIGN + "(self, 'cents', self.cents * 100)"
HARMLESS = HOOK + ASSIGN + "(self, 'cents', abs(self.cents))"
FILLS = f"note: str = ''\n    {HOOK}{ASSIGN}(self, 'note', self.note or 'none')"

CASES = list(product(CONTAINERS, RECORDS))[::-1]
_NUMBERS = count()


def source(container, record="dataclass", edit="", *, least=100, number="int"):
    plans = {"timer": "Context(self).after(60, self.pay, new())", "event": "self.changes.emit(new())"}
    return PROGRAM.format(
        least=least,
        record=RECORDS[record][0],
        number=number,
        edit=edit,
        value=RECORDS[record][1],
        events="changes = Events(Value)" if container == "event" else "",
        plan=plans.get(container, "pass"),
        argument="Value" if container == "timer" else "int",
        container="Shop()"
        if container in plans
        else container.replace("dead letter", "Queue") + "(Value, 'prices')",
    )


@pytest.fixture(scope="module")
def load(tmp_path_factory):
    """Returns the module of a source, which is in a file unless `has_file` is false."""
    folder = tmp_path_factory.mktemp("releases")

    @cache
    def compiled(text, has_file):
        module, name = ModuleType("shop"), "<string>"
        if has_file:
            module.__file__ = name = str(folder / f"shop{next(_NUMBERS)}.py")
            (folder / name).write_text(text)
        sys.modules["shop"] = module
        exec(compile(text, name, "exec"), vars(module))  # noqa: S102 - the source above
        return module

    def load(text, *, has_file=True):
        sys.modules["shop"] = module = compiled(text, has_file)
        return module

    yield load
    sys.modules.pop("shop", None)


class Host:
    """A node that stores one value, by default in a cluster of its own."""

    def __init__(self, container, world=None, id=1):
        self.world = world or World(1, size=1, settings=SETTINGS)
        self.host, self.container = self.world.hosts[id], container

    async def start(self, module, *others):
        await self.host.stop()
        self.module, (self.object,) = module, module.objects()
        machine = Objects([self.object, *others])
        self.world.machine = lambda: machine
        machine.bind(await self.host.start())

    async def run(self, module, *others):
        await self.start(module, *others)
        await self.world.elected()

    async def store(self):
        match self.container:
            case "Dict":
                await self.object.put("k" * 1_000, self.module.new())
            case "Set":
                await self.object.add(self.module.new())
            case "Queue" | "dead letter":
                await self.object.put(self.module.new())
            case _:
                await self.object.plan()
        if self.container == "dead letter":
            await (await self.object.take()).reject()

    async def read(self):
        match self.container:
            case "Dict":
                value = await self.object.get("k" * 1_000)
            case "Set":
                (value,) = await self.object.all()
            case "Queue":
                _, value = await anext(aiter(self.object.items()))
            case "dead letter":
                value = (await anext(aiter(self.object.dead_letters))).value
            case "event":
                value = (await anext(aiter(self.object.changes.listen(after=0)))).value
            case _:
                await self.world.sleep(61)
                return sum(await self.object.all())
        return self.module.cents_in(value)


def play(container, first, scenario):
    """Run the scenario after the first release has stored a value."""
    host = Host(container)

    async def whole(_):
        await host.run(first)
        await host.store()
        await scenario(host)
        await host.host.stop()

    host.world.run(whole)
    return host


async def refused(host, module, verb, *others):
    with pytest.raises(ConfigurationError, match=verb) as raised:
        await host.run(module, *others)
    message = str(raised.value)
    assert message.isprintable()
    assert len(message) < 600
    if (host.container, verb) != ("event", "changes"):  # The check of a restored state comes first.
        assert CONTAINERS[host.container] in message
        assert "Price" in message


@pytest.mark.parametrize(("container", "record"), CASES)
def test_only_an_edit_that_rejects_or_changes_a_value_is_refused(container, record, load):
    async def scenario(host):
        await refused(host, load(source(container, record, REJECTS)), "rejects")
        await refused(host, load(source(container, record, CHANGES)), "changes")
        await host.run(load(source(container, record, HARMLESS)))
        await refused(host, load(source(container, record, REJECTS)), "rejects")
        await host.run(load(source(container, record)))
        assert await host.read() == 49

    play(container, load(source(container, record)), scenario)


@pytest.mark.parametrize(("container", "record"), CASES[::5])
def test_known_code_starts_although_it_rejects_a_value(container, record, load, tmp_path):
    strict = source(container, record, REJECTS)

    async def scenario(host):
        for text in (
            strict,
            strict,
            "# another edit\n" + strict,
            source(container, record, HARMLESS),
            strict,
        ):
            await host.run(load(text))

    host = play(container, load(source(container, record, REJECTS, least=1)), scenario)
    (warning,) = check_upgrade(saved(host.host.disk, tmp_path), load(strict).objects()).warnings
    assert f"rejects one of {CONTAINERS[container]}" in warning


@pytest.mark.parametrize("container", ["Dict", "timer", "event"])
def test_backup_is_checked(container, load, tmp_path):
    cluster = Deployment()

    async def back_up(world):
        hosts = [Host(container, world, id) for id in cluster.hosts]
        for host in hosts:
            await host.start(load(source(container)))
        await world.elected()
        await hosts[0].store()
        return await cluster.restored_disk()

    saved(cluster.world.run(back_up), tmp_path)
    assert check_upgrade(tmp_path, load(source(container, edit=HARMLESS)).objects()).warnings == ()
    with pytest.raises(ConfigurationError, match=f"rejects one of {CONTAINERS[container]}"):
        check_upgrade(tmp_path, load(source(container, edit=REJECTS)).objects())


@pytest.mark.parametrize("record", ["struct", "in a model"])
@pytest.mark.parametrize(
    ("edit", "number"), [(FILLS, "int"), (HARMLESS, "float")], ids=["added field", "float"]
)
def test_what_the_bytes_do_not_say_is_no_change(record, edit, number, load):
    async def scenario(host):
        await host.run(load(source("Dict", record, edit, number=number)))
        assert await host.read() == 49

    play("Dict", load(source("Dict", record)), scenario)


def test_renamed_field_is_compared(load):
    def renamed(edit):
        declaration = "@__import__('totora').evolved(renamed={'amount': 'stored'})\n@dataclass("
        text = source("Dict", edit=edit).replace("cents", "amount").replace("@dataclass(", declaration)
        return load(text.replace("'stored'", "'cents'").replace("amount_in", "cents_in"))

    async def scenario(host):
        await refused(host, renamed(CHANGES), "changes")
        await host.run(renamed(HARMLESS))

    play("Dict", load(source("Dict")), scenario)


@pytest.mark.parametrize("has_file", [True, False])
def test_edit_of_a_called_function_is_checked(has_file, load):
    first = source("Dict", edit=REJECTS, least=1)

    async def scenario(host):
        await refused(host, load(first.replace("< LEAST", "< 50 * LEAST"), has_file=has_file), "rejects")

    play("Dict", load(first, has_file=has_file), scenario)


def test_value_of_another_type_or_a_deleted_one_does_not_count(load):
    async def scenario(host):
        await host.object.machine.put("foreign", b"\x81\xa5cents\xa3few")
        await host.object.machine.put("damaged", b"\xc1")
        await host.object.delete("k" * 1_000)
        await host.run(load(source("Dict", edit=REJECTS)))

    play("Dict", load(source("Dict")), scenario)


class Clock(Replicated):
    """Its own restarts execute the log again, because it has `prepare()`."""

    ticks: int

    def prepare(self) -> None:
        self._is_ready = True

    @command
    def tick(self) -> None:
        Context(self).after(1, self.tick)


def test_edit_outside_the_code_of_the_objects_is_checked(load):
    host = Host("Dict")

    async def scenario(_):
        await host.run(load(source("Dict")), Clock())
        await host.store()
        await refused(host, load(source("Dict", edit=REJECTS)), "rejects", Clock())

    host.world.run(scenario)


def test_directory_without_checksums_is_not_checked(load):
    async def scenario(host):
        await host.host.stop()
        host.host.disk.fault = lambda *_: None
        _write(host.host.disk, replace(read_identity(host.host.disk), schemas=b""))
        await host.run(load(source("Dict", edit=REJECTS)))

    play("Dict", load(source("Dict")), scenario)


def test_catalog_keeps_the_latest_checksums():
    catalog = Catalog(decoding={"gone": (1,)})
    for checksum in [*range(100), 90]:
        catalog = Catalog().with_decoding(catalog, {"prices": checksum})
    assert list(catalog.decoding) == ["prices"]
    assert len(set(catalog.decoding["prices"])) == DECODING_CODES_MAX
    assert catalog.decoding["prices"][-2:] == (99, 90)


@pytest.mark.parametrize(
    "decorator",
    [
        "",
        "@cache",
        "@contextmanager",
        "@partial",
        "@(lambda inner: partial(map, inner))",
        "@(lambda inner: lambda row, call=inner: call(row))",
        "@(lambda inner: lambda row: inner(row))",
    ],
)
@pytest.mark.parametrize("call", ["normalize(self)", "helpers.normalize(self)"])
def test_functions_of_other_modules_of_the_user_count(decorator, call, monkeypatch):
    def checksum(body):
        helpers, scope = ModuleType("helpers"), {"__name__": "shop"}
        monkeypatch.setitem(sys.modules, "helpers", helpers)
        imports = "from contextlib import contextmanager\nfrom functools import cache, partial\n"
        exec(f"{imports}{decorator}\ndef normalize(row): {body}", vars(helpers))  # noqa: S102
        exec(f"import helpers\nfrom helpers import *\ndef hook(self): {call}", scope)  # noqa: S102
        return DecodingCode(make_dataclass("Row", [], namespace={"__post_init__": scope["hook"]})).checksum

    assert checksum("pass") == checksum("pass") != checksum("row.lower()")
