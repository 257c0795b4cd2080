"""Each way to reach the state from outside of its transaction gives the right result, or an error."""

import asyncio
import gc
import os
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context, copy_context
from dataclasses import dataclass, field
from itertools import islice

import pytest

from totora import (
    ConfigurationError,
    Events,
    InvalidRequest,
    Node,
    Service,
    Table,
    Transactional,
    command,
    query,
)
from totora.classes.declaring.tables.migration import migrate_rows
from totora.classes.declaring.tables.store import stores_of
from totora.classes.store.containers import rows
from totora.classes.transactions import draft
from totora.classes.transactions.held import UNCHECKED_MAX, Held, Scanned
from totora.classes.transactions.kept import Watched
from totora.classes.transactions.local import LocalTransaction
from totora.classes.transactions.running import HERE, CurrentCall
from totora.classes.transactions.transaction import Transaction
from totora.machines import Objects
from totora.ports import CallInterrupted
from totora.state.machine.steps import finish

STEPS = []


@dataclass
class Item:
    count: int = 1
    tags: dict[str, list[int]] = field(default_factory=lambda: {"a": []})


class Shop(Transactional):
    stock: Table[str, Item] = Table()
    by_count = stock.index(lambda item: item.count)
    sizes: Table[int, list[int]]
    total: int = 0
    sales = Events(int)

    @command
    def change(self) -> None:
        STEPS.pop()(self)

    @query
    def look(self) -> None:
        STEPS.pop()(self)

    @query
    def left(self) -> int:
        return self.stock["pear"].count


def run(method, step):
    STEPS.append(step)
    method.using(timeout_s=60).wait()


@pytest.fixture(scope="module", params=["node", "testing"])
def served(request):
    service = Service(shop := Shop())
    if request.param == "testing":
        block = service.testing()
    else:
        block = Node(
            1, {1: ("127.0.0.1", 1)}, bind=("127.0.0.1", 0), objects=service.objects, data_dir=":memory:"
        )
    with block:
        yield shop


@pytest.fixture
def shop(served):
    run(served.change, lambda self: self.stock.update(pear=Item(), plum=Item()))
    return served


def in_pool(function):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function).result()


def with_context(function):
    return asyncio.run(asyncio.to_thread(function))


def sell(self):
    self.stock["pear"].count -= 1


USES = {
    "row": lambda self: self.stock["pear"],
    "change": sell,
    "assignment": lambda self: self.stock.update(fig=Item()),
    "attribute": lambda self: self.total,
    "loop": lambda self: list(self.stock),
    "index": lambda self: len(self.by_count),
    "direct": lambda self: self.left.direct(),
    "position": lambda self: self.sales.position,
}


@pytest.mark.slow
@pytest.mark.parametrize("use", USES)
def test_helper_thread_is_refused(shop, use):
    for method in shop.change, shop.look:
        for helper in in_pool, with_context:
            with pytest.raises(ConfigurationError, match="pass only values"):
                run(method, lambda self, helper=helper: helper(lambda: USES[use](self)))


@pytest.mark.slow
def test_query_from_a_helper_does_not_miss_the_changes_of_its_command(shop):
    left = shop.left.using(timeout_s=0.02)
    for ask in left.wait, lambda: asyncio.run(left.run()):
        with pytest.raises(Exception, match="in the command itself"):
            run(shop.change, lambda _, ask=ask: in_pool(ask))
    assert in_pool(shop.left.wait) == 1


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("helper", [in_pool, lambda function: function()])
def test_forked_child_is_refused(shop, helper):
    def fork():
        if not (child := os.fork()):
            try:
                sell(shop)
            except ConfigurationError:
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(child, 0)[1] == 0

    run(shop.change, lambda _: helper(fork))


def test_any_context_in_the_thread_has_the_running_transaction(shop):
    async def selling():
        sell(shop)

    runner, contexts = asyncio.Runner(loop_factory=asyncio.new_event_loop), [Context()]
    run(shop.change, lambda _: contexts.append(copy_context()))
    for context in contexts:
        run(shop.change, lambda self, context=context: context.run(sell, self))
        run(shop.change, lambda _: runner.run(selling()))
    run(shop.change, lambda _: runner.close())
    assert shop.left.wait() == -3


ITERATORS = {
    "table": lambda self: iter(self.stock),
    "keys": lambda self: iter(self.stock.keys()),
    "values": lambda self: iter(self.stock.values()),
    "items": lambda self: reversed(self.stock.items()),
    "range": lambda self: iter(self.stock.prefix("p")),
    "index": lambda self: iter(self.by_count),
    "generator": lambda self: (item for item in self.stock.values()),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", ITERATORS)
def test_kept_iterator_is_refused(shop, kind):
    kept = []
    for method in shop.change, shop.look:
        run(method, lambda self: kept.append(ITERATORS[kind](self)))
        with pytest.raises(ConfigurationError, match="has ended"):
            run(shop.change, lambda _: next(kept.pop()))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("part", "change"),
    [
        (lambda item: item, lambda item: setattr(item, "count", item.count + 1)),
        (lambda item: item, lambda item: item.tags["a"].append(1)),
        (lambda item: item.tags["a"], lambda tags: tags.append(1)),
        (lambda item: item.tags["a"].append, lambda append: append(1)),
    ],
)
def test_change_of_a_kept_record_is_refused(shop, part, change):
    kept = []
    for method in shop.change, shop.look:
        run(method, lambda self: kept.append(part(self.stock["pear"])))
        for _ in range(2):
            run(shop.change, sell)
            with pytest.raises(ConfigurationError, match=r"Shop\.stock was kept"):
                run(shop.change, lambda _: change(kept[-1]))


