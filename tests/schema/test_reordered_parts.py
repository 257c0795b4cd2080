"""The annotation decides which classes a value may have, even where decoding reorders, merges or replaces its parts."""

from dataclasses import dataclass, make_dataclass
from enum import Enum, IntEnum
from itertools import count, product
from typing import Any, NamedTuple

import msgspec
import pytest

from totora import InvalidRequest
from totora.raft.wire.entries import EntryCodec

Role, Plan = Enum("Role", "GUEST ADMIN"), Enum("Plan", "FREE PAID")
Level, Size = IntEnum("Level", "LOW HIGH"), IntEnum("Size", "SMALL LARGE")


@dataclass(frozen=True)
class User:
    id: int = 0


@dataclass(frozen=True)
class Group:
    id: int


@dataclass(frozen=True)
class Admin(User):
    pass


@dataclass(frozen=True)
class Guest:
    pass


VALUES = [
    (Role.GUEST, Plan.PAID),
    (Level.LOW, Size.LARGE),
    (Role.GUEST, Enum("Alias", {"LARGE": Size.LARGE}).LARGE),
    (User(1), Group(2)),
    (User(1), Admin(2)),
    (User(1), Guest()),
]
"""A right and a wrong value for the same annotation."""

NUMBERS = count()


def struct(hint, **options):
    # The oldest msgspec cannot describe two classes with the same module and name.
    return msgspec.defstruct(f"Box{next(NUMBERS)}", [("part", hint)], frozen=True, **options)


def in_record(kind):
    return kind, kind


PLACES = {
    "tuple": lambda hint: (tuple[int, hint], lambda value: (1, value)),
    "tuple of any length": lambda hint: (tuple[hint, ...], lambda value: (value,)),
    "frozenset": lambda hint: (frozenset[hint], lambda value: frozenset([value])),
    "named tuple": lambda hint: in_record(NamedTuple(f"Box{next(NUMBERS)}", [("part", hint)])),
    "dataclass": lambda hint: in_record(make_dataclass(f"Box{next(NUMBERS)}", [("part", hint)], frozen=True)),
    "struct": lambda hint: in_record(struct(hint, rename="upper")),
    "list for a tuple": lambda hint: (tuple[int, hint], lambda value: [1, value]),
    "list for a frozenset": lambda hint: (frozenset[hint], lambda value: [None, value]),
    "dict for a struct": lambda hint: (struct(hint, rename="upper"), lambda value: {"PART": value}),
    "list for a struct": lambda hint: (
        struct(hint, array_like=True, tag="box"),
        lambda value: ["box", value],
    ),
}
PATHS = [
    (),
    *((name,) for name in PLACES),
    # A frozenset cannot hold a list or a dictionary.
    *(path for path in product(PLACES, repeat=2) if not (" for " in path[0] and path[1] == "frozenset")),
]


def encode(hint, value):
    EntryCodec(hint, warn=pytest.fail).encode(value)


def warning_for(hint, value):
    warnings = []
    EntryCodec(hint, warn=warnings.append).encode(value)
    (warning,) = warnings
    return warning


@pytest.mark.parametrize("path", PATHS, ids=lambda path: " in ".join((*path, "set")))
def test_one_wrong_class_is_found_at_each_place_of_an_item(path):
    for right, wrong in VALUES:
        hint, items = type(right) | None, [None, right, wrong]
        for name in path:
            hint, wrap = PLACES[name](hint | None)
            items = [*map(wrap, items)]
        encode(set[hint], items[:2])
        with pytest.raises(InvalidRequest, match=f"{type(wrong).__name__} arrives as {type(right).__name__}"):
            encode(set[hint], items)


def test_class_is_refused_although_another_place_has_it():
    with pytest.raises(InvalidRequest, match="Group arrives as User"):
        encode(set[tuple[User, Group]], {(User(1), Group(1)), (Group(2), Group(2))})


