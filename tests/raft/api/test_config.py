"""Tests that invalid settings and lists of nodes are rejected with a message that says what to do."""

import dataclasses
import math
from typing import Any, Final

import msgspec
import pytest

from totora import Client, ConfigurationError, Node, RaftNode, Settings
from totora.config import (
    SECONDS_MAX,
    UDP_BATCH_BYTES_MAX,
    checked_member,
    checked_nodes,
    is_loopback,
    require_safety,
)
from totora.objects import Dict
from totora.types import NUMBER_MAX, Address

HERE: Final[Address] = ("127.0.0.1", 7001)
THERE: Final[Address] = ("127.0.0.1", 7002)
TIMES: Final = [field.name for field in dataclasses.fields(Settings) if field.name.endswith("_s")]
SIZES: Final = [field.name for field in dataclasses.fields(Settings) if field.name.endswith("_bytes")]


def refusal(**settings: Any) -> str:
    with pytest.raises(ConfigurationError) as raised:
        Settings(**settings)
    return str(raised.value)


# -- settings --------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("name", TIMES)
@pytest.mark.parametrize("value", [0, -1, -0.1, math.nan, math.inf, 2 * SECONDS_MAX, "1", True])
def test_durations_must_be_positive(name: str, value: Any) -> None:
    why = refusal(**{name: value})
    assert why.startswith(f"{name} is a positive number of seconds, at most ")
    assert why.endswith(f", not {value!r}")


@pytest.mark.slow
@pytest.mark.parametrize("name", SIZES)
@pytest.mark.parametrize("value", ["1", True, 65_536.0, math.nan])
def test_sizes_must_be_integers(name: str, value: Any) -> None:
    assert refusal(**{name: value}) == f"{name} is a whole number of bytes, not {value!r}"


@pytest.mark.parametrize(
    "name", [name for name in (*TIMES, *SIZES) if not name.startswith(("snapshot_", "marked_"))]
)
def test_only_optional_settings_accept_none(name: str) -> None:
    """None disables snapshots, and leaves a marked migration its usual limit."""
    assert refusal(**{name: None}).startswith(f"{name} is a ")
    assert Settings(snapshot_bytes=None, snapshot_s=None, marked_migration_timeout_s=None) == Settings()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "why"),
    [
        ({"heartbeat_s": 0.6}, "election_min_s must be at least twice heartbeat_s"),
        ({"election_min_s": 0.1}, "election_min_s must be at least twice heartbeat_s"),
        ({"election_max_s": 1.0}, "election_max_s must exceed election_min_s"),
        ({"election_min_s": 3.0}, "election_max_s must exceed election_min_s"),
        ({"transport": "tls"}, "transport is 'tcp' or 'udp', not 'tls'"),
        ({"transport": None}, "transport is 'tcp' or 'udp', not None"),
        ({"snapshot_bytes": 0}, "snapshot_bytes is at least 1, or None, not 0"),
        ({"keep_until_trimmed": True}, "keep_until_trimmed goes with snapshot_bytes"),
        ({"keep_until_trimmed": "no", "snapshot_bytes": 1}, "keep_until_trimmed is True or False"),
        ({"snapshot_s": 60.0}, "snapshot_s goes with snapshot_bytes"),
        ({"snapshot_rate_bytes": 1}, "snapshot_rate_bytes is at least 262,144, not 1"),
        ({"accept_replay": True}, "accept_replay is the index of an entry"),
        ({"skip_entries": 7}, "skip_entries is a tuple of indexes"),
        ({"entry_max_bytes": 0}, "entry_max_bytes is 1 to 1,048,576"),
        ({"entry_max_bytes": (1 << 20) + 1}, "entry_max_bytes is 1 to 1,048,576"),
        ({"batch_max_bytes": (1 << 20) - 1}, "batch_max_bytes lies between entry_max_bytes and 8,388,608"),
        ({"batch_max_bytes": (8 << 20) + 1}, "batch_max_bytes lies between entry_max_bytes and 8,388,608"),
        (
            {"segment_bytes": 0},
            "segment_bytes must be a multiple of 4,096, up to 1 GiB",
        ),
        (
            {"segment_bytes": (64 << 10) + 1},
            "segment_bytes must be a multiple of 4,096, up to 1 GiB",
        ),
        ({"segment_bytes": 2 << 30}, "segment_bytes must be a multiple of 4,096, up to 1 GiB"),
        ({"segment_bytes": -(64 << 10)}, "segment_bytes must be a multiple of 4,096, up to 1 GiB"),
    ],
    ids=str,
)
def test_inconsistent_settings_are_rejected(settings: dict[str, Any], why: str) -> None:
    assert refusal(**settings).startswith(why)


def test_boundary_values_are_accepted() -> None:
    Settings(heartbeat_s=0.5, election_min_s=1.0, election_max_s=SECONDS_MAX, request_timeout_s=SECONDS_MAX)
    Settings(entry_max_bytes=1, batch_max_bytes=1, segment_bytes=4096)
    Settings(entry_max_bytes=1 << 20, batch_max_bytes=8 << 20)


