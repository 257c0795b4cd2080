"""Decides which intermediate CAs in a CA file are trusted without their root.

By default OpenSSL trusts none, and with `VERIFY_X509_PARTIAL_CHAIN` it trusts all. But a file that works through its root may
also contain the intermediate CA of other people, whose certificates must stay refused.
"""

import ssl
from base64 import encodebytes
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ...errors import ConfigurationError
from .certificate_fields import Certificate
from .files import temporary_directory

_TRUSTED: Final = b"-----BEGIN TRUSTED CERTIFICATE-----\n%b-----END TRUSTED CERTIFICATE-----\n"
_FOR_SERVERS_AND_CLIENTS: Final = bytes.fromhex("3016 3014 06082b06010505070301 06082b06010505070302")
"""What `openssl x509 -addtrust serverAuth -addtrust clientAuth` appends to a certificate."""


def has_only_intermediates(context: ssl.SSLContext, pem: bytes) -> bool:
    """Whether this CA file contains no root, so that a context that has loaded it would by default accept nobody."""
    intermediates = [each for each in context.get_ca_certs() if each["subject"] != each["issuer"]]
    # A self-signed certificate that is no CA, and a certificate with trust settings, also count as roots.
    return len(intermediates) == context.cert_store_stats()["x509"] and b"BEGIN TRUSTED" not in pem


def issuers_without_root(own: Certificate, authorities: Sequence[Certificate]) -> list[Certificate]:
    """Return the CAs that have issued the certificate `own`, or none if its chain leads to a root in `authorities`.

    A root may restrict its intermediate CAs, and trusting these directly would lift the restrictions.
    """
    reached = [own]
    for each in reached:
        reached += [other for other in authorities if each.names_as_issuer(other) and other not in reached]
    if any(each.names_as_issuer(each) for each in reached):
        return []
    return [each for each in authorities if own.names_as_issuer(each)]


def trust_as_root(context: ssl.SSLContext, authority: Certificate) -> None:
    """Make a context trust one intermediate CA without its root.

    Call this before the CA file is loaded, because OpenSSL keeps the first copy of a certificate.

    See "Trust Anchors" in openssl-verification-options(1). Raises ConfigurationError if the temporary file that this
    needs cannot be written or loaded.
    """
    try:
        # The module `ssl` reads trust settings only from files.
        with temporary_directory("totora-ca-") as folder:
            file = Path(folder, "ca.pem")
            file.write_bytes(_TRUSTED % encodebytes(authority.der + _FOR_SERVERS_AND_CLIENTS))
            context.load_verify_locations(file)
    except OSError as error:
        raise ConfigurationError(
            f"tls: the intermediate CA {authority.name!r} needs a temporary file ({error}): "
            "set TMPDIR, or leave only intermediate CAs in the CA file"
        ) from error
