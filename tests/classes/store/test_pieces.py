"""Tests of reading a large collection in pieces. The reader gets all items, and no piece is large."""

from __future__ import annotations

import re
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.machinery.sizes import sized
from totora.classes.store import pieces
from totora.classes.store.pieces import split

texts = st.text(st.characters(codec="utf-8"), max_size=30)


def sizes_of_pieces(value):
    """Split a collection, and check that the pieces have all its items in order."""
    listed = (lambda each: list(each.items())) if isinstance(value, dict) else list
    items, sizes = [], []
    for start, piece in split(memoryview(msgspec.msgpack.encode(value))):
        assert start == len(items)
        items += listed(msgspec.msgpack.decode(piece))
        sizes.append(len(piece))
    assert items == listed(value)
    return sizes


@pytest.mark.slow
@settings(max_examples=sized(small=30, large=100), deadline=None)
@given(
    value=st.one_of(
        st.dictionaries(texts, st.lists(st.integers(0, 1 << 40), max_size=5), max_size=60),
        st.lists(st.one_of(texts, st.none(), st.floats(allow_nan=False)), max_size=60),
    ),
    window_bytes=st.integers(1, 300),
)
def test_collections_are_read_at_any_piece_size(value: Any, window_bytes: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pieces, "WINDOW_BYTES", window_bytes)
        sizes_of_pieces(value)


@pytest.mark.slow
@pytest.mark.parametrize("large", [{f"key {n}": n for n in range(70_000)}, list(range(1 << 20))])
def test_piece_is_small(large: Any) -> None:
    assert max(sizes_of_pieces(large)) <= pieces.WINDOW_BYTES + 5


def test_items_of_very_different_sizes():
    assert len(sizes_of_pieces(["x" * 60_000] * 50 + ["y"] * 50_000 + ["z" * 600_000] * 3)) < 500


def test_scalar_is_one_piece():
    assert sizes_of_pieces("text") == [5]


def test_one_piece_if_msgspec_reports_no_position(monkeypatch):
    monkeypatch.setattr(pieces, "_END", re.compile("in other words"))
    assert len(sizes_of_pieces(list(range(1 << 17)))) == 1
