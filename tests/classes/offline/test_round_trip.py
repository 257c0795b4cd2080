"""An export and an import into an empty cluster give equal records, for every supported type."""

import random
from uuid import UUID

import pytest

from tests.classes.offline.samples import SAMPLES, described, integer, pair, text
from tests.classes.offline.shop import running
from tests.machinery.marks import marked
from totora import Table, Transactional, command
from totora.classes.declaring.tables.store import stores_of
from totora.objects import Counter, Dict, Set

pytestmark = pytest.mark.slow

KEYS = [
    (str, text),
    (int, integer),
    (tuple[str, int], pair),
    (tuple[UUID, tuple[str, int]], lambda rng: (UUID(int=rng.getrandbits(128)), pair(rng))),
]
KEY_OF = {name: KEYS[at % len(KEYS)] for at, name in enumerate(SAMPLES)}


class Base(Transactional):
    @command
    def nothing(self) -> None: ...


HINTS = {name: Table[KEY_OF[name][0], hint] for name, (hint, _) in SAMPLES.items()}
Everything = type(
    "Everything", (Base,), {"__annotations__": HINTS | {"motto": str, "weights": dict[int, float]}}
)


def objects():
    dicts = [Dict(hint, f"dict {name}") for name, (hint, _) in SAMPLES.items()]
    sets = [Set(hint, f"set {name}") for name, (hint, _) in SAMPLES.items()]
    return [Everything(), Counter("visits"), *dicts, *sets]


def filled(seed):
    """Objects that start with random records, which no code of the export has written."""
    rng, made = random.Random(seed), objects()
    everything = made[0]
    everything.motto, everything.weights = text(rng), {1: float("nan")}
    for name, (_, make) in SAMPLES.items():
        for _ in range(5):
            getattr(everything, name)[KEY_OF[name][1](rng)] = make(rng)
    return made


def state_of(made):
    everything, visits, *others = made
    state = {"visits": visits.get.wait()}
    for name, store in stores_of(everything).items():
        rows = [pair for keys, rows in store.rows.spans() for pair in zip(keys, rows, strict=True)]
        state[name] = [(key, described(store.codec.decode(row))) for key, row in rows]
    for each in others:
        name = each.machine.__totora__.name
        if isinstance(each, Dict):
            state[name] = [(key, described(value)) for key, value in each.items()]
        else:
            state[name] = each.machine.all.wait()
    return state


@pytest.mark.parametrize("seed", marked(range(3), release_from=2))
def test_an_empty_cluster_gets_equal_records(seed, tmp_path):
    file, rng = tmp_path / "records.jsonl", random.Random(seed)
    with running(lambda: filled(seed), name=f"{__name__}:objects") as first:
        first.objects[1].add.wait(-7)
        for each in first.objects[2:]:
            make = SAMPLES[each.machine.__totora__.name.split()[1]][1]
            for _ in range(4):
                each.put.wait(text(rng), make(rng)) if isinstance(each, Dict) else each.add.wait(make(rng))
        first.run("export", file)
        assert first.run("import", file).stdout.startswith("added 0, changed 0;")
        expected = state_of(first.objects)
    assert all(expected.values())
    with running(objects) as second:
        second.run("import", file)
        assert state_of(second.objects) == expected
        assert second.run("import", file).stdout.startswith("added 0, changed 0;")
