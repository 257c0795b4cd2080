"""What a leader logs before all members run its release leaves the releases of earlier leaders usable.

Random chains of types are deployed to a catalog, without a cluster.
"""

import random
from copy import deepcopy

import pytest

from tests.classes.upgrades.edits import objects_of
from tests.classes.upgrades.logs import Log
from totora.classes.program.program import Program

pytestmark = pytest.mark.slow

PROGRAM = """
from msgspec import Struct
from totora import Table, Transactional, command
from totora.objects import Dict, Queue
{types}
class Shop(Transactional):
    rows: Table[int, {row}]
    @command
    def save(self, order: {argument}) -> None: ...

def objects(): return [Shop(), {more}]
"""
PLACES = {
    "row": {"row": "C0"},
    "value": {"more": "Dict(C0, 'items')"},
    "job": {"more": "Queue(C0, 'items')"},
    "argument": {"argument": "C0"},
}
OPTIONAL, SET = "'C{} | None' = None", "'frozenset[C{}]' = frozenset()"
EDITS = "field", "field", "field", "share", "split", "split", "merge", "merge", "close", "set"


class Types:
    """classes: the fields of each, as a form and the number of a class. The first one is the stored type."""

    def __init__(self, rng):
        self.rng, self.closed, self.count = rng, set(), 0
        self.classes = [{"x": [OPTIONAL, 1], "y": [OPTIONAL, rng.choice((1, 2))]}, {}, {}]

    def used(self):
        found = [0]
        for at in found:
            found += sorted({to for _, to in self.classes[at].values()} - {None, *found})
        return found

    def edit(self):
        rng, classes, used = self.rng, self.classes, self.used()
        at, other = rng.choice(used), rng.choice(used)
        links = [link for each in used for link in classes[each].values() if link[1] is not None]
        self.count += 1
        match kind := rng.choice(EDITS):
            case "field":
                classes[at][f"f{self.count}"] = ["int = 0", None]
            case "share" | "set":
                classes[at][f"f{self.count}"] = [SET if kind == "set" else OPTIONAL, other]
            case "split":
                classes.append(deepcopy(classes[(link := rng.choice(links))[1]]))
                link[1] = len(classes) - 1
            case "merge":
                for link in links:
                    link[1] = other if link[1] == at else link[1]
                classes[other] |= deepcopy(classes[at])
            case "close":
                self.closed ^= {at}

    def __str__(self):
        return "".join(
            f"class C{at}(Struct, frozen=True{', forbid_unknown_fields=True' * (at in self.closed)}): a: int"
            + "".join(f"; {name}: {form.format(to)}" for name, (form, to) in self.classes[at].items())
            + "\n"
            for at in self.used()
        )


def program_of(types, place):
    source = PROGRAM.format(types=types, **{"row": "int", "argument": "int", "more": ""} | PLACES[place])
    return Program(objects_of(source), needs_marks=True)


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("seed", [0, 1, 6, 18, 56])  # Each has found a fault.
def test_canary_excludes_no_earlier_leader(seed, place):
    types = Types(rng := random.Random(seed))
    usable, story = [program_of(types, place)], str(types)
    log = Log(usable[0])
    for _ in range(3):
        for _ in range(rng.randint(1, 3)):
            types.edit()
        if log.conflicts(leader := program_of(types, place)):
            break
        usable.append(leader)
        story += f"# a canary\n{types}"
        log.lead(leader, is_everywhere=False)
        for each in usable:
            assert not log.conflicts(each), story
        if rng.random() < 0.7:
            story += "# on all members\n"
            log.lead(leader, is_everywhere=True)
            usable = [each for each in usable if not log.conflicts(each)]
            assert leader in usable, story