def test_kept_record_can_be_assigned_again(shop):
    def store(self):
        item.count += 1
        self.stock["pear"] = item

    item = Item()
    for _ in range(3):
        run(shop.change, store)
    assert shop.left.wait() == 4


@pytest.mark.slow
@pytest.mark.parametrize("part", [lambda item: item, lambda item: item.tags])
def test_every_record_of_a_large_cache_is_watched(shop, part):
    kept = []
    run(shop.change, lambda self: self.stock.update({str(number): Item() for number in range(400)}))
    for method in shop.change, shop.look:
        run(method, lambda self: kept.extend(map(part, self.stock.values())))
        run(shop.look, lambda self: kept.extend(self.stock.values()))
        for each in kept[:400:133]:
            with pytest.raises(ConfigurationError, match="was kept"):
                run(shop.change, lambda _, each=each: getattr(each, "tags", each).clear())
        kept.clear()
    run(shop.change, lambda self: self.stock.clear())


@pytest.mark.slow
@pytest.mark.parametrize("at", [0, 9, 19])
@pytest.mark.parametrize(
    "scan", [lambda self: self.sizes.values(), lambda self: (each.tags for each in self.by_count)]
)
def test_value_from_any_part_of_a_long_scan_is_watched(shop, scan, at, monkeypatch):
    monkeypatch.setattr(rows, "CHUNK_MAX", 4)
    monkeypatch.setattr(draft, "SCAN_KEPT_MAX", 1)
    kept = []
    run(shop.change, lambda self: self.stock.update({str(number): Item() for number in range(20)}))
    run(shop.change, lambda self: self.sizes.update({number: [1] for number in range(20)}))
    run(shop.look, lambda self: kept.extend(islice(scan(self), at, at + 1)))
    run(shop.look, lambda self: kept.extend(each for number, each in enumerate(scan(self)) if number == at))
    while kept:
        with pytest.raises(ConfigurationError, match="was kept"):
            run(shop.change, lambda _: kept.pop().clear())
    run(shop.change, lambda self: self.stock.clear())


@pytest.mark.slow
@pytest.mark.parametrize("has_cycles", [False, True])
def test_long_scan_frees_the_records_that_its_query_has_dropped(has_cycles):
    scanned, kept = Scanned(frozenset({Item, dict, list}), is_flat=False), []
    for _ in range(40):
        for item in scanned.noting(map(Item, range(100))):
            item.link = has_cycles and item
        kept.append(item)
        assert len(scanned.noted) < 3 * UNCHECKED_MAX
    assert {*map(id, kept)} <= {*map(id, scanned.noted)}


@pytest.mark.slow
@pytest.mark.parametrize("link", [lambda item: None, lambda item: item, lambda item: lambda: item])
def test_dropped_records_are_freed_also_in_a_cycle(link):
    held, kept = Held(frozenset({Item, dict, list})), []
    for number in range(5 * UNCHECKED_MAX):
        values = [item := Item()]
        item.link = link(item)
        held.add(values.copy())
        if number % 100 == 0:
            kept.append(item)
    assert {*map(id, kept)} <= held.values.keys()
    assert len(held.values) < 2 * UNCHECKED_MAX


@pytest.mark.parametrize("part_of", [lambda item: item.tags, lambda item: item.tags["a"]])
def test_kept_part_of_a_dropped_cycle_is_still_held(part_of):
    held, kept = Held(frozenset({Item, dict, list})), []
    for number in range(5 * UNCHECKED_MAX):
        values = [item := Item()]
        item.link = item
        if number % 100 == 0:
            kept.append(part_of(item))
        held.add(values.copy())
    watched = Watched("Shop.stock", frozenset({Item, dict, list}), held.current())
    assert set(map(id, kept)) <= watched.ids
    assert len(held.values) < 2 * UNCHECKED_MAX


def test_private_attribute_of_a_dropped_cycle_is_no_part():
    held, statistics = Held(frozenset({Item, dict, list})), {}
    for _ in range(5 * UNCHECKED_MAX):
        values = [item := Item()]
        item._link = item
        item._statistics = statistics
        held.add(values.copy())
    assert id(statistics) not in held.values


