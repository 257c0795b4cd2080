"""A change that cannot be stored fails its command, or is reported with its line, for each kind of record."""

import importlib.util
import sys
import warnings
from contextlib import contextmanager, nullcontext
from itertools import count

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.machinery.nodes import QUICK
from totora import InvalidRequest, Node, Service, command
from totora.raft.client.diagnosis import describe_calls, diagnose

pytestmark = pytest.mark.slow

PROGRAM = """
import dataclasses, functools, typing
import msgspec, pydantic
from totora import Table, Transactional, command, query

{record}

@dataclasses.dataclass
class Box:
    orders: dict[str, list[Order]]

def helper(order):
    {in_helper}

class Shop(Transactional):
    orders: Table[int, Order]
    boxes: Table[int, Box]
    last: Order | None = None

    @command
    def add(self) -> None:
        self.orders[1] = Order(status="held")
        self.boxes[1] = Box({{"a": [Order(status="held")]}})
        self.last = Order(status="held")

    @{mark}
    def change(self) -> None:
        order = {place}
        {in_method}
"""
FIELD = "    status: str\n"
RECORDS = {
    "dataclass": "@dataclasses.dataclass\nclass Order:\n" + FIELD,
    "slots": "@dataclasses.dataclass(slots=True)\nclass Order:\n" + FIELD,
    "frozen": "@dataclasses.dataclass(frozen=True)\nclass Order:\n" + FIELD,
    "struct": "class Order(msgspec.Struct):\n" + FIELD,
    "struct with dict": "class Order(msgspec.Struct, dict=True):\n" + FIELD,
    "model": "class Order(pydantic.BaseModel):\n" + FIELD,
    "named tuple": "class Order(typing.NamedTuple):\n" + FIELD,
}
PLACES = {"row": "self.orders[1]", "nested": 'self.boxes[1].orders["a"][0]', "attribute": "self.last"}
DATACLASS = RECORDS["dataclass"]
LINE = "@dataclasses.dataclass\nclass Line:\n    count: int\n"
SLIP = "  # The slip."

_numbers = count()


