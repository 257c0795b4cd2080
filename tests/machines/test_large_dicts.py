"""Snapshots encode the large dictionaries of ready-made objects in steps."""

from __future__ import annotations

import msgspec
import pytest

from totora.machines.builtin.plain import Members
from totora.machines.objects import Objects
from totora.machines.steps import STEP_ITEMS


@pytest.mark.parametrize("count", [4_096 + 15, 4_096 + 16, 65_535, 65_536])
def test_large_set_is_encoded_in_steps_as_the_same_bytes(count):
    seen = Members("seen")
    seen.members = {b"%d" % number: None for number in range(count)}
    capture = Objects([seen]).capture()
    assert sum(iter(capture.step, False)) >= count // STEP_ITEMS
    assert msgspec.msgpack.encode(("seen", "members", seen.members)) in capture.parts()