@pytest.mark.slow
def test_long_scan_frees_cycles_also_if_its_query_keeps_their_parts():
    scanned, kept = Scanned(frozenset({Item, dict, list}), is_flat=False), []
    most_items = 0
    for start in range(0, 10_000, 100):
        for item in scanned.noting(map(Item, range(start, start + 100))):
            item.link = item
            kept.append(item.tags)
        most_items = max(most_items, sum(type(each) is Item for each in scanned.noted))
    assert most_items < 6_000


def test_many_kept_rows_are_compared_in_short_steps():
    rows = [Item() for _ in range(1_001)]
    watched = Watched("Shop.stock", frozenset({Item, dict, list}), rows)
    rows[-1].tags["a"].append(1)
    assert list(watched.changed()) == [([1], [])]
    assert max(len(values) for values, _, _ in watched._before) <= 100


def test_kept_parts_of_many_rows_are_found_in_short_steps(monkeypatch):
    """No other thread runs during one step, so a step over all rows could cause an election."""
    step_sizes = []

    def get_referents(*values):
        step_sizes.append(len(values))
        return gc.get_referents(*values)

    monkeypatch.setattr("totora.classes.transactions.held.get_referents", get_referents)
    rows = [Item() for _ in range(1_001)]
    kept = [*rows[::7], *(row.tags["a"] for row in rows[1::7])]
    held = Held(frozenset({Item, dict, list}))
    held.add(rows.copy())
    assert list(held.values) == list(map(id, kept))  # `Scanned.noting` relies on this order.
    held.add(rows.copy())  # Now it has enough values to search for cycles.
    rows.clear()
    assert set(map(id, held.current())) == set(map(id, kept))
    kept.clear()
    assert held.current() == []
    assert max(step_sizes) <= 100


@pytest.mark.slow
@pytest.mark.parametrize("raises", [False, True])
@pytest.mark.parametrize(
    "change",
    [
        lambda item: setattr(item, "count", 0),
        lambda item: delattr(item, "tags"),
        lambda item: item.tags.clear(),
        lambda item: item.tags.update(b=[item]),
        lambda item: item.tags["a"].__setitem__(slice(None), [1]),
    ],
)
def test_failed_command_leaves_kept_records_unchanged_so_that_its_retry_fails(shop, change, raises):
    kept = []
    run(shop.look, lambda self: kept.append(self.stock["pear"]))
    if raises:
        with pytest.raises(ZeroDivisionError):
            run(shop.change, lambda _: (change(kept[0]), 1 / 0))
    for _ in range(2):
        with pytest.raises(ConfigurationError, match="was kept"):
            run(shop.change, lambda _: change(kept[0]))
    assert kept == [Item()]


@pytest.mark.parametrize("rows", [lambda _: {"fig": None}, lambda item: {"fig": item}])
def test_refused_commit_leaves_kept_records_unchanged(shop, rows):
    def store(self, **others):
        item.count += 1
        self.stock.update(pear=item, **others)

    item = Item()
    run(shop.change, store)
    with pytest.raises((InvalidRequest, ConfigurationError), match="fig"):
        run(shop.change, lambda self: store(self, **rows(item)))
    run(shop.change, store)
    assert shop.left.wait() == 3


class AtLeader(LocalTransaction):
    """It protects kept records as the leader does, and commits to the objects themselves."""

    protected = Transaction.protected


def test_abandoned_command_does_not_undo_the_changes_of_later_ones():
    def execute(step):
        with CurrentCall(may_keep=True):
            AtLeader(shop.__totora__).run(step)

    def store():
        item.count += 1
        shop.stock["pear"] = item

    def hang():
        HERE.call.is_expired = True
        in_pool(lambda: execute(store))

    item = Item()
    Objects([shop := Shop()]).begin()
    execute(store)
    with pytest.raises(CallInterrupted):
        execute(hang)
    execute(store)
    assert shop.stock["pear"].count == 4


def migrated(count, migrate):
    Objects([shop := Shop()]).begin()
    with CurrentCall(may_keep=True):
        AtLeader(shop.__totora__).run(lambda: shop.sizes.update({key: [] for key in range(count)}))
        finish(
            migrate_rows(
                AtLeader(shop.__totora__), stores_of(shop)["sizes"], lambda *row: migrate(shop, *row)
            )
        )
    return shop


def test_migration_that_keeps_all_records_compares_each_only_a_few_times(monkeypatch):
    def migrate(shop, key, value):
        kept.append(value)
        kept[0].append(key)
        shop.sizes[0] = kept[0]

    kept, compared, changed = [], [], Watched.changed
    monkeypatch.setattr(Watched, "changed", lambda self: compared.extend(self.ids) or changed(self))
    assert migrated(200, migrate).sizes[0] == list(range(200))
    assert 200 <= len(compared) < 10 * 200


@pytest.mark.slow
@pytest.mark.parametrize("at", range(1, 9))
@pytest.mark.parametrize("which", [0, -1])
def test_migration_cannot_change_the_record_of_an_earlier_row(at, which):
    def migrate(_, key, value):
        if key == at:
            kept.pop(which).append(1)
        kept.append(value)

    kept = []
    with pytest.raises(ConfigurationError, match="was kept"):
        migrated(9, migrate)
