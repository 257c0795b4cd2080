"""Reads the names and dates of an X.509 certificate (RFC 5280, 4.1).

The `ssl` module does that only for the certificate of the other side.
"""

import re
from base64 import b64decode
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final, NamedTuple

_PEM: Final = re.compile(rb"-----BEGIN (?:X509 |TRUSTED )?CERTIFICATE-----([^-]*)-----END")
_VERSION: Final = 0xA0
_UTC_TIME: Final = 0x17
_COMMON_NAME: Final = b"\x55\x04\x03"
_EXTENSIONS: Final = 0xA3
_SUBJECT_KEY_ID: Final = b"\x55\x1d\x0e"
_AUTHORITY_KEY_ID: Final = b"\x55\x1d\x23"
_KEY_ID: Final = 0x80
_ENCODINGS: Final = {0x14: "latin-1", 0x1C: "utf-32-be", 0x1E: "utf-16-be"}
"""The encodings of ASN.1 strings, by their tags. All other strings are read as UTF-8."""


class Certificate(NamedTuple):
    """The fields of an X.509 certificate that totora needs.

    name: its common name.
    subject, issuer: the encoded names.
    begins_s, ends_s: its period of validity, in seconds since 1970.
    key_id, issuer_key_id: the key identifiers, which tell CAs with the same name apart. They may be empty.
    public_key: the encoded public key.
    der: the whole encoded certificate.
    """

    name: str
    subject: bytes
    issuer: bytes
    begins_s: int
    ends_s: int
    key_id: bytes
    issuer_key_id: bytes
    public_key: bytes
    der: bytes

    def is_same_authority(self, other: Certificate) -> bool:
        """Whether the certificates that one of these CAs has issued are valid for the other too."""
        return (self.subject, self.public_key) == (other.subject, other.public_key)

    def names_as_issuer(self, other: Certificate) -> bool:
        """Whether this certificate names `other` as its issuer.

        The signature is not checked, so both must come from the operator's own files.
        """
        has_other_key = self.issuer_key_id and other.key_id and self.issuer_key_id != other.key_id
        return self.issuer == other.subject and not has_other_key


def certificates_in(pem: bytes) -> Iterator[Certificate]:
    """Yield the readable certificates of a PEM file, in their order."""
    for found in _PEM.finditer(pem):
        with suppress(ValueError):
            if (certificate := read_certificate(b64decode(found[1]))) is not None:
                yield certificate


def read_certificate(der: bytes) -> Certificate | None:
    """Parse a certificate in DER without verifying it. Returns None if it cannot be read."""
    try:
        fields = list(_values(_first(_first(der))))
        _, _, (_, issuer), (_, validity), (_, subject), (_, key), *_ = fields[fields[0][0] == _VERSION :]
        begins_s, ends_s = (_seconds(*each) for each in _values(validity))
        key_ids = _key_ids(dict(fields).get(_EXTENSIONS))
        return Certificate(_common_name(subject), subject, issuer, begins_s, ends_s, *key_ids, key, der)
    except ValueError, IndexError, StopIteration:
        return None


def _values(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the content of each DER value. Raises ValueError or IndexError if the data is truncated."""
    at = 0
    while at < len(data):
        tag, size, at = data[at], data[at + 1], at + 2
        if size > 127:
            size, at = int.from_bytes(data[at : at + size - 128], "big"), at + size - 128
        if at + size > len(data):
            raise ValueError("the data ends within a value")
        yield tag, data[at : at + size]
        at += size


def _first(data: bytes) -> bytes:
    return next(_values(data))[1]


def _key_ids(extensions: bytes | None) -> tuple[bytes, bytes]:
    """Return the key identifiers of a certificate's subject and of its issuer (RFC 5280, 4.2.1.1 and 4.2.1.2)."""
    own = issuer = b""
    for _, extension in _values(_first(extensions)) if extensions else ():
        (_, kind), *_, (_, value) = _values(extension)
        if kind == _SUBJECT_KEY_ID:
            own = _first(value)
        elif kind == _AUTHORITY_KEY_ID:
            issuer = dict(_values(_first(value))).get(_KEY_ID, b"")
    return own, issuer


def _seconds(tag: int, text: bytes) -> int:
    """Convert a date of a certificate to seconds since 1970. A year with two digits is from 1950 to 2049."""
    if tag == _UTC_TIME:
        text = (b"19" if text >= b"50" else b"20") + text
    month, day, hour, minute, second = (int(text[at : at + 2]) for at in range(4, 14, 2))
    return int(datetime(int(text[:4]), month, day, hour, minute, second, tzinfo=UTC).timestamp())


def _common_name(subject: bytes) -> str:
    for _, attributes in _values(subject):
        for _, attribute in _values(attributes):
            (_, kind), (tag, text) = _values(attribute)
            if kind == _COMMON_NAME:
                return text.decode(_ENCODINGS.get(tag, "utf-8"), "replace")
    return ""
