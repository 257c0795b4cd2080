"""Tests TLS on the command line: the certificate files of nodes and clients, and error messages about them."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import Cluster, Ended, running_cluster, totora
from tests.machinery.certificates import Authority
from tests.machinery.expiring import Files
from totora import Node

pytestmark = pytest.mark.slow

NODES = "1=127.0.0.1:1"


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("tls") / "authority")


@pytest.fixture(scope="module")
def stranger(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("tls") / "stranger")


@pytest.fixture(scope="module")
def cluster(authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Run two nodes. Each has its own certificate."""
    certificate, key = authority.files("node-1")
    authority.files("node-2")
    options = [
        f"--tls-cert={str(certificate).replace('node-1', 'node-{id}')}",
        f"--tls-key={str(key).replace('node-1', 'node-{id}')}",
        f"--tls-ca={authority.file}",
    ]
    with running_cluster(tmp_path_factory.mktemp("cluster"), 2, options) as cluster:
        yield cluster


def tls_options(certified: Authority, *, trusts: Authority | None = None) -> list[str]:
    """Return the options of a client with a certificate of `certified`. trusts: the CA that it trusts. Default: the same one."""
    certificate, key = certified.files("client")
    authority = (trusts or certified).file
    return ["--tls-cert", str(certificate), "--tls-key", str(key), "--tls-ca", str(authority)]


def test_append_log_and_status_with_certificates(cluster: Cluster, authority: Authority) -> None:
    client = tls_options(authority)
    append = cluster("append", "--json", *client, stdin="a\nb")
    assert (append.code, append.err) == (0, "")
    log = cluster("log", "--json", *client)
    assert [entry["value"] for entry in log.objects] == ["a", "b"]
    roles = [node["role"] for node in cluster("status", "--json", *client).objects]
    assert sorted(roles) == ["follower", "leader"]


def test_check_fails_for_the_expiring_certificate_of_the_command(tmp_path: Path) -> None:
    files = Files(tmp_path, old="client")
    with Node(
        1, nodes := free_addresses(1), entry_type=str, data_dir=tmp_path / "data", tls=files.pair("node-1")
    ):
        tls = f"--tls-cert={tmp_path / 'client'}", f"--tls-key={files.key}", f"--tls-ca={files.ca}"
        check = "status", "--check", "--nodes", "1={}:{}".format(*nodes[1]), f"--timeout={HANG_S}", *tls
        ended = totora(*check)
        assert ended.code == 1
        assert "the certificate of client" in ended.err.splitlines()[-1]
        files.write()
        eventually_in_thread("it passes", lambda: totora(*check).code == 0)


def test_environment_may_name_the_files(cluster: Cluster, authority: Authority) -> None:
    names = ("TOTORA_TLS_CERT", "TOTORA_TLS_KEY", "TOTORA_TLS_CA")
    ended = totora(
        "status", "--nodes", cluster.node_list, **dict(zip(names, tls_options(authority)[1::2], strict=True))
    )
    assert (ended.code, ended.err) == (0, "")


def silent(ended: Ended) -> str:
    """Return the reason why no node answered `totora status`."""
    assert ended.failed() == "totora status: no node answers"
    return ended.lines[-1]


def test_plaintext_client_gets_hint(cluster: Cluster) -> None:
    why = silent(cluster("status"))
    assert why.startswith("nodes 1, 2: ")
    assert "tls" in why
    failed = cluster("append", "--timeout", "0.5", stdin="secret").failed()
    assert "tls" in failed
    assert failed.endswith("; nothing was appended")


def test_untrusted_client_certificate(cluster: Cluster, authority: Authority, stranger: Authority) -> None:
    """The nodes reject a client with a certificate of another CA, even if the client trusts their CA."""
    assert "tls" in silent(cluster("status", *tls_options(stranger, trusts=authority)))
    assert "tls" in cluster("log", "--timeout", "0.5", *tls_options(stranger, trusts=authority)).failed()


def test_untrusted_node_certificate(cluster: Cluster, authority: Authority, stranger: Authority) -> None:
    why = silent(cluster("status", *tls_options(authority, trusts=stranger)))
    assert "certificate" in why


def test_tls_to_nodes_in_plaintext(authority: Authority, tmp_path: Path) -> None:
    with running_cluster(tmp_path, 1) as plain:
        assert silent(plain("status", *tls_options(authority))).startswith("node 1: ")


# -- files


@pytest.mark.parametrize("missing", [0, 1, 2])
def test_missing_file_is_reported(authority: Authority, tmp_path: Path, missing: int) -> None:
    options = tls_options(authority)
    options[2 * missing + 1] = str(tmp_path / "missing.pem")
    words = ["node", "--id", "1"] if missing else ["status"]
    ended = totora(*words, "--nodes", NODES, *options)
    assert ended.failed() == f"totora {words[0]}: {tmp_path / 'missing.pem'}: No such file or directory"


@pytest.mark.parametrize("wrong", [0, 1, 2])
def test_invalid_file_is_reported(authority: Authority, tmp_path: Path, wrong: int) -> None:
    text = tmp_path / "text"
    text.write_text("no certificate\n")
    options = tls_options(authority)
    options[2 * wrong + 1] = str(text)
    assert str(text) in totora("status", "--nodes", NODES, *options).failed()


def test_mismatched_key(authority: Authority) -> None:
    options = tls_options(authority)
    options[3] = str(authority.files("node-1")[1])
    failed = totora("status", "--nodes", NODES, *options).failed()
    assert options[1] in failed
    assert options[3] in failed
