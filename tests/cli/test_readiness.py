"""Tests `totora health`, which checks a node that was started with --http."""

from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest

from support.ports import free_addresses
from tests.cli.shell import started, totora
from tests.machinery.certificates import Authority
from totora.config import is_loopback
from totora.raft.system.tls import tls_contexts
from totora.types import format_address

pytestmark = pytest.mark.slow


def options_of(authority: Authority) -> tuple[str | Path, ...]:
    certificate, key = authority.files("node-1")
    return "--tls-cert", certificate, "--tls-key", key, "--tls-ca", authority.file


def test_node_becomes_ready_and_stops(tmp_path: Path) -> None:
    node, http = map(format_address, free_addresses(2).values())
    words = ("node", "--id", "1", "--nodes", f"1={node}", "--data", tmp_path / "data", "--http", http)
    with started(*words):
        ended = totora("health", http, "--wait", "60")
        assert (ended.code, ended.lines) == (0, ["ok"])
        assert totora("health", http, "--live").code == 0
        wrong = totora("health", node)
        assert "this is not the --http address of a node" in wrong.failed()
    stopped = totora("health", http)
    assert (
        stopped.failed()
        == f"totora health: {http}: connection refused: check that the node runs with --http {http}"
    )


def test_node_is_live_during_discovery(tmp_path):
    node, http = map(format_address, free_addresses(2).values())
    discovery = "--discover", node, "--advertise", node, "--expect", "3"
    with started("node", "--id", "1", *discovery, "--data", tmp_path, "--http", http):
        assert totora("health", http, "--live", "--wait", "60").code == 0
        assert "the node is starting: " in totora("health", http).failed()


def test_loopback_address_needs_no_certificates(tmp_path: Path) -> None:
    """A browser on the host can open the page, although the node has certificates. The check works with and without them."""
    authority = Authority(tmp_path / "authority")
    node, http = map(format_address, free_addresses(2).values())
    words = ("node", "--id", "1", "--nodes", f"1={node}", "--data", tmp_path / "data", "--http", http)
    with started(*words, *options_of(authority)):
        assert totora("health", http, "--wait", "60").code == 0
        assert totora("health", http, *options_of(authority)).code == 0


@pytest.mark.parametrize("more", [(), ("--insecure-plaintext",)], ids=["alone", "as in 0.15.0"])
@pytest.mark.parametrize("has_tls", [True, False], ids=["tls", "plain"])
def test_http_plaintext_opens_the_port_beyond_loopback(tmp_path, has_tls, more):
    """totora does not take `127.1` for a loopback address, although the system does."""
    node, http = free_addresses(2).values()
    words = ("node", "--id", "1", "--nodes", f"1={format_address(node)}", "--data", tmp_path / "data")
    tls = options_of(Authority(tmp_path / "authority")) if has_tls else ()
    assert not is_loopback("127.1")
    with started(*words, *tls, "--http", f"127.1:{http[1]}", "--http-plaintext", *more):
        assert totora("health", format_address(http), "--wait", "60").lines == ["ok"]


class Ready(BaseHTTPRequestHandler):
    """Answers like a node that is ready."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("content-type", "text/plain")
        self.end_headers()

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Print nothing."""


def test_encrypted_page_needs_certificates(tmp_path: Path) -> None:
    """A node that listens on all addresses encrypts on the loopback address, too."""
    authority = Authority(tmp_path / "authority")
    with HTTPServer(("127.0.0.1", 0), Ready) as server:
        server.socket = tls_contexts(*authority.files("node-1"), authority.file)[0].wrap_socket(
            server.socket, server_side=True
        )
        thread = Thread(target=server.serve_forever)
        thread.start()
        try:
            address = f"127.0.0.1:{server.server_port}"
            assert totora("health", address, *options_of(authority)).lines == ["ok"]
            failed = totora("health", address).failed()
        finally:
            server.shutdown()
            thread.join()
    assert failed.endswith(
        ", or this is not the --http address of a node, or it needs --tls-cert, --tls-key and --tls-ca"
    )
