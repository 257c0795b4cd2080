"""Tests whom a CA file with intermediate CAs admits."""

import errno
import os
import ssl
import tempfile
from base64 import encodebytes
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from totora import ConfigurationError, tls_contexts, tls_server_context
from totora.cli.support.supervised import is_permanent
from totora.raft.system.host_certificates import host_contexts
from totora.raft.system.intermediates import _FOR_SERVERS_AND_CLIENTS, _TRUSTED
from totora.raft.system.tls import current_context, tls_failure


class Holder:
    """A key and its certificate. Without an issuer, it is self-signed."""

    def __init__(self, name, issuer=None, *, is_ca=True, days=1):
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.name = x509.Name.from_rfc4514_string(f"CN={name}")
        signer, now, public = issuer or self, datetime.now(UTC), self.key.public_key()
        certificate = (
            x509.CertificateBuilder(signer.name, self.name, public, x509.random_serial_number())
            .not_valid_before(now - timedelta(9))
            .not_valid_after(now + timedelta(days))
            .add_extension(x509.BasicConstraints(is_ca, None), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.key.public_key()), critical=False
            )
            .sign(signer.key, hashes.SHA256())
        )
        self.pem = certificate.public_bytes(serialization.Encoding.PEM)
        self.chain = self.pem + (issuer.chain if issuer else b"")

    def write(self, file, *, has_chain=True):
        form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        file.write_bytes((self.chain if has_chain else self.pem) + self.key.private_bytes(*form))
        return file


CAS = {"company": Holder("company"), "old": Holder("old"), "expired": Holder("expired", days=-1)}
CAS |= {
    "own": Holder("own", CAS["company"]),
    "wiki": Holder("wiki", CAS["company"]),
    "under-old": Holder("under-old", CAS["old"]),
    "under-expired": Holder("under-expired", CAS["expired"]),
    "foreign": Holder("foreign", Holder("elsewhere")),
    "named-own": Holder("own", Holder("elsewhere")),
    "under-named-old": Holder("under-named-old", Holder("old")),
}
LEAVES = {name: Holder("node-1", each, is_ca=False) for name, each in CAS.items()}
LEAVES["pinned"] = Holder("pinned", is_ca=False)
PEMS = {name: each.pem for name, each in CAS.items()} | {
    "pinned": LEAVES["pinned"].pem,
    "leaf-of-wiki": LEAVES["wiki"].pem,
    "marked-own": _TRUSTED
    % encodebytes(ssl.PEM_cert_to_DER_cert(CAS["own"].pem.decode()) + _FOR_SERVERS_AND_CLIENTS),
}


def files(folder, issuer, authorities):
    (folder / "ca.pem").write_bytes(b"".join(PEMS[name] for name in authorities.split()))
    own = LEAVES[issuer].write(folder / "own.pem")
    return own, own, folder / "ca.pem"


def refusal(context, file):
    """The error with which the context refuses the certificate in this file, or None."""
    is_server = context.protocol == ssl.PROTOCOL_TLS_SERVER
    other = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT if is_server else ssl.PROTOCOL_TLS_SERVER)
    other.check_hostname, other.verify_mode = False, ssl.CERT_NONE
    other.load_cert_chain(file)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    judge = current_context(context).wrap_bio(up, down, server_side=is_server)
    try:
        for end in (judge, other.wrap_bio(down, up, server_side=not is_server)) * 3:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
    except ssl.SSLCertVerificationError as error:
        return error
    assert judge.getpeercert()
    return None


def admitted(context, folder):
    return {name for name, each in LEAVES.items() if not refusal(context, each.write(folder / "other.pem"))}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("issuer", "authorities", "expected"),
    [
        ("own", "own", "own"),
        ("own", "own wiki", "own wiki"),
        ("wiki", "own", "own"),
        ("own", "own company", "company own wiki"),
        ("own", "own company foreign", "company own wiki"),
        ("old", "old foreign own", "old under-old"),
        ("own", "foreign old own", "old under-old own"),
        ("own", "old named-own", "old under-old"),
        ("own", "named-own old own under-named-old", "old under-old own"),
        ("under-named-old", "old under-named-old", "old under-old under-named-old"),
        ("own", "own expired under-expired", "own"),
        ("under-expired", "expired under-expired", ""),
        ("pinned", "pinned foreign", "pinned"),
        ("own", "own leaf-of-wiki", "own"),
        ("own", "marked-own foreign", "own"),
    ],
)
def test_intermediate_counts_without_a_root_or_as_the_own_issuer(issuer, authorities, expected, tmp_path):
    for context in tls_contexts(*files(tmp_path, issuer, authorities)):
        assert admitted(context, tmp_path) == set(expected.split())


@pytest.mark.slow
@pytest.mark.parametrize("name", ["own", "under-old"])
def test_file_still_completes_the_chain_of_a_peer(name, tmp_path):
    for context in tls_contexts(*files(tmp_path, "own", "own old under-old")):
        assert refusal(context, LEAVES[name].write(tmp_path / "other.pem", has_chain=False)) is None


@pytest.mark.slow
def test_renewed_file_is_judged_again(tmp_path):
    server, _ = tls_contexts(*files(tmp_path, "own", "own foreign"))
    assert admitted(server, tmp_path) == {"own", "foreign"}
    files(tmp_path, "own", "own foreign old")
    assert admitted(server, tmp_path) == {"own", "old", "under-old"}
    error = refusal(server, LEAVES["foreign"].write(tmp_path / "other.pem"))
    assert "intermediate CA" in str(tls_failure("node 2", error))


@pytest.mark.slow
@pytest.mark.parametrize(("authorities", "expected"), [("own", {"own"}), ("own old", {"old", "under-old"})])
def test_issuer_of_a_port_is_not_that_of_its_clients(authorities, expected, tmp_path):
    """The certificate of such a port may come from a public CA."""
    assert admitted(tls_server_context(*files(tmp_path, "own", authorities)), tmp_path) == expected


@pytest.mark.slow
def test_contexts_for_etcd_trust_each_intermediate(tmp_path):
    server, _ = host_contexts(*files(tmp_path, "old", "old foreign"))
    assert admitted(server, tmp_path) == {"old", "under-old", "foreign"}


def test_only_a_mixed_file_needs_a_temporary_directory(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    for authorities in ("own", "own company"):
        tls_contexts(*files(tmp_path, "own", authorities))
    with pytest.raises(ConfigurationError, match="set TMPDIR"):
        tls_contexts(*files(tmp_path, "own", "own old"))


def test_full_disk_is_no_wrong_configuration(tmp_path, monkeypatch):
    def write_to_full_disk(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    paths = files(tmp_path, "own", "own old")
    with monkeypatch.context() as patches:
        patches.setattr(tempfile, "tempdir", None)  # It tries each directory again.
        patches.setattr(os, "write", write_to_full_disk)
        with pytest.raises(ConfigurationError) as raised:
            tls_contexts(*paths)
    assert not is_permanent(raised.value)
    assert "disk is full" in str(raised.value)