def test_durations_convert_to_nanoseconds() -> None:
    settings = Settings(
        heartbeat_s=1,
        election_min_s=2,
        election_max_s=3,
        failover_delay_s=4,
        request_timeout_s=5,
        handshake_timeout_s=6,
    )
    inside = (
        settings.heartbeat_ns,
        settings.election_min_ns,
        settings.election_max_ns,
        settings.failover_delay_ns,
        settings.request_timeout_ns,
        settings.handshake_timeout_ns,
    )
    assert inside == tuple(n * 10**9 for n in range(1, 7))


def test_settings_are_frozen_and_keyword_only() -> None:
    with pytest.raises(dataclasses.FrozenInstanceError):
        Settings().heartbeat_s = 1.0  # type: ignore[misc]
    with pytest.raises(TypeError):
        Settings(0.1)  # type: ignore[call-arg]


def test_udp_uses_smaller_batches_and_retries() -> None:
    tcp, udp = Settings(), Settings(transport="udp")
    assert tcp.batch_limit_bytes == tcp.batch_max_bytes
    assert udp.batch_limit_bytes == UDP_BATCH_BYTES_MAX
    assert Settings(transport="udp", entry_max_bytes=100, batch_max_bytes=100).batch_limit_bytes == 100
    assert tcp.retransmit_ns == 0
    assert udp.retransmit_ns == 2 * udp.heartbeat_ns
    assert udp.in_flight_limit_bytes < tcp.in_flight_limit_bytes


# -- nodes -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "nodes",
    [
        {2: THERE, 1: HERE},
        [(2, THERE), (1, HERE)],
        ((2, THERE), (1, HERE)),
        iter([(2, THERE), (1, HERE)]),
        [[2, list(THERE)], [1, list(HERE)]],
    ],
    ids=["mapping", "list", "tuple", "iterator", "from JSON"],
)
def test_nodes_are_a_mapping_or_pairs(nodes: Any) -> None:
    """The result is always in ascending order."""
    assert list(checked_nodes(nodes).items()) == [(1, HERE), (2, THERE)]


@pytest.mark.parametrize(
    ("nodes", "why"),
    [
        ({}, "nodes lists no node: give the address of every member"),
        ([], "nodes lists no node: give the address of every member"),
        (None, r"nodes is a mapping or a list of pairs of an id and \(host, port\), not None"),
        (3, r"nodes is a mapping or a list of pairs of an id and \(host, port\), not 3"),
        ("a:1", "is not id=host:port"),
        ([1, 2], r"nodes are pairs of an id and \(host, port\), not 1"),
        ({1: "127.0.0.1"}, "is not host:port"),
        ({1: ("a", 1, 2)}, r"nodes are pairs of an id and \(host, port\)"),
        ([(1, HERE), (1, THERE)], "node 1 is listed twice: give every node an id of its own"),
        ({1: HERE, 2: HERE}, "nodes 1 and 2 share the address 127.0.0.1:7001: give every node its own"),
        ({1: ("::1", 7), 2: ("0:0::1", 7)}, r"nodes 1 and 2 share the address \[0:0::1\]:7"),
        ({1: ("Host", 7), 2: ("host", 7)}, "nodes 1 and 2 share the address host:7"),
    ],
    ids=str,
)
def test_invalid_node_list(nodes: Any, why: str) -> None:
    with pytest.raises(ConfigurationError, match=why):
        checked_nodes(nodes)


@pytest.mark.parametrize("id", [0, -1, True, "1", 1.0, None, NUMBER_MAX + 1])
def test_id_is_a_positive_integer(id: Any) -> None:
    """This applies to the list of nodes and to the node's own ID. True is not accepted as 1."""
    with pytest.raises(ConfigurationError, match="a node id is a positive integer, not "):
        checked_nodes({id: HERE})
    with pytest.raises(ConfigurationError, match="a node id is a positive integer, not "):
        checked_member(id, {1: HERE})


@pytest.mark.parametrize("port", [0, -1, 65_536, "7001", None, True, 7001.0])
def test_port_is_a_number_up_to_65535(port: Any) -> None:
    with pytest.raises(ConfigurationError, match="node 3 needs a host and a port from 1 to 65535, not "):
        checked_nodes({3: ("127.0.0.1", port)})


@pytest.mark.parametrize("host", ["", None, 7, b"h", "a b", "a\0b", "a\n", "a..b", "h" * 64, ".", "\ud800"])
def test_host_is_a_name_or_an_address(host: Any) -> None:
    """Without this check, a node would try to resolve an invalid name forever."""
    with pytest.raises(ConfigurationError, match="node 3 needs a host and a port from 1 to 65535, not "):
        checked_nodes({3: (host, 7001)})


@pytest.mark.parametrize(
    "host", ["localhost", "127.0.0.1", "::1", "fe80::1%lo", "a-b.example", "b\u00fccher.example", "h" * 63]
)
def test_valid_hosts(host: str) -> None:
    assert checked_nodes({1: (host, 65_535)}) == {1: (host, 65_535)}


