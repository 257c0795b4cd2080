"""What each way to update, move or copy a record does with a field that the leader or the caller lacks."""

import re
from uuid import UUID

import pytest

from tests.classes.upgrades.callers import Cluster
from totora import InvalidRequest, Table, Transactional, VersionTooNew, command

PROGRAM = """
import dataclasses, enum, msgspec
from copy import deepcopy
from typing import Literal
from totora import Table, Transactional, command, evolved, migration, query
{tools}

class Size(enum.Enum):
    LARGE = "large"

#mark
{line}
    sku: str
    count: int
    size: Size
    unit: Literal["piece", "pound"]
    currency: str = "euro"
    #note: str = ""

{order}
    state: str
    lines: list[Line]
    #note: str = ""

def line(sku, count=1, **more):
    return Line(sku=sku, count=count, size=Size.LARGE, unit="piece", **more)

def lines(*notes):
    more = [dict(note=each) if each else dict() for each in notes or ["", "", ""]]
    return [line(sku, **each) for sku, each in zip(["fig", "pear", "plum"], more)]

class Shop(Transactional):
    orders: Table[str, Order]
    archive: Table[str, Order]
    history: Table[str, list[Order]]
    tuples: Table[str, tuple[Line, ...]]
    nested: Table[str, dict[str, list[list[Line]]]]
    wrapped: Table[str, tuple[int, dict[str, Line]]]

    @command
    def do(self, key: str, code: str, form: Order) -> None:
        tables = dict((name, getattr(self, name)) for name in TABLES)
        order = self.orders[key] if code.count("order") > code.count("orders") else None
        exec(code, globals() | tables | dict(key=key, other=key + "+", form=form, order=order))

    @query
    def shown(self, key: str) -> str:
        return repr([getattr(self, name).get(each) for name in TABLES for each in (key, key + "+")])

    @query
    def count(self) -> int:
        return len(self.orders)

    #methods

TABLES = "orders", "archive", "history", "tuples", "nested", "wrapped"

def objects():
    return [Shop()]

Shop.form = staticmethod(lambda: Order(state="paid", lines=lines()))
"""
STYLES = {
    "dataclass": {
        "line": "@dataclasses.dataclass(frozen=True)\nclass Line:",
        "order": "@dataclasses.dataclass\nclass Order:",
        "tools": "replace, dump = dataclasses.replace, vars",
    },
    "struct": {
        "line": "class Line(msgspec.Struct, frozen=True, omit_defaults=True):",
        "order": "class Order(msgspec.Struct, array_like=True):",
        "tools": "replace, dump = msgspec.structs.replace, msgspec.structs.asdict",
    },
    "pydantic": {
        "line": "class Line(BaseModel, frozen=True):",
        "order": "class Order(BaseModel):",
        "tools": "from pydantic import BaseModel\n"
        "replace, dump = lambda old, **new: old.model_copy(update=new), BaseModel.model_dump",
    },
}
FILLS = {
    "# one letter": "tuples[key] = line('A', note='a'), line('B'), line('C', note='c')",
    "tuples": "tuples[key] = tuple(lines('a', '', 'c'))",
    "nested": "nested[key] = dict(x=[lines('a', '', 'c')])",
    "wrapped": "wrapped[key] = 0, dict(x=line('fig', note='a'))",
    "order": "orders[key] = Order(state='new', lines=lines('a', '', 'c'), note='o')",
}
REFUSED = "refused"

