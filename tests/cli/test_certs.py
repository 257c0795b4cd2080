"""`totora certs` makes certificates that strict clients accept, and never replaces a key."""

import ssl
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.cli.in_process import invoke
from tests.cli.shell import running_cluster
from totora import tls_contexts


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def certs(*words):
    result = invoke("certs", *words)
    assert result.exit_code == 0, result.output


def files():
    return {path.name: path.read_bytes() for path in Path().rglob("*") if path.is_file()}


def expiry(name):
    return x509.load_pem_x509_certificate(files()[f"{name}.pem"]).not_valid_after_utc


def handshake(server, client, host):
    """Connect with the checks that Python 3.13 enables by default."""
    contexts = [
        tls_contexts(f"certs/{name}.pem", f"certs/{name}.key", "certs/ca.pem")[side]
        for side, name in enumerate((server, client))
    ]
    for context in contexts:
        context.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    contexts[1].check_hostname = True
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = contexts[1].wrap_bio(down, up, server_hostname=host), contexts[0].wrap_bio(up, down, True)
    for end in ends * 2:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    assert ends[1].getpeercert()["subject"] == ((("commonName", client),),)


@pytest.mark.slow
def test_certificates_pass_strict_checks():
    certs("--nodes", "1=10.0.0.1:7000,2=db.example:7000")
    certs("node-3", "web=*.example.com,::2")
    for host in "node-1", "10.0.0.1", "localhost", "127.0.0.1":
        handshake("node-1", "client", host)
    handshake("node-2", "node-3", "db.example")
    handshake("web", "client", "www.example.com")
    for server, host in ("node-1", "node-2"), ("client", "client"):
        with pytest.raises(ssl.SSLCertVerificationError):
            handshake(server, "node-3", host)
    assert {path.stat().st_mode & 0o777 for path in Path("certs").glob("*.key")} == {0o600}


@pytest.mark.slow
def test_renewal_keeps_keys_and_hosts():
    certs("node-1=db.example", "client", "--days", "1")
    before, first = files(), expiry("client")
    certs("--renew")
    assert {name for name, data in files().items() if data != before[name]} == {"node-1.pem", "client.pem"}
    assert (expiry("client") - first).days == 824
    certs("--renew", "ca", "node-1=10.0.0.9")
    assert files()["ca.pem"] != before["ca.pem"]
    handshake("node-1", "client", "10.0.0.9")
    Path("certs/ca.pem").write_bytes(before["ca.pem"])
    handshake("node-1", "client", "db.example")


def test_ca_is_renewed_first(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("totora.cli.support.certificates.CA_DAYS", 1)
        certs("client")
    first = expiry("client")
    certs("--renew", "client", "ca")
    assert (expiry("client") - first).days == 824


def test_existing_ca_and_key_are_used():
    Path("certs").mkdir()
    authority = trustme.CA()
    authority.cert_pem.write_to_path("certs/ca.pem")
    authority.private_key_pem.write_to_path("certs/ca.key")
    trustme.CA().private_key_pem.write_to_path("certs/client.key")
    before = files()
    certs("node-1", "client")
    handshake("node-1", "client", "node-1")
    assert before.items() < files().items()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "damage", "message"),
    [
        ("", {}, "give --nodes, or names"),
        ("new node-1", {}, "node-1.pem exists"),
        ("new CA", {}, "the name of the CA"),
        ("new ../up", {}, "is not a name"),
        ("new=node-1", {}, "could act as that node"),
        ("new=host:7000", {}, "neither a hostname"),
        ("--renew node-1 new", {}, "new.pem does not exist"),
        ("--renew --dir other", {}, "no certificates to renew"),
        ("--renew", {"node-1.pem": trustme.CA().cert_pem.bytes()}, "was not signed by"),
        ("new", {"ca.pem": None}, "restore it"),
        ("new", {"ca.key": None}, "ca.key"),
        ("new", {"ca.pem": b"text"}, "not a certificate"),
        ("new", {"new.key": b"text"}, "not an ECDSA or RSA key"),
        ("new", {"ca.key": trustme.CA().private_key_pem.bytes()}, "is not the key of"),
    ],
)
def test_error_changes_no_file(words, damage, message):
    certs("node-1")
    for name, data in damage.items():
        Path("certs", name).unlink(missing_ok=True)
        if data is not None:
            Path("certs", name).write_bytes(data)
    before = files()
    result = invoke("certs", *words.split())
    assert result.exit_code != 0
    assert message in result.stderr
    assert files() == before