def test_fields_with_one_name_in_two_classes_are_different_places():
    invite, share = struct(User, tag=True), struct(Group, tag=True)
    encode(set[invite | share], [invite(User(1)), share(Group(1)), share({"id": 2})])
    with pytest.raises(InvalidRequest, match="Group arrives as User"):
        encode(set[invite | share], {invite(Group(1)), share(Group(1))})


def test_enum_may_arrive_as_its_value():
    wildcard = Enum("Wildcard", {"ALL": "all"})
    encode(set[tuple[Role, int | wildcard]], {(Role.ADMIN, Size.LARGE), (Role.GUEST, wildcard.ALL)})


@pytest.mark.parametrize(("right", "wrong"), [(User(1), Group(1)), (Role.ADMIN, Plan.PAID)])
def test_key_is_refused_although_it_would_merge_with_another(right, wrong):
    with pytest.raises(InvalidRequest, match=f"{type(wrong).__name__} arrives as {type(right).__name__}"):
        encode(dict[type(right), str], {right: "read", wrong: "write"})


def test_record_may_sort_a_list_of_several_classes():
    add, remove = struct(int, tag=True), struct(int, tag=True)

    class Batch(msgspec.Struct):
        steps: list[add | remove]

        def __post_init__(self):
            self.steps.sort(key=lambda step: step.part)

    encode(Batch, {"steps": [add(2), remove(1)]})


def test_record_may_give_a_part_its_class_again():
    @dataclass
    class Login:
        user: Any
        note: Any = None

        def __post_init__(self):
            if isinstance(self.user, dict):
                self.user = User(**self.user)

    user = User(1)
    encode(Login, Login(user))
    assert "User arrives as dict" in warning_for(Login, Login(user, note=user))
    assert "Group arrives as dict" in warning_for(Login, Login(Group(1)))


@dataclass(frozen=True)
class Message:
    """Gives its body the class that `kind` names."""

    kind: str
    body: Any

    def __post_init__(self):
        if isinstance(self.body, dict):
            object.__setattr__(self, "body", {"user": User, "group": Group}[self.kind](**self.body))


RESTORED = Message("user", User(1))
OTHER_MESSAGES = {
    "none": [],
    "equal objects": [RESTORED, Message("user", User(1))],
    "one object twice": [RESTORED, RESTORED],
    "a dictionary": [{"kind": "user", "body": {"id": 1}}],
    "another class": [Message("group", Group(1))],
}


@pytest.mark.parametrize("name", OTHER_MESSAGES)
@pytest.mark.parametrize("value", [User(2), Group(2), Admin(2)], ids=repr)
def test_restored_parts_do_not_change_the_verdict_on_another_place(name, value):
    others, sent = OTHER_MESSAGES[name], type(value).__name__
    assert f"{sent} arrives as dict" in warning_for(tuple[list[Message], Any], (others, value))
    if type(value) is not User:
        with pytest.raises(InvalidRequest, match=f"{sent} arrives as User"):
            encode(tuple[list[Message], User], (others, value))


@pytest.mark.parametrize("path", PATHS, ids=lambda path: " in ".join((*path, "list")))
def test_part_may_get_its_class_again_at_each_place(path):
    hint, value = Message, RESTORED
    for name in path:
        hint, wrap = PLACES[name](hint | None)
        value = wrap(value)
    encode(list[hint], [value, value])


def test_restored_parts_may_move_and_get_other_keys():
    @dataclass
    class Inbox:
        messages: list[Message]
        by_role: dict[Role, Message]

        def __post_init__(self):
            self.messages.sort(key=lambda message: message.kind)

    messages = [RESTORED, Message("group", Group(1))]
    encode(Inbox, {"messages": messages, "by_role": {Role.ADMIN.value: RESTORED}})


def test_subclass_is_refused_although_another_record_restores_it():
    @dataclass
    class Promotion:
        user: User

        def __post_init__(self):
            self.user = Admin(self.user.id)

    promotion = Promotion(User(1))
    encode(list[Promotion], [promotion, promotion])
    with pytest.raises(InvalidRequest, match="Admin arrives as User"):
        encode(tuple[list[Promotion], User], ([promotion, promotion], Admin(2)))
