"""Values of dictionaries, sets and queues: which types may be used side by side, and how little a handshake says of them."""

from __future__ import annotations

from typing import Any, Literal, NamedTuple

import msgspec
import pytest

from totora.raft.wire.frames import HANDSHAKE_BYTES_MAX
from totora.raft.wire.handshake import MAGIC, Hello, encode_handshake
from totora.schema.entry_types import (
    COMMANDS_NAMED_MAX,
    RECENT_BYTES,
    RECENT_MAX,
    SHORT_BYTES,
    CommandDigests,
)
from totora.schema.value_forms import OBJECTS_MAX, Form, conflict, encode_forms, form_of


class Price(msgspec.Struct):
    cents: int


class PriceWithCurrency(msgspec.Struct):
    cents: int
    currency: str


class Pair(NamedTuple):
    first: int
    second: str


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (str, int),
        (str, Price),
        (str, str | None),
        (str, Literal["a"]),
        (bytes, list[int]),
        (int, bool),
        (int, Price),
        (Price, Pair),
        (dict[str, int], set[int]),
    ],
)
def test_types_without_a_common_value_conflict(one: Any, other: Any) -> None:
    """Text and bytes are stored as they are, so within another type text is something else."""
    for mine, theirs in ((one, other), (other, one)):
        found = conflict({"a": form_of(int), "x": form_of(mine)}, encode_forms({"x": form_of(theirs)}))
        assert found == ("x", form_of(mine), form_of(theirs))


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (str, str),
        (str, bytes),
        (int, float),
        (int, int | None),
        (Price, PriceWithCurrency),
        (Price, dict[str, int]),
        (Price | None, Price),
        (Any, Price),
        (Literal[1, 2], int),
        (list[int], Pair),
    ],
)
def test_compatible_types_do_not_conflict(one: Any, other: Any) -> None:
    """A program may change a type while others still use the former one."""
    assert conflict({"x": form_of(one)}, encode_forms({"x": form_of(other)})) is None
    assert conflict({"x": form_of(other)}, encode_forms({"x": form_of(one)})) is None


def test_undeclared_types_are_not_compared() -> None:
    text = {"x": Form.TEXT}
    assert conflict(text, b"") is None
    assert conflict(text, encode_forms({"y": Form.INT})) is None
    assert conflict(text, encode_forms({"x": Form.INT})[:-1]) is None, "it is cut off"
    unknown = encode_forms({"x": Form.TEXT})[:-2] + (1 << 15).to_bytes(2, "big")
    assert conflict(text, unknown) is None, "a later release has other forms"


def test_longest_handshake_fits_into_a_frame() -> None:
    forms = encode_forms({f"object {number}": Form.TEXT for number in range(2 * OBJECTS_MAX)})
    assert len(forms) == 6 * OBJECTS_MAX
    commands = CommandDigests(
        b"f" * 16, b"l" * 16, b"s" * SHORT_BYTES * COMMANDS_NAMED_MAX, forms, b"r" * RECENT_BYTES * RECENT_MAX
    )
    largest = (1 << 63) - 1
    name = b"n" * 16
    hello = Hello(
        MAGIC,
        1,
        1,
        "discover",
        name,
        name,
        largest,
        name,
        largest,
        name,
        "h" * 253,
        65_535,
        largest,
        largest,
        largest,
        largest,
        largest,
        commands,
    )
    assert len(b"".join(encode_handshake(hello))) <= HANDSHAKE_BYTES_MAX
