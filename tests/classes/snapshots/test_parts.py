"""`read_part` gives what the decoder of whole parts gives."""

import msgspec
import pytest

from tests.classes.holders import holder
from totora import ConfigurationError, Table, Transactional, command
from totora.classes.store import pieces
from totora.classes.values import attributes as state
from totora.classes.values.attributes import PART, read_part
from totora.machines import Objects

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


class Ledger(Transactional):
    rows: Table[int, str]
    note: list[str]

    @command
    def fill(self) -> None:
        self.note = ["a", "b"]
        for number in range(10):
            self.rows[number] = "abc"


@pytest.mark.slow
@pytest.mark.parametrize("large_bytes", [pieces.LARGE_BYTES, 0], ids=["at once", "in pieces"])
def test_restore_refuses_a_part_with_missing_or_extra_bytes(large_bytes, monkeypatch):
    monkeypatch.setattr(state, "LARGE_BYTES", large_bytes)
    ledger = Ledger()
    shop = holder(prices=(dict[str, float], {"a": 1, "b": 0.5}), sums=(list[int], [1, 2**64, 3]))
    machine = Objects([ledger, shop])
    ledger.fill.direct()
    schemas, *parts = machine.snapshot()
    for at, part in enumerate(parts):
        for damaged in (part + b"\0", *(part[:size] for size in range(len(part)))):
            with pytest.raises((ConfigurationError, msgspec.DecodeError)):
                machine.restore(iter([schemas, *parts[:at], damaged, *parts[at + 1 :]]))
    machine.restore(iter([schemas, *parts]))
    assert (len(ledger.rows), shop.sums) == (10, [1, 2**64, 3])