def test_largest_id_is_accepted() -> None:
    assert checked_member(NUMBER_MAX, {NUMBER_MAX: HERE}) == {NUMBER_MAX: HERE}


def test_node_must_be_in_its_list() -> None:
    with pytest.raises(ConfigurationError) as raised:
        checked_member(3, {2: THERE, 1: HERE})
    assert str(raised.value) == "node 3 is not in nodes (listed: 1, 2): add its own address there"


@pytest.mark.parametrize(
    ("id", "nodes"), [(3, {1: HERE, 2: THERE}), (0, {0: HERE}), (1, {1: HERE, 2: HERE}), (1, {})], ids=str
)
def test_every_api_rejects_invalid_list(id: int, nodes: dict[int, Address]) -> None:
    """The error is raised before a thread, a socket or a file is opened."""
    with pytest.raises(ConfigurationError):
        Node(id, nodes, entry_type=str, data_dir=":memory:")
    with pytest.raises(ConfigurationError):
        RaftNode.start(id, nodes, entry_type=str, data_dir=":memory:")
    if id not in nodes:
        return
    with pytest.raises(ConfigurationError):
        Client(nodes, entry_type=str)


def test_entry_type_that_cannot_be_encoded_is_refused() -> None:
    with pytest.raises(ConfigurationError) as raised:
        Node(1, {1: HERE}, entry_type=RaftNode, data_dir=":memory:")
    assert str(raised.value) == f"entry_type {RaftNode!r} is not supported by msgspec"
    with pytest.raises(ConfigurationError) as raised:
        Node(1, {1: HERE}, entry_type=list[Node[str]], data_dir=":memory:")
    assert str(raised.value).startswith(f"entry_type {list[Node[str]]!r} is not supported by msgspec: ")


def test_value_type_that_cannot_be_encoded_is_refused() -> None:
    with pytest.raises(ConfigurationError) as raised:
        Dict(RaftNode)
    assert str(raised.value) == f"value type {RaftNode!r} is not supported by msgspec"


# -- safety ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("host", "local"),
    [
        ("127.0.0.1", True),
        ("127.255.0.9", True),
        ("::1", True),
        ("localhost", True),
        ("0.0.0.0", False),
        ("::", False),
        ("192.0.2.1", False),
        ("localhost.example", False),
        ("128.0.0.1", False),
    ],
)
def test_loopback_detection(host: str, local: bool) -> None:
    """Names are not resolved. Of all names, only localhost counts as loopback."""
    assert is_loopback(host) == local


@pytest.mark.parametrize("transport", ["tcp", "udp"])
@pytest.mark.parametrize("encrypted", [False, True])
@pytest.mark.parametrize("allowed", [False, True])
@pytest.mark.parametrize("away", [False, True])
def test_remote_plaintext_is_opt_in(transport: Any, encrypted: bool, allowed: bool, away: bool) -> None:
    """A single address beyond loopback is enough. TLS settings do not encrypt UDP."""
    addresses = [HERE, ("192.0.2.1", 9)] if away else [HERE]
    settings = Settings(transport=transport)
    if not away or allowed or (encrypted and transport == "tcp"):
        require_safety(addresses, settings, encrypted=encrypted, allowed=allowed)
        return
    with pytest.raises(ConfigurationError) as raised:
        require_safety(addresses, settings, encrypted=encrypted, allowed=allowed)
    why = str(raised.value)
    assert "192.0.2.1:9 is not loopback" in why
    assert "insecure_plaintext=True" in why
    assert ("tls=" in why) == (transport == "tcp"), "it proposes what would help"


def test_every_api_refuses_remote_plaintext() -> None:
    """For a node, this also applies to the address that it binds."""
    away = {1: HERE, 2: ("192.0.2.1", 7001)}
    with pytest.raises(ConfigurationError, match=r"192\.0\.2\.1:7001 is not loopback"):
        Node(1, away, entry_type=str, data_dir=":memory:")
    with pytest.raises(ConfigurationError, match=r"192\.0\.2\.1:7001 is not loopback"):
        RaftNode.start(1, away, entry_type=str, data_dir=":memory:")
    with pytest.raises(ConfigurationError, match=r"192\.0\.2\.1:7001 is not loopback"):
        Client(away, entry_type=str)
    with pytest.raises(ConfigurationError, match=r"0\.0\.0\.0:7001 is not loopback"):
        Node(1, {1: HERE}, entry_type=str, bind=("0.0.0.0", 7001), data_dir=":memory:")
    Node(1, away, entry_type=str, insecure_plaintext=True, data_dir=":memory:")
    Client(away, entry_type=str, insecure_plaintext=True)


@pytest.mark.parametrize("priority", [-1, 101, "1", None, True, 1.0])
def test_priority_range(priority: object) -> None:
    with pytest.raises(ConfigurationError, match="priority is a whole number from 0 to 100"):
        Settings(priority=priority)  # type: ignore[arg-type]
    assert Settings(priority=100).priority == 100


def test_default_settings_can_be_saved_and_loaded():
    assert msgspec.json.decode(msgspec.json.encode(Settings()), type=Settings) == Settings()
