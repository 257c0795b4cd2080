"""Tests TLS contexts from files: an error message says which file is wrong, and why."""

import os
import ssl
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)

from tests.machinery.certificates import Authority
from totora import ConfigurationError
from totora.raft.system.tls import tls_contexts

POSITIONS = {"certificate": 0, "key": 1, "authority": 2}


@pytest.fixture
def files(tmp_path: Path) -> list[Path]:
    """Return the paths of a certificate, its key, and the certificate of its authority."""
    authority = Authority(tmp_path / "authority")
    return [*authority.files("node-1"), authority.file]


def refusal(files: list[Path]) -> str:
    with pytest.raises(ConfigurationError) as raised:
        tls_contexts(*files)
    return str(raised.value)


def test_both_contexts_demand_a_certificate_and_the_newest_tls(files: list[Path]) -> None:
    """The first context is for servers, and the second one for clients. Paths may be strings."""
    for given in (files, [str(file) for file in files]):
        server, client = tls_contexts(*given)
        assert server.protocol == ssl.PROTOCOL_TLS_SERVER
        assert client.protocol == ssl.PROTOCOL_TLS_CLIENT
        for context in (server, client):
            assert context.verify_mode == ssl.CERT_REQUIRED
            assert context.minimum_version == ssl.TLSVersion.TLSv1_3
            assert len(context.get_ca_certs()) == 1, "nobody else's authorities"
        assert not client.check_hostname


@pytest.mark.parametrize("name", POSITIONS)
def test_missing_file_is_reported(name: str, files: list[Path]) -> None:
    file = files[POSITIONS[name]]
    file.unlink()
    assert (
        refusal(files) == f"tls: the {name} {file} cannot be read: No such file or directory: give a PEM file"
    )


@pytest.mark.parametrize("name", POSITIONS)
def test_directory_is_rejected(name: str, files: list[Path], tmp_path: Path) -> None:
    files[POSITIONS[name]] = tmp_path
    assert refusal(files) == f"tls: the {name} {tmp_path} cannot be read: Is a directory: give a PEM file"


@pytest.mark.slow
@pytest.mark.parametrize("name", POSITIONS)
@pytest.mark.parametrize(
    "garbage",
    [b"", os.urandom(1_000), b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", b"text"],
    ids=["empty", "random", "a frame around nothing", "text"],
)
def test_invalid_file_is_reported(name: str, garbage: bytes, files: list[Path]) -> None:
    """The message does not name the other files."""
    file = files[POSITIONS[name]]
    file.write_bytes(garbage)
    assert refusal(files) == f"tls: the {name} {file} holds none that can be used: give a PEM file"


@pytest.mark.slow
@pytest.mark.parametrize("name", POSITIONS)
@pytest.mark.parametrize(
    ("indent", "end", "encoding", "cause"),
    [
        ("  ", "\n", "ascii", "indented"),
        ("\t", "\r\n", "utf-8-sig", "indented"),
        ("", "\r\n", "utf-16", "UTF-16"),
        ("", "\n", "utf-16-be", "UTF-16"),
        ("", "\r", "ascii", "CR alone"),
    ],
)
def test_file_that_looks_correct_is_explained(name, indent, end, encoding, cause, files):
    file = files[POSITIONS[name]]
    file.write_bytes("".join(indent + line + end for line in file.read_text().splitlines()).encode(encoding))
    assert cause in refusal(files).partition(f"the {name} {file} ")[2]


def test_swapped_files_are_reported(files: list[Path]) -> None:
    certificate, key, authority = files
    assert f"the certificate {key} holds none" in refusal([key, certificate, authority])
    assert f"the key {certificate} holds none" in refusal([certificate, certificate, authority])
    assert f"the authority {key} holds none" in refusal([certificate, key, key])


def test_mismatched_key_is_reported(files: list[Path], tmp_path: Path) -> None:
    certificate, _, authority = files
    _, other_key = Authority(tmp_path / "another").files("node-1")
    assert refusal([certificate, other_key, authority]) == (
        f"tls: the key {other_key} is not that of the certificate {certificate}: give both of one pair"
    )


def test_encrypted_key_does_not_prompt(files: list[Path]) -> None:
    """Otherwise, a service would wait for input at its terminal."""
    _, file, _ = files
    key = load_pem_private_key(file.read_bytes(), None)
    locked = BestAvailableEncryption(b"secret")
    file.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, locked))
    assert refusal(files) == f"tls: the key {file} is encrypted: give one without a password"
