"""A state with cycles is restored exactly, or the snapshot fails and says why."""

import random
from collections import defaultdict
from dataclasses import dataclass, field, make_dataclass
from itertools import pairwise
from typing import Any, NamedTuple, NotRequired, TypedDict

import msgspec
import pytest

from tests.classes.holders import Booking, Paid, holder, restart
from tests.machinery.sizes import sized
from totora import ConfigurationError, SnapshotFailed, evolved
from totora.classes.values.attributes import PART
from totora.machines import Buckets, Objects
from totora.schema.type_info import fields_of


@evolved(renamed={"parent": "above"})
@dataclass
class Team:
    budget: float
    tags: list[str]
    parent: "Team | None" = None
    members: "list[Member]" = field(default_factory=list)
    games: "dict[int, Game]" = field(default_factory=dict)


class Card(TypedDict):
    owner: NotRequired["Member"]


class Member(msgspec.Struct, array_like=True, frozen=True):
    team: Team
    card: Card


class Game(NamedTuple):
    teams: tuple[Team, Team]
    players: tuple[Member, ...]


def graph(value, numbers):
    """The value with the classes of its parts. A mutable one that was seen before is a number."""
    if not isinstance(value, list | tuple | dict | Buckets | Team | Member):
        return repr(value)
    if not isinstance(value, tuple):
        if id(value) in numbers:
            return numbers[id(value)]
        numbers[id(value)] = len(numbers)
    if names := fields_of(type(value)):
        inner = [(name, getattr(value, name)) for name in names]
    else:
        inner = value.items() if hasattr(value, "items") else enumerate(value)
    return type(value), [(key, graph(each, numbers)) for key, each in inner]


def random_state(rng):
    pick, tags = rng.choice, [["a"], ["b"], []]
    teams = [Team(pick([at, at / 2]), pick(tags)) for at in range(5)]
    members = [Member(pick(teams), {}) for _ in range(4)]
    for _ in range(rng.randrange(1, 4)):
        pick(teams).parent = pick(teams)
        pick(teams).members.append(pick(members))
        pick(teams).members = pick(teams).members
        pick(teams).games[rng.randrange(9)] = Game((pick(teams), pick(teams)), (pick(members),))
        pick(members).card["owner"] = pick(members)
    untyped = [{}, {}, defaultdict(list)]
    for key in range(4):
        pick(untyped)[pick([key, str(key)])] = pick([pick(untyped), (1, pick(untyped)), untyped, pick(tags)])
    return {
        "first": pick(teams),
        "members": Buckets(zip("abc", members, strict=False)),
        "teams": dict(zip("zyx", teams, strict=False)),
        "tags": pick(tags),
        "untyped": untyped,
    }


@pytest.mark.slow
def test_random_graphs_are_restored():
    hints = Team | None, Buckets[Member], dict[str, Team], list[str], list[Any]
    names = list(random_state(random.Random(0)))
    shop = holder(**{name: (hint, None) for name, hint in zip(names, hints, strict=True)})
    copy = type(shop)()
    writer, reader = Objects([shop]), Objects([copy])
    for seed in range(sized(small=12, large=40)):
        vars(shop).update(random_state(random.Random(seed)))
        expected = graph([getattr(shop, name) for name in names], {})
        reader.restore(writer.capture(sort_sets=seed % 2 == 0).parts())
        for each in (shop, copy):
            assert graph([getattr(each, name) for name in names], {}) == expected, seed
        copy.teams = dict(reversed(copy.teams.items()))
        checksums = writer.checksums()
        assert reader.checksums() == checksums, seed
        copy.first.budget += 1
        assert reader.checksums() != checksums, seed


def ring(size):
    teams = [Team(0.0, []) for _ in range(size)]
    for one, other in pairwise([*teams, teams[0]]):
        one.parent = other
    return teams


@pytest.mark.slow
def test_long_ring_in_a_collection():
    copy, _ = restart(holder(teams=(list[Team], ring(1_100))))
    assert all(one.parent is other for one, other in pairwise([*copy.teams, copy.teams[0]]))


def test_only_cycles_make_earlier_releases_refuse_a_snapshot():
    """They refuse a part of an unknown object."""
    for teams, count in ((ring(2), 2), ([Team(0.0, [])] * 2, 1)):
        parts = Objects([holder(teams=(list[Team], teams))]).snapshot()
        assert len({PART.decode(part)[0] for part in parts}) == count


