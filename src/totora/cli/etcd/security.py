"""The TLS contexts for etcd's flags. The scheme of a URL decides whether it is encrypted."""

import re
import ssl
from collections.abc import Callable
from typing import Final

from ...raft.system.host_certificates import HostCheck
from ...raft.system.tls import adjusted_context, adjusted_pair
from ..support.exits import Unusable
from .flags import Flags
from .table import REFUSED, SUPPORTED, SWITCHES

CLIENT_FLAGS: Final = ("cert-file", "key-file", "trusted-ca-file", "client-cert-auth")
PEER_FLAGS: Final = tuple(name for name in SUPPORTED if name.startswith("peer-"))

_VERSIONS: Final = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}
_SUITE: Final = re.compile(r"TLS_(?:(ECDHE_(?:RSA|ECDSA)|RSA)_WITH_)?([A-Z0-9_]+)")


def require_supported(flags: Flags) -> None:
    """Raise Unusable if a flag asks for security or durability that totora does not provide."""
    for name, (harmless, remedy) in REFUSED.items():
        if name.endswith("auto-tls") and name.replace("auto-tls", "cert-file") in flags:
            flags.ignore([name] if flags.is_true(name) else [], "a certificate is given")
        elif flags.is_true(name) if name in SWITCHES else flags.text(name, harmless) != harmless:
            raise Unusable(f"{flags.spelling(name)} is not supported: {remedy}")


def client_context(flags: Flags) -> ssl.SSLContext:
    """Return the TLS context of the ports for clients and metrics.

    Raises Unusable or ConfigurationError if a flag or a file is missing or invalid.
    """
    certificate, key = _required(flags, "an https URL for clients", "cert-file", "key-file")
    if flags.is_true("client-cert-auth"):
        _required(flags, flags.spelling("client-cert-auth"), "trusted-ca-file")
    authority = flags.text("trusted-ca-file") or None
    return adjusted_context(certificate, key, authority, _adjustment(flags, None), is_server=True)


def peer_contexts(flags: Flags) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return the node's TLS contexts for accepting connections from other members, and for opening them.

    Raises Unusable or ConfigurationError if a flag or a file is missing or invalid.
    """
    names = "peer-cert-file", "peer-key-file", "peer-trusted-ca-file"
    certificate, key, authority = _required(flags, "an https URL for peers", *names)
    skip = "peer-skip-client-san-verification"
    check = HostCheck(
        common_names=tuple(flags.texts("peer-cert-allowed-cn")),
        hosts=tuple(flags.texts("peer-cert-allowed-hostname")),
        checks_source=not (flags.is_true(skip) or flags.is_true(f"experimental-{skip}")),
    )
    adjust = _adjustment(flags, check)
    of_server = certificate, key
    names_of_client = "peer-client-cert-file", "peer-client-key-file"
    if given := [name for name in names_of_client if name in flags]:
        certificate, key = _required(flags, flags.spelling(given[0]), *names_of_client)
    return adjusted_pair(of_server, (certificate, key), authority, adjust)


def _required(flags: Flags, purpose: str, *names: str) -> list[str]:
    if missing := [f"--{name}" for name in names if name not in flags]:
        raise Unusable(f"{purpose} needs {' and '.join(missing)}")
    return [flags.text(name) for name in names]


def _adjustment(flags: Flags, check: HostCheck | None) -> Callable[[ssl.SSLContext], None]:
    lowest = _VERSIONS[flags.choice("tls-min-version", "TLS1.2", "TLS1.3")]
    highest = _VERSIONS[flags.choice("tls-max-version", "TLS1.3", "TLS1.2")]
    ciphers = _ciphers(flags)
    if "cipher-suites" in flags and not ciphers:
        lowest = ssl.TLSVersion.TLSv1_3
    if lowest > highest:
        raise Unusable(
            "no version of TLS is left: correct --tls-min-version, --tls-max-version or --cipher-suites"
        )

    def adjust(context: ssl.SSLContext) -> None:
        context.minimum_version, context.maximum_version = lowest, highest
        # Like etcd, trust an intermediate CA in the CA file even without its root.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        if ciphers:
            context.set_ciphers(":".join(ciphers))
        if check is not None:
            check.apply_to(context)

    return adjust


def _ciphers(flags: Flags) -> list[str]:
    """Return OpenSSL's names for the TLS 1.2 suites in --cipher-suites.

    Those that Python does not enable by default are left out.
    """
    enabled = {each["name"] for each in ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).get_ciphers()}
    ciphers: list[str] = []
    left_out: list[str] = []
    suites = flags.texts("cipher-suites")
    for suite in suites:
        if (found := _SUITE.fullmatch(suite)) is None:
            raise flags.invalid("cipher-suites", "names such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256")
        cipher = found[2].replace("AES_", "AES").replace("_CBC", "").replace("1305_SHA256", "1305")
        if (name := f"{found[1]}-{cipher}".replace("_", "-")) in enabled:
            ciphers.append(name)
        elif suite not in enabled:  # The suites of TLS 1.3 have the same names in OpenSSL.
            left_out.append(suite)
    if left_out == suites != []:
        raise flags.invalid("cipher-suites", "at least one suite with ECDHE and GCM")
    if left_out:
        flags.ignored["these cipher suites are weak or unknown"] = left_out
    return ciphers
