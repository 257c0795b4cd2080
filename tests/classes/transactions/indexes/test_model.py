"""Each index equals a sorted scan after random commands, failures, imports, restores and changes of the leader."""

import random
from collections import Counter
from copy import deepcopy
from dataclasses import dataclass
from enum import Enum
from itertools import product

import pytest

from tests.classes.transactions.indexes.nodes import Nodes
from tests.classes.transactions.machines import Machine
from tests.machinery.marks import LEAVES_COROUTINES, marked
from totora import NotUnique, Table, Transactional, command, query
from totora.classes.store.containers import rows as rows_module
from totora.classes.transactions.indexes import sorting
from totora.sim.simulation import Plan, simulate

pytestmark = pytest.mark.slow


class Tier(Enum):
    SILVER = "silver"
    GOLD = "gold"


@dataclass
class Row:
    name: str | None
    tier: Tier
    rank: int | None
    note: int = 0


VALUES = {
    "name": [None, "", "a", "a\0", "ab", "b", *"cdefghijklmn", "é"],
    "tier": list(Tier),
    "rank": [None, -300, -1, 0, 1, 256],
    "note": [0, 1],
}
KEYS = list(product(("", "k", "kk"), (-1, 0, 1, 300)))
INDEXES = {"by_name": ("tier", "name"), "by_rank": ("rank",), "by_all": ("name", "rank", "tier")}


class Failed(Exception):
    pass


def random_row(rng):
    return Row(**{name: rng.choice(values) for name, values in VALUES.items()})


def sortable(value):
    return (0,) if value is None else (1, value.value if isinstance(value, Tier) else value)


def scan(model, fields):
    return sorted(model, key=lambda key: ([sortable(getattr(model[key], name)) for name in fields], key))


def compare(replica, model, rng):
    """Read a random part of a random index in each way."""
    name = rng.choice([each for each in INDEXES if hasattr(replica, each)])
    part, fields = getattr(replica, name), INDEXES[name]
    keys, depth = scan(model, fields), rng.randint(0, len(fields))
    for field in fields[:depth]:
        part = part.where(value := rng.choice(VALUES[field]))
        keys = [key for key in keys if getattr(model[key], field) == value]
    if depth < len(fields) and rng.random() < 0.5:
        values = {key: getattr(model[key], fields[depth]) for key in keys}
        keys = [key for key in keys if values[key] is not None]
        start, stop = rng.choices(VALUES[fields[depth]], k=2)
        if isinstance(start, str) and rng.random() < 0.5:
            part, keys = part.prefix(start), [key for key in keys if values[key].startswith(start)]
        else:
            part = part.range(start, stop)
            keys = [key for key in keys if sortable(start) <= sortable(values[key])]
            keys = [key for key in keys if stop is None or sortable(values[key]) < sortable(stop)]
    assert (part.keys(), part.keys(reverse=True), len(part), bool(part)) == (
        keys,
        keys[::-1],
        len(keys),
        bool(keys),
    )
    if rng.random() < 0.3:
        records, reverse, limit = [model[key] for key in keys], rng.random() < 0.5, rng.randint(1, 4)
        assert (list(part), list(reversed(part))) == (records, records[::-1])
        pages = [part.page(limit, reverse=reverse)]
        while pages[-1].next:
            pages.append(page := part.page(limit, after=pages[-1].next, reverse=reverse))
            assert part.page(limit, after=page.previous, reverse=not reverse).items == pages[-2].items[::-1]
        assert [each for page in pages for each in page.items] == (records[::-1] if reverse else records)


def change(rows, held, rng):
    """One random change of a table or of its model. held: records that were read earlier."""
    key, other, kind = rng.choice(KEYS), rng.choice(KEYS), rng.random()
    field = rng.choice(list(VALUES))
    value, row = rng.choice(VALUES[field]), random_row(rng)
    if kind < 0.35:
        rows[key] = row
    elif kind < 0.5:
        rows.pop(key, None)
    elif kind < 0.51:
        rows.clear()
    elif kind < 0.6:
        len(list(rows))  # The draft takes its own copy of the rows.
    elif kind < 0.7 and held:
        setattr(rng.choice(held), field, value)
    elif kind < 0.8 and key in rows and other in rows:
        rows[key], rows[other] = rows[other], rows[key]
    elif kind < 0.85 and key in rows:
        rows[key] = rows.pop(key)
    elif key in rows:
        held.append(rows[key])
        setattr(held[-1], field, value)


def after(model, seed):
    """The model after each change of the command with this seed."""
    model, held, rng = deepcopy(model), [], random.Random(seed)
    for _ in range(1 + seed % 8):
        change(model, held, rng)
        yield model