def test_missing_extra_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "cryptography", None)
    assert "its extra `certs`" in invoke("certs", "client").stderr


@pytest.mark.slow
def test_etcdctl_accepts_the_certificates(tmp_path):
    certs("node-1", "client", "--dir", ".")
    address = "{}:{}".format(*free_addresses(1)[1])
    own = {"ca": "ca.pem", "cert": "node-1.pem", "key": "node-1.key"}
    options = [f"--etcd={address}", *(f"--tls-{part}={tmp_path / file}" for part, file in own.items())]
    command = f"etcdctl --endpoints https://{address} --cacert ca.pem --cert client.pem --key client.key"
    command += f" --dial-timeout {HANG_S}s --command-timeout {HANG_S}s put a b"
    with running_cluster(tmp_path, 1, options, "serve"):
        assert subprocess.check_output(command.split(), text=True) == "OK\n"


@pytest.mark.parametrize("name", ["client", "ca"])
def test_renewal_keeps_the_rest_of_a_bundle(name):
    certs("client")
    path, key, other = Path(f"certs/{name}.pem"), files()[f"{name}.key"], trustme.CA().cert_pem.bytes()
    old = path.read_bytes()
    path.write_bytes(key + old + other)
    path.chmod(0o660)  # The usual umask would change it.
    certs("--renew", name)
    new = path.read_bytes()
    assert old not in new
    assert (new[: len(key)], new[-len(other) :], new.count(b"-----BEGIN")) == (key, other, 3)
    assert path.stat().st_mode & 0o777 == 0o660


@pytest.mark.parametrize("name", ["client", "ca"])
def test_renewal_follows_a_symbolic_link(name):
    certs("client")
    link = Path(f"certs/{name}.pem")
    target = link.rename("deployed.pem")
    link.symlink_to("../deployed.pem")
    old = target.read_bytes()
    certs("--renew", name)
    assert link.is_symlink()
    assert link.read_bytes() == target.read_bytes() != old


CLIENT, SERVER = x509.OID_CLIENT_AUTH, x509.OID_SERVER_AUTH


def foreign_certificate(name, purposes, hosts):
    """Replace a certificate by one that another tool has made with the same CA."""
    old = x509.load_pem_x509_certificate(files()[f"{name}.pem"])
    builder = x509.CertificateBuilder(
        old.issuer, old.subject, old.public_key(), 1, old.not_valid_before_utc, old.not_valid_after_utc
    )
    for extension in (
        x509.KeyUsage(False, False, False, False, True, False, False, False, False),
        x509.UnrecognizedExtension(x509.ObjectIdentifier("1.3.6.1.4.1.32473.1"), b"\5\0"),
        *([x509.ExtendedKeyUsage(purposes)] if purposes else []),
        *([x509.SubjectAlternativeName(map(x509.DNSName, hosts))] if hosts else []),
    ):
        builder = builder.add_extension(extension, critical=True)
    made = builder.sign(serialization.load_pem_private_key(files()["ca.key"], None), hashes.SHA256())
    Path(f"certs/{name}.pem").write_bytes(made.public_bytes(serialization.Encoding.PEM))


def extensions(name):
    found = x509.load_pem_x509_certificate(files()[f"{name}.pem"]).extensions
    return {each for each in found if "KeyIdentifier" not in type(each.value).__name__}


@pytest.mark.slow
@pytest.mark.parametrize("name", ["db", "node-1"])
@pytest.mark.parametrize("hosts", [[], ["db.example"]])
@pytest.mark.parametrize("purposes", [[], [CLIENT], [SERVER], [SERVER, CLIENT], [x509.OID_CODE_SIGNING]])
def test_renewal_never_widens_a_certificate(name, hosts, purposes):
    certs(name, "other")
    foreign_certificate(name, purposes, hosts)
    before = extensions(name)
    certs("--renew")
    assert extensions(name) == before
    renewed = files()
    added = invoke("certs", "--renew", "other", f"{name}=new.example")
    if purposes and SERVER not in purposes:
        assert "is not for servers" in added.stderr
        assert files() == renewed
    else:
        assert [type(each.value) for each in extensions(name) - before] == [x509.SubjectAlternativeName]
