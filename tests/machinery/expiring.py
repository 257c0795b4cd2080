"""Certificate files for all roles of a process, one of which may be about to expire."""

import datetime as dt
import ssl

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from totora import tls_contexts, tls_server_context

PEM = serialization.Encoding.PEM
ROLES = "node-1", "node-2", "client", "etcd", "http", "ca", "intermediate"


def made(name, issuer, key, *, is_ca=False, days=(-10, 100), purpose=None):
    """A certificate. All have the same key."""
    subject, signer = (x509.Name.from_rfc4514_string(f"O=tests,CN={each}") for each in (name, issuer))
    begins, ends = (dt.datetime.now(dt.UTC) + dt.timedelta(each) for each in days)
    builder = x509.CertificateBuilder(
        signer, subject, key.public_key(), x509.random_serial_number(), begins, ends
    )
    builder = builder.add_extension(x509.BasicConstraints(is_ca, None), critical=True)
    if not is_ca:
        builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
    if purpose is not None:
        builder = builder.add_extension(x509.ExtendedKeyUsage([purpose]), critical=False)
    return builder.sign(key, hashes.SHA256())


class Files:
    """The certificates of all roles. That of `old` has less than a sixth of its lifetime left."""

    def __init__(self, folder, old=None):
        self.folder, self._key = folder, ec.generate_private_key(ec.SECP256R1())
        self.key, self.ca = folder / "key", folder / "ca"
        plain = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        self.key.write_bytes(self._key.private_bytes(PEM, *plain))
        self.write(old)

    def pem(self, name, issuer, *, is_old=False):
        days = (-100, 1) if is_old else (-10, 100)
        return made(name, issuer, self._key, is_ca=issuer == "ca", days=days).public_bytes(PEM)

    def write(self, old=None):
        self.ca.write_bytes(self.pem("ca", "ca", is_old=old == "ca"))
        chain = self.pem("intermediate", "ca", is_old=old == "intermediate")
        for name in ROLES[:5]:
            (self.folder / name).write_bytes(self.pem(name, "intermediate", is_old=old == name) + chain)

    def pair(self, name):
        return tls_contexts(self.folder / name, self.key, self.ca)

    def server(self, name):
        return tls_server_context(self.folder / name, self.key)

    def own_context(self, name):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.folder / name, self.key)
        context.load_verify_locations(self.ca)
        context.verify_mode = ssl.CERT_REQUIRED
        return context
