"""Snapshots encode and decode large dictionaries in steps."""

from __future__ import annotations

import msgspec
import pytest

from totora import SnapshotFailed
from totora.classes.objects import Objects
from totora.classes.ready_made.plain import Members
from totora.classes.store.pieces import LARGE_BYTES
from totora.classes.values.attributes import state_of


def set_of(count, size_bytes):
    seen = Members("seen")
    seen.members = {number.to_bytes(size_bytes, "little"): None for number in range(count)}
    return seen


@pytest.mark.slow
@pytest.mark.parametrize(
    ("count", "size_bytes"), [(15, 4), (16, 4), (65_535, 16), (65_536, 16), (200, 8_000)]
)
def test_large_set_is_encoded_in_steps_as_the_same_bytes(count, size_bytes):
    seen = set_of(count, size_bytes)
    capture = Objects([seen]).capture()
    assert sum(iter(capture.step, False)) >= count * size_bytes // 64_000
    assert msgspec.msgpack.encode(("seen", "members", seen.members)) in capture.parts()


def test_encoding_error_names_the_attribute():
    seen = set_of(5_000, 4)
    seen.members[1 << 64] = None
    with pytest.raises(SnapshotFailed, match=r"Members\.members"):
        Objects([seen]).capture().parts()


def test_large_set_is_restored_in_pieces(monkeypatch):
    seen, restored, sizes = set_of(5_000, 100), Members("seen"), []
    parts = Objects([seen]).capture().parts()
    attribute = state_of(Members).attributes["members"]
    decode = attribute._decode_typed
    monkeypatch.setattr(attribute, "_decode_typed", lambda data: sizes.append(len(data)) or decode(data))
    Objects([restored]).restore(parts)
    assert list(restored.members) == list(seen.members)
    assert max(sizes) <= LARGE_BYTES
