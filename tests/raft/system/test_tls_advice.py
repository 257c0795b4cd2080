"""The advice for a refused certificate follows from the real cause. An unknown cause is quoted without a guess."""

import datetime as dt
import errno
import ssl
from contextlib import suppress
from functools import cache

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from totora import ConfigurationError
from totora.raft.system.tls import tls_contexts, tls_failure

PEM, DER = serialization.Encoding.PEM, serialization.Encoding.DER
RSA_WITH_SHA256, RSA_WITH_SHA1 = (bytes.fromhex(f"2a864886f70d0101{last}") for last in ("0b", "05"))
ONE_AUTHORITY = "sign all certificates by one authority"
WHOLE_CHAIN = f"{ONE_AUTHORITY}, and append any intermediate CA to the file of the certificate"


@cache
def key_of(name):
    if name.startswith("weak"):
        return rsa.generate_private_key(65537, 1024)
    return rsa.generate_private_key(65537, 2048) if name == "ca" else ec.generate_private_key(ec.SECP256R1())


def issued(name="node-1", issuer="ca", *, key=None, signer=None, days=(-1, 1), is_ca=False, extension=None):
    """Return a certificate. `key` and `signer` name other keys than those of the subject and the issuer."""
    names = (x509.Name.from_rfc4514_string(f"CN={each}") for each in (issuer, name))
    dates = (dt.datetime.now(dt.UTC) + dt.timedelta(each) for each in days)
    builder = x509.CertificateBuilder(*names, key_of(key or name).public_key(), 1, *dates)
    builder = builder.add_extension(x509.BasicConstraints(is_ca, None), critical=True)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
    if extension is not None:
        builder = builder.add_extension(extension, critical=True)
    return builder.sign(key_of(signer or issuer), hashes.SHA256())


def with_sha1(certificate):
    """Sign a certificate again with SHA-1, which the builder refuses to do."""
    content = certificate.tbs_certificate_bytes.replace(RSA_WITH_SHA256, RSA_WITH_SHA1)
    signature = key_of("ca").sign(content, padding.PKCS1v15(), hashes.SHA1())
    whole = certificate.public_bytes(DER).replace(RSA_WITH_SHA256, RSA_WITH_SHA1)
    return x509.load_der_x509_certificate(whole.replace(certificate.signature, signature))


CHAINS = {
    "sha-1": lambda: [with_sha1(issued())],
    "weak key": lambda: [issued(key="weak")],
    "weak CA": lambda: [issued(issuer="weak-ca"), issued("weak-ca", is_ca=True)],
    "expired": lambda: [issued(days=(-2, -1))],
    "not yet valid": lambda: [issued(days=(1, 2))],
    "other CA": lambda: [issued(issuer="other"), issued("other", "other", is_ca=True)],
    "self-signed": lambda: [issued(issuer="node-1")],
    "other name": lambda: [issued("node-2", key="node-1")],
    "other usage": lambda: [issued(extension=x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]))],
    "missing intermediate": lambda: [issued(issuer="intermediate")],
    "unknown cause": lambda: [
        issued(extension=x509.UnrecognizedExtension(x509.ObjectIdentifier("1.2.3"), b"\5\0"))
    ],
}


def files_of(folder, chain, key):
    """Write a chain, its key and the CA, and return their paths."""
    plain = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    contents = {
        "chain": b"".join(each.public_bytes(PEM) for each in chain),
        "key": key_of(key).private_bytes(PEM, *plain),
        "ca": issued("ca", is_ca=True).public_bytes(PEM),
    }
    for name, content in contents.items():
        (folder / name).write_bytes(content)
    return [folder / name for name in contents]


def files_with(flaw, folder):
    return files_of(folder, CHAINS[flaw](), "weak" if flaw == "weak key" else "node-1")


def failures(client, server):
    """Make a handshake in memory, and return the message of the side that refuses, and then that of the other."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(down, up, server_hostname="node-1"), server.wrap_bio(up, down, server_side=True)
    found = {}
    for end in ends * 3:
        try:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
        except ssl.SSLError as error:
            found.setdefault(end, str(tls_failure("peer", error)))
    return found.values()


@pytest.mark.parametrize(
    ("flaw", "advice", "advice_for_its_owner"),
    [
        ("sha-1", "sign it and any intermediate CA with SHA-256", ""),
        ("weak key", "issue it for a stronger key, such as RSA with 2,048 bits or P-256", ""),
        ("weak CA", "issue it by a CA with a stronger key, such as RSA with 2,048 bits or P-256", ""),
        ("expired", "renew it", "renew it"),
        ("not yet valid", "set the clock of this host, or wait", ""),
        ("other CA", ONE_AUTHORITY, WHOLE_CHAIN),
        ("self-signed", ONE_AUTHORITY, WHOLE_CHAIN),
        ("other name", "issue it for that name", ""),
        ("other usage", *["issue it for servers and clients: a node is both"] * 2),
        ("missing intermediate", WHOLE_CHAIN, WHOLE_CHAIN),
        ("unknown cause", "", ""),
    ],
)
def test_advice_for_the_certificate_of_a_peer(flaw, advice, advice_for_its_owner, tmp_path):
    """The owner gets only an alert, which tells few causes apart."""
    client = tls_contexts(*files_of(tmp_path, [issued("client")], "client"))[1]
    client.check_hostname = True
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.set_ciphers("DEFAULT:@SECLEVEL=0")
    server.load_cert_chain(*files_with(flaw, tmp_path)[:2])
    refusal, alert = failures(client, server)
    assert refusal.startswith("shows a certificate that is not accepted (")
    assert alert.startswith("does not accept this certificate (")
    assert (refusal.partition("): ")[2], alert.partition("): ")[2]) == (advice, advice_for_its_owner)


@pytest.mark.parametrize(
    ("flaw", "advice"),
    [
        ("weak key", "for a stronger key"),
        ("weak CA", "by a CA with a stronger key"),
    ],
)
def test_advice_for_the_own_certificate(flaw, advice, tmp_path):
    with pytest.raises(ConfigurationError, match=f"the certificate .* cannot be used .* {advice}"):
        tls_contexts(*files_with(flaw, tmp_path))


def test_own_certificate_with_sha1_is_refused_with_advice(tmp_path):
    """A recent OpenSSL loads such a certificate (its pull request 31271), so that only the handshake fails."""
    try:
        server, client = tls_contexts(*files_with("sha-1", tmp_path))
    except ConfigurationError as error:
        refusal = str(error)
    else:
        refusal, _ = failures(client, server)
    assert "sign it and any intermediate CA with SHA-256" in refusal


def test_key_of_another_algorithm_is_not_called_unreadable(tmp_path):
    with pytest.raises(ConfigurationError, match="give both of one pair"):
        tls_contexts(*files_of(tmp_path, [issued()], "ca"))


def test_other_failures_do_not_blame_the_certificate(tmp_path):
    server, client = tls_contexts(*files_of(tmp_path, [issued()], "node-1"))
    server.minimum_version = ssl.TLSVersion.TLSv1_3
    client.minimum_version = client.maximum_version = ssl.TLSVersion.TLSv1_2
    assert [*failures(client, server)] == [
        "tls failed (UNSUPPORTED_PROTOCOL)",
        "tls failed (TLSV1_ALERT_PROTOCOL_VERSION)",
    ]
    assert str(tls_failure("peer", OSError(errno.EIO, "it says no"))) == "tls failed ([Errno 5] it says no)"
