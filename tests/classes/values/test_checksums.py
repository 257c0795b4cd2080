"""Checksums of states and results are equal on correct replicas, and differ otherwise."""

from collections import namedtuple
from dataclasses import make_dataclass
from functools import reduce
from itertools import product
from typing import Any

import msgspec
import pytest

from tests.classes.holders import CONTAINERS, RECORDS, Folder, holder, restart
from totora.classes.store import pieces
from totora.classes.values import attributes as state
from totora.machines import Buckets, Objects
from totora.raft.wire.results import encode_with_digests
from totora.state.machine.checksums import differing, fingerprint


def checksums(**attributes):
    return Objects([holder(**attributes)]).checksums()


def ordered(*members, kind=set):
    """A set in this order, as another hash seed would give it. The members collide in its table."""
    made = kind(members)
    assert tuple(made) == members
    return made


def named_tuple(fields):
    kind = namedtuple("Seat", [each[0] for each in fields], defaults=[each[2] for each in fields if each[2:]])
    kind.__annotations__ = {each[0]: each[1] for each in fields}
    return kind


KEYS = {
    "dataclass": lambda fields: make_dataclass("Seat", fields, frozen=True),
    "struct": lambda fields: msgspec.defstruct("Seat", fields, frozen=True),
    "named tuple": named_tuple,
}
EQUAL = [
    (float, 1, 1.0),
    (float, float("nan"), -float("nan")),
    (list[Any], [{"a": 1}], [{"a": 1.0}]),
    (set[int], ordered(0, 64), ordered(64, 0)),
    (list[Any], [ordered(0, 64)], [ordered(64, 0)]),
    (dict[int, str], {1: "a", 2: "b"}, {2: "b", 1: "a"}),
    (dict[frozenset[int], int], {ordered(0, 64, kind=frozenset): 1}, {ordered(64, 0, kind=frozenset): 1}),
]
DIFFERENT = [
    (float, 1, 1.5),
    (str, "ab", "ba"),
    (set[int], {1, 4}, {2, 3}),
    (list[int], [1, 2], [2, 1]),
    (list[list[int]], [[1], []], [[], [1]]),
    (list[list[int]], [], [[]]),
    (dict[str, int], {"a": 1, "b": 2}, {"a": 2, "b": 1}),
    (dict[str, set[int]], {"a": {1}, "b": set()}, {"a": set(), "b": {1}}),
    (dict[str, Any], {"a": None}, {"a": []}),
    (dict[frozenset[int], int], {frozenset([1]): 1, frozenset(): 2}, {frozenset([1]): 2, frozenset(): 1}),
]


@pytest.mark.slow
@pytest.mark.parametrize("container", CONTAINERS)
def test_only_different_states_differ(container):
    put, _ = CONTAINERS[container]
    for hint, *values in EQUAL:
        assert not differing(*(checksums(a=put(hint, each)) for each in values)), values
    for hint, *values in DIFFERENT:
        assert differing(*(checksums(a=put(hint, each)) for each in values)), values


@pytest.mark.slow
@pytest.mark.parametrize("record", RECORDS)
def test_added_fields_are_not_compared(record):
    old, new = RECORDS[record]([("paid", int)]), RECORDS[record]([("paid", float), ("note", str)])
    before = checksums(rows=(list[old], [old(paid=5)]))
    assert not differing(before, checksums(rows=(list[new], [new(paid=5, note="x")]), more=(int, 1)))
    assert len(differing(before, checksums(rows=(list[new], [new(paid=6, note="x")])))) == 1
    assert fingerprint(old) == fingerprint(RECORDS[record]([("paid", int)])) != fingerprint(new)
    assert fingerprint(Any, [old]) != fingerprint(Any, [new])


@pytest.mark.slow
@pytest.mark.parametrize("make", KEYS.values(), ids=list(KEYS))
def test_values_are_compared_with_records_as_their_keys(make):
    def seats(fields, *guests):
        kind = make(fields)
        number = dict(each[:2] for each in fields)["row"]
        keys = (kind(row=number(row), tags=frozenset([0, 64])) for row in (1, 2))
        return checksums(
            seats=(dict[tuple[kind, int], str], dict(zip(product(keys, [0]), guests, strict=True)))
        )

    fields = [("row", int), ("tags", frozenset[int])]
    before = seats(fields, "ann", "bob")
    assert differing(before, seats(fields, "bob", "ann"))
    assert before == seats([fields[1], ("row", float)], "ann", "bob") or make is KEYS["named tuple"]
    assert not differing(before, seats([*fields, ("note", str, "")], "ann", "bob"))
    assert differing(before, seats([*fields, ("note", str, "")], "ann", "cleo"))


