"""Tests the encodings of etcd's messages: protobuf and the JSON of the gateway.

`messages.jsonl` contains for each type a message with all fields. Google's protobuf package has encoded them from the definitions
of etcd 3.6.16.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.etcd.recorded import FILES, encoded_request, recorded
from tests.machinery.sizes import sized
from totora.etcd.wire import auth, cluster, kv
from totora.etcd.wire.gateway_json import from_json, plain, to_json
from totora.etcd.wire.message import Field, InvalidMessage, Kind, Message, fields_of
from totora.etcd.wire.protobuf import DEPTH_MAX, decode, encode, varint

TYPES: Final[dict[str, type[Message]]] = {
    name: kind
    for module in (kv, cluster, auth)
    for name, kind in vars(module).items()
    if isinstance(kind, type) and issubclass(kind, Message) and kind is not Message
}
ANY_TYPE: Final = st.sampled_from(list(TYPES.values()))


def golden() -> Iterator[tuple[type[Message], bytes, dict[str, Any]]]:
    with Path(__file__).with_name("messages.jsonl").open() as lines:
        for line in lines:
            known = json.loads(line)
            yield TYPES[known["type"]], bytes.fromhex(known["data"]), known["json"]


def test_encodings_match_other_implementations() -> None:
    found: set[type[Message]] = set()
    for kind, data, value in golden():
        message = decode(kind, data)
        assert plain(message) == value
        assert encode(message) == data
        assert from_json(kind, json.dumps(value).encode()) == message
        found.add(kind)
    assert found == set(TYPES.values())


@pytest.mark.slow
@pytest.mark.parametrize("file", FILES)
def test_recorded_requests_keep_their_content(file: int) -> None:
    count = 0
    for request in recorded(file):
        data = encoded_request(request)
        kind = next(kind for kind, path in PATHS.items() if path == request.path)
        message = decode(kind, data)
        assert encode(message) == data
        assert from_json(kind, to_json(message)) == message
        count += 1
    assert count == 3_000


PATHS: Final[dict[type[Message], str]] = {
    kv.PutRequest: "/v3/kv/put",
    kv.RangeRequest: "/v3/kv/range",
    kv.DeleteRangeRequest: "/v3/kv/deleterange",
    kv.TxnRequest: "/v3/kv/txn",
    kv.CompactionRequest: "/v3/kv/compaction",
    kv.LeaseGrantRequest: "/v3/lease/grant",
    kv.LeaseRevokeRequest: "/v3/lease/revoke",
    kv.LeaseTimeToLiveRequest: "/v3/lease/timetolive",
    kv.LeaseLeasesRequest: "/v3/lease/leases",
}


# -- any message

SLOW: Final = settings(
    max_examples=sized(small=100, large=800), deadline=None, suppress_health_check=[HealthCheck.too_slow]
)


def messages(kind: type[Message], depth: int = 3) -> st.SearchStrategy[Message]:
    """Messages of a type, with at most `depth` other ones within each other."""
    fields = {field.name: values(field, depth) for field in fields_of(kind)}
    return st.builds(kind, **{name: strategy for name, strategy in fields.items() if strategy is not None})


def values(field: Field, depth: int) -> st.SearchStrategy[Any] | None:
    """Values of a field. None: the field keeps its default."""
    each: st.SearchStrategy[Any]
    match field.kind:
        case Kind.MESSAGE:
            if not depth:
                return None
            each = messages(field.content, depth - 1)
        case Kind.ENUM:
            unknown = st.integers(-(1 << 31), (1 << 31) - 1).filter(
                lambda number: number not in list(field.content)
            )
            each = st.one_of(st.sampled_from(field.content), unknown)
        case Kind.INT:
            each = st.integers(-(1 << 63), (1 << 63) - 1)
        case Kind.UINT:
            each = st.integers(0, (1 << 64) - 1)
        case Kind.UINT_32:
            each = st.integers(0, (1 << 32) - 1)
        case Kind.BOOL:
            each = st.booleans()
        case Kind.BYTES:
            each = st.binary(max_size=200)
        case Kind.TEXT:
            each = st.text(max_size=50)
    if field.is_list:
        return st.lists(each, max_size=3)
    return st.one_of(st.none(), each) if field.is_optional else each


@pytest.mark.slow
@SLOW
@given(kind=ANY_TYPE, data=st.data())
def test_any_message_can_be_encoded_and_decoded(kind: type[Message], data: st.DataObject) -> None:
    message = data.draw(messages(kind))
    binary = encode(message)
    assert decode(kind, binary) == message
    assert from_json(kind, to_json(message)) == message
    cut = data.draw(st.integers(0, len(binary)))
    try:
        decode(kind, binary[:cut])
    except InvalidMessage:
        assert cut < len(binary)


# -- other programs


def test_unknown_fields_are_ignored() -> None:
    unknown = b"\xf8\x7f\1" + b"\xf9\x7f" + bytes(8) + b"\xfa\x7f\3abc" + b"\xfd\x7f" + bytes(4)
    assert decode(kv.PutRequest, unknown + b"\x0a\1k" + unknown) == kv.PutRequest(key=b"k")
    assert from_json(kv.PutRequest, b'{"unknown": [{}], "key": "aw==", "value": null}') == kv.PutRequest(
        key=b"k"
    )


def test_unpacked_repeated_numbers() -> None:
    filters = [kv.FilterType.NODELETE, kv.FilterType.NOPUT]
    for data in (b"\x28\1\x28\0", b"\x2a\2\1\0", b"\x2a\1\1\x28\0"):
        assert decode(kv.WatchCreateRequest, data).filters == filters


def test_alternative_json_forms() -> None:
    forms = {
        b'{"key": "_-8", "lease": 7}',
        b'{"key": "/+8=", "lease": "7"}',
        b'{"key": "_-8=", "lease": 7.0}',
    }
    assert {encode(from_json(kv.PutRequest, form)) for form in forms} == {
        encode(kv.PutRequest(key=b"\xff\xef", lease=7))
    }
    assert from_json(
        kv.RangeRequest, b'{"rangeEnd": "", "sortOrder": 2, "sort_target": "MOD"}'
    ) == kv.RangeRequest(sort_order=kv.SortOrder.DESCEND, sort_target=kv.SortTarget.MOD)
    assert from_json(kv.RangeRequest, b"") == kv.RangeRequest()


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"\x0a", "within a number"),
        (b"\x0a\x80", "within a number"),
        (b"\x0a\5ab", "within a field"),
        (b"\x0a" + b"\xff" * 9 + b"\1", "within a field"),
        (b"\x18" + b"\x80" * 10 + b"\1", "more than ten bytes"),
        (b"\xf9\x7f" + bytes(7), "within a field"),
        (b"\0\0", "number 0"),
        (b"\2\0", "number 0"),
        (b"\x0b\x0c", "wire type 3"),
        (b"\x0f", "wire type 7"),
    ],
)
def test_invalid_data_is_refused(data: bytes, reason: str) -> None:
    with pytest.raises(InvalidMessage, match=reason):
        decode(kv.PutRequest, data)


def test_invalid_text_and_numbers_within_fields_are_refused() -> None:
    with pytest.raises(InvalidMessage, match="name contains invalid UTF-8"):
        decode(auth.AuthenticateRequest, b"\x0a\1\xff")
    with pytest.raises(InvalidMessage, match="within a number"):
        decode(kv.WatchCreateRequest, b"\x2a\1\x80")


@pytest.mark.slow
@pytest.mark.parametrize("levels", [DEPTH_MAX // 2 - 1, DEPTH_MAX, 100_000])
def test_messages_can_be_nested_to_a_limit(levels: int) -> None:
    binary = b""
    text = b"{}"
    if levels <= DEPTH_MAX:
        for _ in range(levels):
            operation = b"\x22" + varint(len(binary)) + binary
            binary = b"\x12" + varint(len(operation)) + operation
            text = b'{"success": [{"request_txn": ' + text + b"}]}"
    else:
        binary = b"\x12\x80" * levels
        text = b'{"success":[{"request_txn":' * levels + b"}]}" * levels
    if levels < DEPTH_MAX // 2:
        assert decode(kv.TxnRequest, binary) == from_json(kv.TxnRequest, text)
        return
    with pytest.raises(InvalidMessage):
        decode(kv.TxnRequest, binary)
    with pytest.raises(InvalidMessage, match=f"more than {DEPTH_MAX} messages"):
        from_json(kv.TxnRequest, text)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (b"{", "invalid JSON"),
        (b"\xff", "invalid JSON"),
        (b'{"key": "\xff"}', "invalid JSON"),
        (b'{"lease": NaN}', "invalid JSON"),
        (b"[]", "the request must be an object"),
        (b'{"key": 1}', "key must be Base64 text"),
        (b'{"key": "a"}', "key is not valid Base64"),
        (b'{"key": "a b="}', "key is not valid Base64"),
        ('{"key": "ä"}'.encode(), "key is not valid Base64"),
        (b'{"lease": 1.5}', "lease must be a whole number"),
        (b'{"lease": true}', "lease must be a whole number"),
        (b'{"lease": ""}', "lease must be a whole number"),
        (b'{"lease": "1_0"}', "lease must be a whole number"),
        (b'{"lease": 9223372036854775808}', "lease is out of range"),
        (b'{"lease": 1e300}', "lease is out of range"),
        (b'{"lease": ' + b"9" * 5_000 + b"}", "lease|invalid JSON"),
        (b'{"prev_kv": 1}', "prev_kv must be true or false"),
    ],
)
def test_invalid_json_is_refused(text: bytes, reason: str) -> None:
    with pytest.raises(InvalidMessage, match=reason):
        from_json(kv.PutRequest, text)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (b'{"compare": {}}', "compare must be a list"),
        (b'{"compare": [null]}', "compare must be an object"),
        (b'{"compare": [{"target": "SIZE"}]}', "target has no value 'SIZE'"),
        (b'{"compare": [{"target": 4294967296}]}', "target is out of range"),
    ],
)
def test_invalid_json_within_other_messages_is_refused(text: bytes, reason: str) -> None:
    with pytest.raises(InvalidMessage, match=reason):
        from_json(kv.TxnRequest, text)


@pytest.mark.slow
@settings(SLOW, max_examples=sized(small=200, large=1_500))
@given(kind=ANY_TYPE, data=st.binary(max_size=40))
def test_fuzz_protobuf(kind: type[Message], data: bytes) -> None:
    try:
        message = decode(kind, data)
    except InvalidMessage:
        return
    assert decode(kind, encode(message)) == message
    assert from_json(kind, to_json(message)) == message


JSON: Final = st.recursive(
    st.one_of(
        st.none(), st.booleans(), st.integers(), st.floats(allow_nan=False, allow_infinity=False), st.text()
    ),
    lambda inner: st.one_of(st.lists(inner, max_size=3), st.dictionaries(st.text(), inner, max_size=3)),
    max_leaves=5,
)


@pytest.mark.slow
@SLOW
@given(kind=ANY_TYPE, data=st.data())
def test_fuzz_json(kind: type[Message], data: st.DataObject) -> None:
    labels = [field.label for field in fields_of(kind)] or ["none"]
    value = data.draw(st.dictionaries(st.sampled_from(labels), JSON, max_size=4))
    try:
        message = from_json(kind, json.dumps(value).encode())
    except InvalidMessage:
        return
    assert decode(kind, encode(message)) == message
