"""`Configuration`: what etcd's flags mean for a node and for the server of etcd's API."""

import logging
import os
import ssl
from dataclasses import dataclass, replace
from typing import Final

from ...config import SECONDS_MAX, Settings
from ...environment import holds_upgrades
from ...etcd.server.compaction import Retention
from ...etcd.server.listener import Port
from ...etcd.server.sender import REQUEST_BYTES_MAX
from ...etcd.store.store import QUOTA_BYTES
from ...etcd.store.transactions import OPERATIONS_MAX
from ...types import Address
from ..support.exits import Unusable
from .flags import Flags, Url
from .listening import CLIENTS, listening_urls, require_no_conflict
from .members import peer_urls
from .security import CLIENT_FLAGS, PEER_FLAGS, client_context, peer_contexts, require_supported
from .table import IGNORED, SWITCHES

ELECTION_MS_MAX: Final = 50_000
BCRYPT_COST: Final = 10
NUMBER_MAX: Final = 1 << 62

_LEVELS: Final = {
    "info": logging.INFO,
    "debug": logging.DEBUG,
    "warn": logging.WARNING,
    "warning": logging.WARNING,
    "error": logging.ERROR,
    "dpanic": logging.CRITICAL,
    "panic": logging.CRITICAL,
    "fatal": logging.CRITICAL,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Configuration:
    """The configuration of a member that etcd's flags give, except for the list of members and the data directory.

    `Etcd.listen` describes the fields for the server.
    """

    name: str
    binds: list[Address]
    tls: tuple[ssl.SSLContext, ssl.SSLContext] | None
    settings: Settings
    ports: list[Port]
    advertise: str | None
    quota_bytes: int
    token_ttl_s: int
    bcrypt_cost: int
    retention: Retention | None
    log_level: int


def translate(flags: Flags) -> Configuration:
    """Convert etcd's flags to a `Configuration`, and note those without an effect in `flags.ignored`.

    Raises Unusable or ConfigurationError if a flag is invalid or not supported.
    """
    require_supported(flags)
    _ignore_others(flags)
    require_no_conflict(flags)
    peers = peer_urls(flags)
    if not peers[0].is_encrypted:
        _ignore_tls(flags, PEER_FLAGS, "the URLs for peers begin with http, so they are not encrypted")
    quota_bytes = flags.number("quota-backend-bytes", 0, -NUMBER_MAX, NUMBER_MAX)
    return Configuration(
        name=flags.text("name", "default"),
        binds=[url.bind for url in peers],
        tls=peer_contexts(flags) if peers[0].is_encrypted else None,
        settings=replace(_settings(flags), hold=holds_upgrades(os.environ)),
        ports=_ports(flags),
        advertise=",".join(map(str, flags.urls("advertise-client-urls"))) or None,
        quota_bytes=NUMBER_MAX if quota_bytes < 0 else quota_bytes or QUOTA_BYTES,
        token_ttl_s=min(flags.number("auth-token-ttl", 0, 0, 1 << 64), int(SECONDS_MAX)) or 300,
        bcrypt_cost=_bcrypt_cost(flags),
        retention=_retention(flags),
        log_level=_log_level(flags),
    )


def _log_level(flags: Flags) -> int:
    if (level := _LEVELS.get(flags.text("log-level", "info").lower())) is None:
        raise flags.invalid("log-level", "debug, info, warn, error, panic or fatal")
    return level


def _bcrypt_cost(flags: Flags) -> int:
    """Return the cost for hashing passwords. As in etcd, a value that bcrypt does not support stands for
    the default.
    """
    if 4 <= (cost := flags.number("bcrypt-cost", BCRYPT_COST, 0, 1 << 64)) <= 31:
        return cost
    flags.ignore(["bcrypt-cost"], "the cost must be from 4 to 31")
    return BCRYPT_COST


def _ignore_others(flags: Flags) -> None:
    """Record the flags that totora ignores, for a warning in the log.

    If a flag lets clients do more in etcd, the warning says which of their requests will fail.
    """
    noted = {"enable-v2"} if flags.is_true("enable-v2") else set[str]()
    flags.ignore(noted, "clients of version 2 of the API will fail")
    for name, limit, unit in (
        ("max-request-bytes", REQUEST_BYTES_MAX, "bytes in a request"),
        ("max-txn-ops", OPERATIONS_MAX, "operations in a transaction"),
    ):
        if flags.number(name, limit, 0, 1 << 64) > limit:
            flags.ignore([name], f"more than {limit:,} {unit} will be refused")
            noted.add(name)
    flags.ignore(IGNORED - noted, "these settings have no meaning in totora")


def _ignore_tls(flags: Flags, names: tuple[str, ...], why: str) -> None:
    flags.ignore([name for name in names if name not in SWITCHES or flags.is_true(name)], why)


def _settings(flags: Flags) -> Settings:
    heartbeat_ms = flags.number("heartbeat-interval", 100, 1, ELECTION_MS_MAX)
    election_ms = flags.number("election-timeout", 1_000, 1, ELECTION_MS_MAX)
    if election_ms < 5 * heartbeat_ms:
        raise Unusable(
            f"{flags.spelling('election-timeout')} is {election_ms}: give at least five times "
            f"{flags.spelling('heartbeat-interval')}, which is {heartbeat_ms}"
        )
    if "heartbeat-interval" not in flags and "election-timeout" not in flags:
        return Settings()
    election_s, defaults = election_ms / 1e3, Settings()
    return replace(
        defaults,
        heartbeat_s=heartbeat_ms / 1e3,
        election_min_s=election_s,
        election_max_s=2 * election_s,
        # As in etcd, the timeout of a request includes the time for an election.
        request_timeout_s=defaults.request_timeout_s + 2 * election_s,
    )


def _ports(flags: Flags) -> list[Port]:
    clients = listening_urls(flags, CLIENTS)
    http, metrics = flags.urls("listen-client-http-urls"), flags.urls("listen-metrics-urls")
    tls = None
    if any(url.is_encrypted for url in clients + http + metrics):
        tls = client_context(flags)
    else:
        _ignore_tls(flags, CLIENT_FLAGS, "the URLs for clients begin with http, so they are not encrypted")
    has_gateway, names_users = (
        flags.is_true("enable-grpc-gateway", default=True),
        flags.is_true("client-cert-auth"),
    )

    def port(url: Url, *, grpc: bool = False, json: bool = False, probes: bool = True) -> Port:
        context = tls if url.is_encrypted else None
        return Port(
            url.bind, context, grpc=grpc, json=json and has_gateway, probes=probes, names_users=names_users
        )

    return [
        *(port(url, grpc=True, json=not http, probes=not http) for url in clients),
        *(port(url, json=True) for url in http),
        *map(port, metrics),
    ]


def _retention(flags: Flags) -> Retention | None:
    name = "auto-compaction-retention"
    if flags.choice("auto-compaction-mode", "periodic", "revision") == "revision":
        revisions = flags.number(name, 0, 0, NUMBER_MAX)
        return Retention(revisions=revisions) if revisions else None
    text = flags.text(name, "0").removeprefix("+")
    time_s = 3_600 * float(text) if text.isascii() and text.isdecimal() else flags.duration_s(name)
    return Retention(time_s=time_s) if time_s else None
