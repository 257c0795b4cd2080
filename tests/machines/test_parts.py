"""`read_part` gives what the decoder of whole parts gives."""

import msgspec
import pytest

from totora.machines.encoding.state import PART, read_part

NAMES = ["", "a", "é" * 15, "a" * 31, "a" * 32, "a" * 255, "a" * 256, "a" * 65_536]


@pytest.mark.parametrize("value", [None, 0, "text", {"a": [1, b"\xd9"]}], ids=repr)
def test_names_of_each_length_are_read(value):
    for part in (msgspec.msgpack.encode((name, stored, value)) for name in NAMES for stored in NAMES):
        assert read_part(part) == PART.decode(part)


@pytest.mark.parametrize(
    "part", [b"", b"\x93", b"\x93\xa1a\xa1b", b"\x92\xa1a\xa1b\0", b"\x93\1\2\3", b"\x93\xd9\xffab"]
)
def test_other_data_is_refused(part):
    with pytest.raises(msgspec.DecodeError):
        read_part(part)


def test_value_is_not_read():
    """Each pass over a large table costs a tenth of its restore."""
    assert bytes(read_part(b"\x93\xa1a\xa1b\xc1")[2]) == b"\xc1"