def test_key_in_a_recursive_type_may_get_a_field():
    def folders(*fields):
        key = KEYS["dataclass"]([("name", str), *fields])
        kind = make_dataclass("Tree", [("children", dict)])
        kind.__annotations__["children"] = dict[key, kind]
        return checksums(root=(list[kind], [kind({key("a"): kind({key("b"): kind({})})})]))

    assert not differing(folders(), folders(("note", str, "")))


def test_key_may_be_deeply_nested():
    kind = KEYS["struct"]([("parent", None)])
    kind.__annotations__["parent"] = kind | None
    key = reduce(lambda parent, _: kind(parent), range(400), None)
    assert checksums(a=(dict[kind, int], {key: 1}))


def test_unset_field_of_a_key_counts_as_its_default():
    kind = KEYS["dataclass"]([("row", int), ("fee", int, 0)])
    unset, complete = msgspec.convert({"row": 1}, kind), kind(1, 0)
    assert checksums(a=(dict[kind, int], {unset: 1})) == checksums(a=(dict[kind, int], {complete: 1}))


def test_key_may_have_an_unset_field_or_none():
    sized = KEYS["struct"]([("size", int | msgspec.UnsetType, msgspec.UNSET)])
    for kind, keys in (sized, [sized(), sized(1)]), (empty := KEYS["struct"]([]), [empty()]):
        one, other = (
            checksums(a=(dict[kind, int], dict(zip(keys, each, strict=False)))) for each in ((1, 2), (2, 1))
        )
        assert differing(one, other)


@pytest.mark.slow
@pytest.mark.parametrize(("wider", "one"), [(float, 1.0), (int | float, 1), (Any, 1), (int | None, 1)])
def test_keys_may_get_a_wider_type(wider, one):
    for hint, key in (
        (lambda it: it, lambda it: it),
        (lambda it: tuple[str, it], lambda it: ("a", it)),
        (lambda it: tuple[tuple[it, ...], ...], lambda it: ((), (it, it))),
        (lambda it: frozenset[it], lambda it: frozenset([it])),
    ):
        before = checksums(a=(dict[hint(int), str], {key(1): "a"}))
        assert before == checksums(a=(dict[hint(wider), str], {key(one): "a"}))


def test_empty_buckets_are_compared():
    one, other = (checksums(a=(Buckets[int], Buckets(items))) for items in ([], [("a", 1)]))
    assert differing(one, other) == ["Shop.a"]


@pytest.mark.slow
def test_pieces_and_restarts_change_nothing(monkeypatch):
    numbers = list(range(300))
    shop = holder(a=(list[float], numbers), b=(set[int], set(numbers)), c=(dict, dict(enumerate(numbers))))
    whole = Objects([shop]).checksums()
    monkeypatch.setattr(state, "LARGE_BYTES", 0)
    monkeypatch.setattr(pieces, "WINDOW_BYTES", 50)
    assert Objects([restart(shop)[0]]).checksums() == whole


def test_recursive_type_has_few_checksums():
    folder = None
    for _ in range(50):
        folder = Folder(folder, [])
    assert len(checksums(root=(Folder | None, folder))) <= 10


def digest(result, is_keyed):
    alone = encode_with_digests([result], is_canonical=True, is_keyed=is_keyed)[1]
    assert encode_with_digests([result, object()], is_canonical=True, is_keyed=is_keyed)[1][:1] == alone
    return alone


@pytest.mark.slow
@pytest.mark.parametrize("container", sorted(CONTAINERS.keys() - {"buckets"}))
@pytest.mark.parametrize("is_keyed", [False, True])
def test_digests_of_results(container, is_keyed):
    put, _ = CONTAINERS[container]
    for hint, one, other in [*EQUAL, (float, 203, 203.0)]:
        assert digest(put(hint, one)[1], is_keyed) == digest(put(hint, other)[1], is_keyed), one
    # A keyed checksum is a hash of one byte, so two of ten may be equal.
    assert len({digest(put(int, number)[1], is_keyed) for number in range(10)}) >= (9 if is_keyed else 10)
