"""Compares the header blocks of HTTP/2 with those of the library hpack."""

from typing import Final

import pytest
from hpack import Decoder, Encoder
from hypothesis import given
from hypothesis import strategies as st

from tests.http.frames import AT_ANY_SPEED, REQUEST
from totora.http.header_blocks import IGNORED, HeaderReader, InvalidBlock, encode_fields

VALUES: Final = st.one_of(
    st.text(st.characters(min_codepoint=33, max_codepoint=255), max_size=20),
    st.sampled_from(["a" * 1_500, "b" * 5_000]),
)
FIELDS: Final = st.lists(
    st.tuples(st.sampled_from(["x-a", "x-b", "accept", "user-agent", IGNORED]), VALUES, st.booleans()),
    max_size=8,
    unique_by=lambda field: field[0],
)


@pytest.mark.slow
@AT_ANY_SPEED
@given(requests=st.lists(st.tuples(FIELDS, st.sampled_from([None, 0, 100, 4_096])), max_size=12))
def test_reader_follows_the_table_of_the_client(
    requests: list[tuple[list[tuple[str, str, bool]], int | None]],
) -> None:
    encoder, reader = Encoder(), HeaderReader()
    for fields, table_size in requests:
        if table_size is not None:
            encoder.header_table_size = table_size
        block = encoder.encode(
            [
                *((name.encode(), value.encode()) for name, value in REQUEST),
                *((name.encode(), value.encode("latin-1"), is_secret) for name, value, is_secret in fields),
            ]
        )
        request = reader.read(block)
        assert request is not None
        expected = {name: value for name, value, _ in fields if name != IGNORED}
        assert request.headers == expected | {"host": "test"}


def test_requests_that_differ_only_in_their_timeout_are_the_same() -> None:
    encoder, reader = Encoder(), HeaderReader()
    first, second = (
        reader.read(encoder.encode([*REQUEST, ("grpc-timeout", f"{count}m"), ("x", "1")])) for count in (1, 2)
    )
    assert first is second
    assert first is not None
    assert first.headers == {"host": "test", "x": "1"}


def test_cached_block_is_valid_until_table_changes() -> None:
    encoder, reader = Encoder(), HeaderReader("client 1")
    blocks = [encoder.encode([*REQUEST, ("x", "1")]) for _ in range(3)]
    first, second, third = (reader.read(block) for block in blocks)
    assert first == second is third
    assert third is not None
    assert third.peer == "client 1"
    changed = encoder.encode([*REQUEST, ("x", "2")])
    assert reader.read(changed) != first
    # The same block means other fields now.
    fourth = reader.read(blocks[2])
    assert fourth is not None
    assert fourth.headers["x"] == "1, 2"


@pytest.mark.parametrize(
    "block",
    [
        b"\x80",  # number 0
        b"\xbe",  # an empty table
        b"\x82\x3f\xe1\x1f",  # a table size after a field
        b"\x3f\xe2\x1f",  # a table of 4,097 bytes
        b"\x40",  # no name
        b"\x40\1x\5abc",  # a value that is too short
        b"\x40\1x\x81\xfe",  # padding that is no end
        b"\x40\1x\x84\xff\xff\xff\xff",  # the end of the text as a character
        b"\xff\xff\xff\xff\xff\xff\xff",  # a number without end
    ],
)
def test_invalid_blocks_are_refused(block: bytes) -> None:
    with pytest.raises(InvalidBlock):
        HeaderReader().read(block)


@pytest.mark.slow
@AT_ANY_SPEED
@given(blocks=st.lists(st.binary(max_size=60), max_size=5))
def test_fuzz_header_blocks(blocks: list[bytes]) -> None:
    reader = HeaderReader()
    try:
        for block in blocks:
            request = reader.read(block)
            assert request is None or request.method
    except InvalidBlock:
        pass


@pytest.mark.slow
@AT_ANY_SPEED
@given(
    fields=st.lists(st.tuples(st.sampled_from(["X-A", "content-type", "grpc-message"]), VALUES), max_size=5)
)
def test_client_can_read_the_fields_of_responses(fields: list[tuple[str, str]]) -> None:
    found = Decoder().decode(encode_fields(tuple(fields)), raw=True)
    assert [tuple(field) for field in found] == [
        (name.lower().encode(), value.encode("latin-1")) for name, value in fields
    ]