# Each command has the notes that it leaves, with "-" for the default, and with "!" if the log names its row.
# An order begins with "a-co": the notes of three lines, and its own. Each line of code is a call.
OF_OLD_LEADER = {
    # The lines stay the same objects.
    "order.state = 'paid'": "a-co",
    "orders[key] = replace(order, state='paid')": "a-co",
    "orders[key] = Order(state='paid', lines=list(order.lines))": "a-co",
    "orders[other] = orders.pop(key)": "a-co",
    "history[key] = [orders.pop(key)]": "a-co",
    "order.lines = [each for each in order.lines if each.sku != 'fig']": "-co",
    "order.lines.sort(key=lambda each: each.sku, reverse=True)": "c-ao",
    # They are rebuilt without a change.
    "orders[key] = Order(**dump(order) | dict(state='paid'))": "a-co",
    "copy = deepcopy(order); copy.state = 'paid'; orders[key] = copy": "a-co",
    # They are rebuilt with a change.
    "order.lines = [replace(each, count=2) for each in order.lines]": REFUSED,
    "order.lines[0] = replace(order.lines[0], count=2)": REFUSED,
    "order.lines[1] = replace(order.lines[1], count=2)": "a-co",
    "order.lines = [replace(order.lines[2], count=2), order.lines[1]]": REFUSED,
    "order.lines.insert(1, replace(order.lines.pop(), count=2))": REFUSED,
    "archive[key] = order; orders[key] = replace(order, lines=deepcopy(order.lines)[::-1])": REFUSED,
    "tuples[key] = tuple(replace(each, count=2) for each in tuples[key])": REFUSED,
    "nested[key]['x'][0][2] = replace(nested[key]['x'][0][2], count=2)": REFUSED,
    # A record is rebuilt under another key.
    "orders[other] = replace(orders.pop(key))": "a-c-!",
    "archive[key] = replace(orders.pop(key))": "a-c-!",
    "orders[other] = deepcopy(order); del orders[key]": "----!",
    "archive[key] = Order(state='', lines=deepcopy(order.lines)); order.lines.clear()": "o----!",
    # It is dropped at one end and rebuilt at the other. Its fields do not matter.
    "order.lines = [replace(order.lines[2], count=2), order.lines[0]]": "-ao!",
    "order.lines.append(replace(order.lines.pop(0), count=2))": "-c-o!",
    "order.lines.insert(0, replace(order.lines.pop(), count=2))": "-a-o!",
    "tuples[key] = *tuples[key][1:], replace(tuples[key][0], count=2)": "-c-!",
    "tuples[key] = *tuples[key][1:], replace(tuples[key][0], count=2)  # one letter": "-c-!",
    # It is copied.
    "history[key] = [deepcopy(order)]": "a-co----",
    "archive[key] = deepcopy(order)\ndel orders[key]": "----",
}
OF_BOTH = {
    "orders[key] = form": "a-co",
    "form.lines.append(line('kiwi')); orders[key] = form": "a-c-o",
    "form.lines.reverse(); orders[key] = form": REFUSED,
    "form.lines[2] = line('plum', 2); orders[key] = form": REFUSED,
    "del form.lines[0]; orders[key] = form": REFUSED,
    "tuples[key] = tuple(form.lines)": "a-c",
    "tuples[key] = tuple(form.lines[1:])": REFUSED,
    "nested[key] = dict(x=[form.lines])": "a-c",
    "nested[key] = dict(x=[[], form.lines])": REFUSED,
    "wrapped[key] = 1, dict(x=form.lines[0])": "a",
    "wrapped[key][1]['x'] = form.lines[1]": REFUSED,
    "wrapped[key][1]['x'] = form.lines[0]": REFUSED,
    "nested[key]['x'] = [nested[key]['x'][0][1:], form.lines[:1]]": REFUSED,
    "nested[key]['x'] = [form.lines[:2], [nested[key]['x'][0][2], line('kiwi')]]": REFUSED,
    # A new item equals the one that it pushes aside.
    "order.lines.insert(2, line('plum'))": "a--co",
    "order.lines[:0] = form.lines": "---a-co",
    # Deletions, and lists that keep their latest items.
    "order.lines = []": "o",
    "del orders[key]": "",
    "order.lines = [*order.lines, line('kiwi')][-3:]": "-c-o!",
    "order.lines = [*order.lines, line(min(each.sku for each in order.lines))][-3:]": "-c-o!",
    "order.lines = [*order.lines, *form.lines[:2]][-3:]": "c--o!",
    "order.lines.append(form.lines[0]); del order.lines[0]": "-c-o!",
    "order.lines = [line('kiwi'), *order.lines][:3]": "-a-o!",
    "tuples[key] = (*tuples[key][1:], line('kiwi'))": "-c-!",
    "nested[key]['x'][0] = [*nested[key]['x'][0], line('kiwi')][-3:]": "-c-!",
}
OF_OLD_CALLER = {
    # The leader's own copies have the field.
    "order.lines[0] = replace(order.lines[0], count=2)": "a-co",
    # A new item with the default may stand for any dropped one, even if another has an equal value.
    "order.lines[0] = line('fig', 2); order.lines.append(line('kiwi', note='a'))": REFUSED,
    "order.lines = [replace(each, count=2) for each in order.lines]": REFUSED,
}


