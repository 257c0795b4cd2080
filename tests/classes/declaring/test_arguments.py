"""Tests of the arguments of commands.

They arrive unchanged, or the call is refused with the names of the command and the argument.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar

import msgspec
import pytest

from totora import Replicated, command
from totora.classes.objects import Objects
from totora.errors import InvalidRequest
from totora.raft.wire.entries import EntryCodec

T = TypeVar("T")


class Animal(msgspec.Struct):
    name: str


class Dog(Animal):
    breed: str = ""


class Stack(Replicated, Generic[T]):
    items: list[T]

    @command
    def push(self, item: T, times: int = 1) -> T:
        self.items += [item] * times
        return item


class Animals(Stack[Animal]):
    pass


class Numbers(Stack[int]):
    pass


def carried(replica: Replicated) -> Callable[[Any], object]:
    """Return a function that encodes a call as a node does, decodes it and applies it."""
    objects = Objects([replica])
    codec: EntryCodec[Any] = EntryCodec(objects.signature.command, are_calls=True)
    return lambda call: objects.apply(codec.decode(codec.encode(call)))


def push(replica: Stack[Any], *arguments: object) -> object:
    carry = carried(replica)
    kinds = type(replica).push.messages
    key = (type(replica), f"{replica.__totora__.name}.push")
    return carry(kinds.get(key, kinds.get(key[1]))(*arguments))  # type: ignore[misc]


def test_type_variables_are_resolved_from_class() -> None:
    animals = Animals("same name")
    assert push(animals, Animal("rex")) == Animal("rex")
    assert animals.items == [Animal("rex")]
    assert push(Numbers("same name"), 5) == 5
    with pytest.raises(InvalidRequest, match=r"^same name.push: `item`: Expected `int`, got `str`$"):
        push(Numbers("same name"), "5")


def test_snapshot_of_a_generic_object_has_its_types() -> None:
    """Otherwise a restored replica would have dictionaries where the other replicas have objects."""
    animals, restored = Animals("zoo"), Animals("zoo")
    push(animals, Animal("rex"))
    Objects([restored]).restore(Objects([animals]).snapshot())
    assert restored.items == [Animal("rex")]


def test_without_a_type_only_plain_values_are_taken() -> None:
    stack: Stack[Any] = Stack("stack")
    assert push(stack, {"name": "rex"}) == {"name": "rex"}
    with pytest.raises(InvalidRequest) as raised:
        push(Stack[Animal]("stack"), Animal("rex"))
    assert str(raised.value) == (
        "stack.push: `item` is of class Animal, and would arrive as a dictionary: derive a class that says what T is"
    )


def test_subclass_of_an_argument_is_refused() -> None:
    with pytest.raises(
        InvalidRequest,
        match=r"^zoo.push: `item` is of class Dog, and would arrive as Animal, without 'breed'",
    ):
        push(Animals("zoo"), Dog("rex"))


def test_wrong_argument_type_is_reported() -> None:
    with pytest.raises(InvalidRequest, match=r"^zoo.push: `item.name`: Expected `str`, got `int`$"):
        push(Animals("zoo"), Animal(5))  # type: ignore[arg-type]