def row_class(*names, **options):
    row = make_dataclass("Row", [("id", int), *((name, Any, None) for name in names)], eq=False, **options)
    row.__annotations__.update(dict.fromkeys(names, row | None))
    return row


def pair(row):
    first = row(1)
    first.next = first.last = row(2, previous=first)
    return holder(row=(row | None, first))


def restored_as(row):
    parts = Objects([pair(row_class("next", "last", "previous"))]).snapshot()
    Objects([new := holder(row=(row | None, None))]).restore(parts)
    return new.row


def test_links_survive_edits():
    edit = evolved(renamed={"back": "previous"}, removed={"last": 2})
    row = restored_as(edit(row_class("new", "back", "next")))
    assert (row.next.id, row.next.back, row.new) == (2, row, None)


@pytest.mark.slow
def test_edits_that_lose_links_are_refused():
    with pytest.raises(ConfigurationError, match=r"row\.next\.previous.*removed="):
        restored_as(row_class("next", "last"))
    with pytest.raises(ConfigurationError, match=r"row\.next.*still in use"):
        restored_as(evolved(removed={"next": 2})(row_class("last", "previous")))


@dataclass(eq=False)
class Person:
    name: str
    friends: "set[Person]" = field(default_factory=set)
    pairs: "set[tuple[Person, float]]" = field(default_factory=set)
    fixed: "frozenset[Person]" = frozenset()

    def __hash__(self):
        return hash(self.name)


@pytest.mark.slow
def test_cycles_through_sets_are_restored():
    shop = holder(people=(list[Person], []), best=(set[Person], set()))
    writer, reader = Objects([shop]), Objects([copy := type(shop)()])

    def described(shop):
        at = {id(each): number for number, each in enumerate(shop.people)}
        assert all(each in person.friends for person in shop.people for each in person.friends)
        return [
            ({at[id(each)] for each in it.friends}, {(at[id(each)], repr(n)) for each, n in it.pairs})
            for it in shop.people
        ], [it.name for it in shop.people if it.friends is shop.best]

    for seed in range(sized(small=12, large=40)):
        rng = random.Random(seed)
        shop.people = people = [Person(name) for name in "abcde"]
        for person in people:
            person.friends.update(rng.sample(people, 2))
            person.pairs.add((rng.choice(people), rng.choice([1, 2.5])))
        shop.best = rng.choice(people).friends = rng.choice(people).friends
        parts = list((capture := writer.capture(sort_sets=seed % 2 == 0)).parts())
        assert not any(capture.verify_all(parts).checksums.values())  # The order of a set is arbitrary.
        reader.restore(iter(parts))
        assert described(copy) == described(shop), seed


@dataclass(eq=False)
class Folder:
    parent: "Folder | None"
    inside: "list[Folder]" = field(default_factory=list)

    def __post_init__(self):
        if self.parent is not None:
            self.parent.inside.append(self)


class Page(msgspec.Struct, eq=False):
    parent: "Page | None"
    inside: "list[Page]" = []

    __post_init__ = Folder.__post_init__


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Folder, Page])
def test_post_init_does_not_run_again_in_a_cycle(kind):
    leaf = kind(kind(kind(None)))
    copy, losses = restart(holder(leaf=(kind | None, leaf)))
    for child in copy.leaf, copy.leaf.parent:
        assert (type(child), child.parent.inside, losses) == (kind, [child], [])


def test_verification_of_single_parts_knows_the_cycle():
    seen = []
    hook = {"__post_init__": lambda self: seen.append(self.id)}
    machine = Objects([pair(row_class("next", "last", "previous", namespace=hook))])
    for part in machine.snapshot():
        machine.verify(part)
    assert seen == [1, 2]


@pytest.mark.slow
def test_cycles_that_cannot_be_saved_are_reported():
    person = Person("Ann")
    person.fixed = frozenset([person])
    hook = {"__post_init__": lambda self: setattr(self, "twice", 2 * self.id)}
    for shop, reason in (
        (holder(it=(Person | None, person)), r"Shop\.it and Shop\.it\.fixed\[\.\.\.\] are one"),
        (holder(it=(Team | None, ring(300)[0])), "refer to it by a key"),
        (holder(it=(list[Team], ring(2)), booking=(Booking, Paid())), "class Paid"),
        (pair(row_class("next", "last", "previous", namespace=hook)), "'twice'.*make it a field"),
    ):
        with pytest.raises(SnapshotFailed, match=reason):
            restart(shop)