async def deploy(cluster, source, *, hold=False):
    await cluster.start(source, 1, 2, 3, hold=hold)
    await cluster.lead(1)
    await cluster.world.sleep(3)
    return cluster.objects[1][0]


async def notes_of(shop, key):
    return "".join(each or "-" for each in re.findall(r"note='(\w*)'", await shop.shown(key)))


@pytest.mark.release
@pytest.mark.parametrize("lacking", ["leader", "caller"])
@pytest.mark.parametrize("style", STYLES)
def test_update_keeps_lacked_values_or_is_refused(style, lacking):
    source = PROGRAM.format(**STYLES[style])
    expected = OF_BOTH | (OF_OLD_LEADER if lacking == "leader" else OF_OLD_CALLER)
    refusal = VersionTooNew if lacking == "leader" else InvalidRequest
    keys = {code: str(UUID(int=number)) for number, code in enumerate(expected)}
    cluster = Cluster()

    async def outcome_of(code, old, new):
        key = keys[code]
        before = await new.shown(key)
        try:
            for call in code.splitlines():
                await old.do(key, call, old.form())
        except refusal as error:
            is_clean = await new.shown(key) == before and re.search(rf"Line\.note.*{key}", str(error))
            return REFUSED if is_clean else error
        logged = [each for *_, event, each in cluster.world.log if event == "possible_copy"]
        return await notes_of(new, key) + "!" * (key in str(logged))

    async def scenario(world):
        await deploy(cluster, source)
        new = await deploy(cluster, source.replace("#note", "note"))
        for code, key in keys.items():
            await new.do(key, next(fill for name, fill in FILLS.items() if name in code), new.form())
        if lacking == "leader":
            await cluster.deploy(source, 2)
            await world.sleep(3)
            await cluster.lead(2)
        (old,) = await cluster.client(source, 2)
        try:
            assert {code: await outcome_of(code, old, new) for code in keys} == expected
        finally:
            await cluster.clients[0].stop()

    cluster.world.run(scenario)


def test_error_that_every_node_may_raise_keeps_its_released_text():
    class Stock(Transactional):
        counts: Table[str, int]

        @command
        def put_text(self, key: str) -> None:
            self.counts[key] = "none"

    with pytest.raises(InvalidRequest, match=r"counts\['k{12}\.\.\.k{13}'\]"):
        Stock().put_text.direct("k" * 36)


MIGRATION = """@migration(2, table="orders")
    def triple(self, key: str, order: Order) -> None:
        order.lines = [replace(each, count=3) for each in order.lines]
"""


@pytest.mark.release
def test_removed_field_is_protected_only_until_its_removal_is_in_force():
    source = PROGRAM.format(**STYLES["dataclass"])
    removing = source.replace("#mark", "@evolved(removed={'note': 2})").replace("#methods", MIGRATION)
    double = "tuples[key] = tuple(replace(each, count=2) for each in tuples[key])"
    cluster = Cluster()

    async def scenario(_):
        shop = await deploy(cluster, source.replace("#note", "note", 1))
        for fill in FILLS["tuples"], "orders[key] = Order('new', lines('a'))":
            await shop.do("key", fill, shop.form())
        shop = await deploy(cluster, removing, hold=True)
        with pytest.raises(VersionTooNew, match=r"Line\.note.*finalize"):
            await shop.do("key", double, shop.form())
        shop = await deploy(cluster, removing)
        await shop.do("key", double, shop.form())
        assert re.findall(r"count=(\d)", await shop.shown("key")) == ["3", "2", "2", "2"]

    cluster.world.run(scenario)