def has_new_duplicate(before, now):
    def head(row):
        return None if row is None or row.name is None else (row.tier, row.name)

    counts = Counter(map(head, now.values()))
    return any(
        head(row) not in (None, head(before.get(key))) and counts[head(row)] > 1 for key, row in now.items()
    )


class Loose(Transactional):
    """A release without a unique index."""

    rows: Table[tuple[str, int], Row] = Table()
    by_rank = rows.index(lambda each: each.rank)

    @command
    def run(self, seed: int, model: list[tuple[tuple[str, int], Row]], fails: bool) -> None:
        held, rng, reads = [], random.Random(seed), random.Random(-seed)
        for expected in after(dict(model), seed):
            change(self.rows, held, rng)
            if reads.random() < 0.6:
                compare(self, expected, reads)
            elif reads.random() < 0.3:
                self.verify.direct(seed, list(expected.items()))
        if fails:
            raise Failed

    @query
    def verify(self, seed: int, model: list[tuple[tuple[str, int], Row]]) -> None:
        for name, fields in INDEXES.items():
            assert not hasattr(self, name) or getattr(self, name).keys() == scan(dict(model), fields)
        compare(self, dict(model), random.Random(seed))


class Strict(Loose):
    by_name = Loose.rows.unique(lambda each: (each.tier, each.name))
    by_all = Loose.rows.index(lambda each: (each.name, each.rank, each.tier))


@pytest.fixture(autouse=True)
def _small_pieces(monkeypatch):
    monkeypatch.setattr(rows_module, "CHUNK_MAX", 3)
    monkeypatch.setattr(sorting, "PIECE_ENTRIES", 4)
    monkeypatch.setattr(sorting, "_SAMPLE_STEP", 2)


@pytest.mark.parametrize("seed", marked(range(10), release_from=2))
def test_indexes_equal_a_scan_without_a_cluster(seed):
    rng, replica, model, outcomes = random.Random(seed), Strict(), {}, Counter()
    for step in range(250):
        number, fails = rng.getrandbits(32), rng.random() < 0.1
        *_, new = after(model, number)
        expected = Failed if fails else NotUnique if has_new_duplicate(model, new) else None
        if expected is None:
            replica.run.direct(number, list(model.items()), fails)
            model = new
        else:
            with pytest.raises(expected):
                replica.run.direct(number, list(model.items()), fails)
        outcomes[expected] += 1
        if step % 20 == 0:
            former, replica = Machine(replica), Strict()
            Machine(replica).restore(former)
        replica.verify.direct(number, list(model.items()))
        compare(replica, model, rng)
    assert len(outcomes) == 3


@pytest.mark.parametrize("seed", range(4))
def test_indexes_equal_a_scan_on_all_nodes(seed):
    rng, outcomes = random.Random(seed), Counter()

    async def write(nodes, model):
        id, number, fails = rng.choice(list(nodes.hosts)), rng.getrandbits(32), rng.random() < 0.1
        if is_import := rng.random() < 0.3:
            rows = {rng.choice(KEYS): random_row(rng) for _ in range(3)}
            new, fails, call = model | rows, False, nodes.import_rows(id, rows)
        else:
            *_, new = after(model, number)
            call = nodes.at(id).run(number, list(model.items()), fails)
        is_strict = isinstance(nodes.at(nodes.leader), Strict)
        expected = Failed if fails else NotUnique if is_strict and has_new_duplicate(model, new) else None
        outcomes[is_import, expected] += 1
        if expected is None:
            await call
            return new
        with pytest.raises(expected):
            await call
        return model

    async def scenario(nodes):
        model = {}
        for step in range(150 if seed else 60):
            model = await write(nodes, model)
            if step % 10 == 9:
                id = rng.choice((nodes.leader, *nodes.hosts))
                if rng.random() < 0.7:
                    await nodes.hosts[id].running.snapshot()
                await nodes.start(rng.choice((Loose, Strict, Strict)), id)
            for id in nodes.hosts if step % 10 == 9 else [rng.choice(list(nodes.hosts))]:
                await nodes.at(id).verify(step, list(model.items()))

    Nodes(seed).run(Strict, scenario)
    assert outcomes[True, None]
    assert outcomes[False, NotUnique] + outcomes[True, NotUnique]


def test_workload_meets_duplicates_and_a_seed_replays_it():
    plan = Plan(seed=0, workload="names", seconds=4, rate_per_s=20, faults=(), size=1)
    report = simulate(plan)
    assert report.violation is None, f"at {report.at_s} s: {report.violation}"
    assert all(report.operations.get(outcome) for outcome in ("ok", "undone", "duplicate", "read"))
    assert simulate(plan) == report


@LEAVES_COROUTINES
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("seed", marked(range(4), release_from=2))
def test_unique_index_holds_under_all_faults(seed):
    report = simulate(Plan(seed=seed, workload="names", seconds=30))
    assert report.violation is None, f"at {report.at_s} s: {report.violation}"