def subclass(record):
    return record.replace("Order", "Base") + "class Order(Base):\n    level: int = 0\n"


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Import the program. Returns its object, and the line of the slip."""

    def load(record, change, *, place="row", mark="command", is_in_helper=False):
        source = PROGRAM.format(
            record=record,
            place=PLACES[place],
            mark=mark,
            in_helper=change + SLIP if is_in_helper else "pass",
            in_method="helper(order)" if is_in_helper else change + SLIP,
        )
        path = tmp_path / f"shop_{next(_numbers)}.py"
        path.write_text(source)
        spec = importlib.util.spec_from_file_location(path.stem, path)
        module = importlib.util.module_from_spec(spec)
        monkeypatch.setitem(sys.modules, path.stem, module)
        spec.loader.exec_module(module)
        return module.Shop(), source[: source.index(SLIP)].count("\n") + 1

    return load


@contextmanager
def recorded():
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", RuntimeWarning)
        yield caught


def require_report(shop, line, *words):
    """The change is refused by its record, or gets one warning."""
    with recorded() as caught, Service(shop).testing():
        shop.add.wait()
        try:
            shop.change.wait()
        except AttributeError, ValueError:
            return
        shop.change.wait()
    (warning,) = caught
    assert warning.lineno == line
    for word in words:
        assert word in str(warning.message)


def require_failure(shop, *words):
    """The change is refused by its record, or fails its command each time."""
    with Service(shop).testing():
        shop.add.wait()
        for _ in range(2):
            with pytest.raises((AttributeError, ValueError, InvalidRequest)) as raised:
                shop.change.wait()
            assert not isinstance(raised.value, InvalidRequest) or all(
                word in str(raised.value) for word in words
            )


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("kind", RECORDS)
def test_unknown_field(load, kind, place):
    require_failure(load(RECORDS[kind], 'order.staus = "paid"', place=place)[0], "Order.staus")


def test_command_that_loses_an_attribute_has_no_effect_in_production(load):
    shop, _ = load(DATACLASS, 'order.note = "a"; del self.boxes[1]')

    async def scenario():
        async with Node(1, free_addresses(1), objects=[shop], settings=QUICK, data_dir=":memory:"):
            await shop.add()
            # If the first call had deleted the box, the second would raise KeyError.
            for _ in range(2):
                with pytest.raises(InvalidRequest, match=r"Order\.note is no field"):
                    await shop.change()

    run(scenario())


def test_command_that_every_node_executes_keeps_its_outcome(load):
    shop, line = load(DATACLASS, 'order.staus = "paid"')
    with recorded() as caught, Service(shop, execute_on="all").testing():
        shop.add.wait()
        shop.change.wait()
    assert [each.lineno for each in caught] == [line]


@pytest.mark.parametrize("kind", sorted(set(RECORDS) - {"model"}))
def test_field_without_annotation(load, kind):
    """pydantic refuses such a class."""
    require_failure(load(RECORDS[kind] + "    note = ''\n", 'order.note = "a"')[0], "Order.note", "annotat")


def test_list_without_annotation(load):
    require_report(*load(DATACLASS + "    notes = []\n", 'order.notes.append("a")'), "Order.notes", "annotat")


OUTSIDE_OF_FIELDS = {
    "text": ("'new'", "order.extra = 'paid'"),
    "list": ("['new']", "order.extra.append('paid')"),
    "dict": ("{'paid': False}", "order.extra.update(paid=True)"),
    "nested": ("{'tags': set()}", "order.extra['tags'].add(1)"),
    "record": ("Line(0)", "order.extra.count = 1"),
}


@pytest.mark.parametrize(("mark", "place"), [("command", "row"), ("command", "nested"), ("query", "row")])
@pytest.mark.parametrize(
    "member", ["    extra = {}\n", "    def __post_init__(self):\n        self.extra = {}\n"]
)
@pytest.mark.parametrize("case", OUTSIDE_OF_FIELDS)
def test_attribute_of_the_class_or_of_post_init(load, case, member, mark, place):
    value, change = OUTSIDE_OF_FIELDS[case]
    shop, line = load(LINE + DATACLASS + member.format(value), change, mark=mark, place=place)
    if mark == "command" and "__post_init__" not in member and case == "text":
        require_failure(shop, "Order.extra")
    else:
        require_report(shop, line, "Order.extra")


def test_unit_test_warns_of_an_attribute_of_post_init(load):
    shop, _ = load(DATACLASS + "    def __post_init__(self):\n        self.note = ''\n", "order.note = 'a'")
    shop.add.direct()
    with pytest.warns(RuntimeWarning, match="Order.note"):
        shop.change.direct()


def test_command_fails_in_a_unit_test_too(load):
    shop, _ = load(DATACLASS, "order.note = 'a'")
    shop.add.direct()
    with pytest.raises(InvalidRequest, match=r"Order\.note"):
        shop.change.direct()


@pytest.mark.parametrize("change_of_lines", ["append(Line(1))", "clear()", "insert(0, Line(5))"])
def test_outdated_derived_value_is_not_reported(load, change_of_lines):
    """The object assigns an attribute of the same name. The index has a record that changes."""
    record = (
        LINE
        + DATACLASS
        + "    lines: list[Line] = dataclasses.field(default_factory=lambda: [Line(1)])\n"
        + "    def __post_init__(self):\n        self.last = self.status\n"
        + "        self.index = dict(enumerate(self.lines))\n"
    )
    change = (
        'self.last = None; order.status += "!"; order.lines[0].count += 1; order.lines.' + change_of_lines
    )
    shop, _ = load(record, change)
    with recorded() as caught, Service(shop).testing():
        shop.add.wait()
        shop.change.wait()
    assert not caught


@pytest.mark.parametrize("before", ["pass", "del self.orders[1]", "self.orders.clear()"])
def test_derived_value_of_another_record_is_not_reported(load, before):
    record = DATACLASS + "    def __post_init__(self):\n        self.first = self.status\n"
    change = (
        f'copy = dataclasses.replace(order, status="a"); copy.status = "b"; {before}; self.orders[1] = copy'
    )
    shop, _ = load(record, change)
    with recorded() as caught, Service(shop).testing():
        shop.add.wait()
        shop.change.wait()
    assert not caught


def test_record_that_is_assigned_to_its_own_key_is_checked(load):
    record = DATACLASS + "    def __post_init__(self):\n        self.note = ''\n"
    require_report(*load(record, "order.note = 'a'; self.orders[1] = order"), "Order.note")


def test_node_examines_a_derived_attribute_once(load):
    """Afterwards, a command decodes no more records than with a private attribute."""

    async def records_built(name):
        hook = (
            f"    def __post_init__(self):\n        self.built[0] += 1\n        self.{name} = self.status\n"
        )
        shop, _ = load(DATACLASS + "    built = [0]\n" + hook, 'self.last = None; order.status += "!"')
        built = sys.modules[type(shop).__module__].Order.built
        async with Node(1, free_addresses(1), objects=[shop], settings=QUICK, data_dir=":memory:") as node:
            await shop.add()
            await shop.change()
            before = built[0]
            await shop.change()
            assert not node.status().lost_changes
            return built[0] - before

    assert run(records_built("last")) == run(records_built("_last"))


@pytest.mark.parametrize("kind", ["dataclass", "slots", "frozen", "named tuple"])
def test_subclass_without_decorator(load, kind):
    require_failure(load(subclass(RECORDS[kind]), "order.level = 3")[0], "Order.level", "subclass")


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("kind", RECORDS)
def test_record_changed_in_a_query(load, kind, place):
    shop, line = load(RECORDS[kind], 'order.status = "paid"', place=place, mark="query")
    require_report(
        shop, line, "Shop.change", "Box.orders[...].status" if place == "nested" else "Order.status"
    )


def test_line_in_a_helper(load):
    require_report(*load(DATACLASS, 'order.staus = "paid"', mark="query", is_in_helper=True), "Order.staus")


@pytest.mark.parametrize("name", ["staus", "status"])
def test_unit_test_gets_the_warning_for_a_query(load, name):
    shop, line = load(DATACLASS, f'order.{name} = "paid"', mark="query")
    shop.add.direct()
    with pytest.warns(RuntimeWarning, match=f"Order.{name}") as caught:
        shop.change.direct()
    assert [each.lineno for each in caught] == [line]


HARMLESS = {
    "private": ("", "order._seen = True"),
    "cached": ("    @functools.cached_property\n    def size(self):\n        return 1\n", "order.size"),
    "derived": ("    def __post_init__(self):\n        self.lock = object()\n", "order.lock"),
    "random": (
        "    def __post_init__(self):\n        self.token = __import__('os').urandom(9)\n",
        "order.token",
    ),
    "class variable": ("    seen: typing.ClassVar[list[int]] = [0]\n", "order.seen.append(1)"),
    "read in the class": ("    tags = ['new']\n", "order.tags"),
    "recomputed": (
        "    def __post_init__(self):\n        self.count()\n    def count(self):\n        self.size = len(self.status)\n",
        "order.count()",
    ),
    "constant": ("    NEXT = {'held': 'paid'}\n", "order.NEXT"),
    "copy": ("", "dataclasses.replace(order).status = 'paid'"),
    "set": ("    tags: set[int] = dataclasses.field(default_factory=lambda: {8, 0, 16})\n", "order.tags"),
}


@pytest.mark.parametrize("mark", ["command", "query"])
@pytest.mark.parametrize("case", HARMLESS)
def test_harmless_change_is_not_reported(load, case, mark):
    members, change = HARMLESS[case]
    shop, _ = load(DATACLASS + members, change, mark=mark)
    with recorded() as caught, Service(shop).testing():
        shop.add.wait()
        shop.change.wait()
    assert not caught


@pytest.mark.parametrize("way", ["wait", "direct"])
def test_query_that_raises_is_checked(load, way):
    shop, line = load(DATACLASS, 'order.status = "paid"; raise KeyError', mark="query")
    with recorded() as caught, Service(shop).testing() if way == "wait" else nullcontext():
        getattr(shop.add, way)()
        with pytest.raises(KeyError):
            getattr(shop.change, way)()
    assert [each.lineno for each in caught] == [line]


def test_test_checks_a_late_row_of_a_query(load):
    shop, _ = load(DATACLASS, 'list(self.orders.values())[1500].status = "paid"', mark="query")

    class Large(type(shop)):
        @command
        def fill(self) -> None:
            for key in range(2, 2000):
                self.orders[key] = type(self.orders[1])("held")

    with recorded() as caught, Service(large := Large()).testing():
        large.add.wait()
        large.fill.wait()
        large.change.wait()
    assert len(caught) == 1


def test_test_checks_each_query(load):
    shop, _ = load(DATACLASS, 'order and setattr(order, "status", "paid")', place="attribute", mark="query")
    with recorded() as caught, Service(shop).testing():
        for _ in range(20):
            shop.change.wait()
        shop.add.wait()
        shop.change.wait()
    assert len(caught) == 1


@pytest.mark.parametrize("name", ["staus", "status"])
def test_node_reports_a_query_once_and_stays_healthy(load, caplog, name):
    shop, line = load(DATACLASS, f'order.{name} = "paid"', mark="query")

    async def scenario():
        async with Node(1, free_addresses(1), objects=[shop], settings=QUICK, data_dir=":memory:") as node:
            await shop.add()
            problems = diagnose({1: node.status()})
            for _ in range(3):
                await shop.change()
            assert diagnose({1: node.status()}) == problems
            return node.status()

    status = run(scenario())
    (logged,) = (each for each in caplog.records if getattr(each, "event", "") == "change_lost")
    (shown,) = (each for each in describe_calls({1: status}) if "Order" in each)
    for text in logged.getMessage(), shown:
        assert f"Order.{name}" in text
        assert f".py:{line}" in text


def test_reports_of_a_node_are_bounded(load):
    shop, _ = load(
        DATACLASS, 'vars(order).update((f"n{each}" * 900, 1) for each in range(500))', mark="query"
    )

    async def scenario():
        async with Node(1, free_addresses(1), objects=[shop], settings=QUICK, data_dir=":memory:") as node:
            await shop.add()
            await shop.change()
            return node.status().lost_changes

    assert 0 < len("".join(run(scenario()))) < 20_000
