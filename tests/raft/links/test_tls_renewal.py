"""Tests that renewed certificates are used without a restart, that contexts of the standard library work, and error messages."""

import asyncio
import datetime as dt
import os
import shutil
import ssl
from pathlib import Path
from typing import Any

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.machinery.certificates import Authority, refusal, with_tls
from tests.machinery.logs import events
from totora import Client, tls_contexts
from totora.raft.system import expiry
from totora.raft.system.tls import current_context, tls_failure

DAY = dt.timedelta(days=1)


def now() -> dt.datetime:
    return dt.datetime.now(dt.UTC)


class Files:
    """A certificate and its key at fixed paths."""

    def __init__(self, folder: Path, authority: Authority) -> None:
        self._authority = authority
        self.paths = folder / "tls.pem", folder / "tls.key"
        self.renew()

    def renew(self) -> None:
        for new, path in zip(self._authority.files("node-1", "renewed"), self.paths, strict=True):
            shutil.copy(new, path)


def test_new_connections_use_the_renewed_certificate(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """This also works if the files are replaced one after the other and do not match in the meantime."""
    authority = Authority(tmp_path / "authority")
    files = Files(tmp_path, authority)
    server, client = tls_contexts(*files.paths, authority.file)
    assert current_context(server) is server
    key = files.paths[1].read_bytes()
    files.renew()
    new_key = files.paths[1].read_bytes()
    files.paths[1].write_bytes(key)
    os.utime(files.paths[1], (0, 0))  # The next write could get the same time.
    assert current_context(server) is current_context(server) is server
    assert events(caplog) == ["certificate_not_renewed"]
    files.paths[1].write_bytes(new_key)
    renewed = current_context(server)
    assert renewed is not server
    assert renewed is current_context(server)
    assert current_context(client) not in (client, renewed)
    assert events(caplog) == ["certificate_not_renewed"]


@pytest.mark.slow
def test_cluster_survives_certificate_renewal(tmp_path: Path) -> None:
    """The authority is replaced, too, so only the new files are valid. No node is restarted."""
    old, new = Authority(tmp_path / "old"), Authority(tmp_path / "new")
    paths = {name: tmp_path / name for name in ("certificate", "key", "authority")}

    def install(authority: Authority) -> None:
        sources = (*authority.files("node-1"), authority.file)
        for source, path in zip(sources, paths.values(), strict=True):
            shutil.copy(source, path)

    async def scenario() -> None:
        install(old)
        nodes = free_addresses(1)
        async with with_tls(nodes, {1: tls_contexts(*paths.values())}):
            async with Client(nodes, entry_type=str, tls=old.contexts("me")[1]) as client:
                await client.propose("before")
            install(new)
            async with Client(nodes, entry_type=str, tls=new.contexts("me")[1]) as client:
                assert (await client.propose("after")).value == "after"

    run(scenario())


@pytest.mark.slow
def test_default_contexts_of_the_standard_library_work(tmp_path: Path) -> None:
    """These contexts check host names. The expected name of a node is `node-<id>`, whatever its address is."""
    authority = Authority(tmp_path / "authority")

    def contexts(name: str) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=authority.file)
        server.verify_mode = ssl.CERT_REQUIRED
        client = ssl.create_default_context(cafile=authority.file)
        for context in (server, client):
            context.load_cert_chain(*authority.files(name))
        return server, client

    async def scenario() -> None:
        nodes = free_addresses(2)
        async with with_tls(nodes, {id: contexts(f"node-{id}") for id in nodes}) as started:
            assert (await started[1].propose("a")).value == "a"
            async with Client(nodes, entry_type=str, tls=contexts("me")[1]) as client:
                assert (await client.propose("b")).value == "b"

    run(scenario())


@pytest.mark.parametrize(
    ("lifetime", "warned"), [((-DAY, DAY), False), ((-DAY, DAY / 10), True)], ids=["half", "nearly over"]
)
def test_certificate_that_is_about_to_expire_is_logged(
    lifetime: tuple[dt.timedelta, dt.timedelta], warned: bool, caplog: pytest.LogCaptureFixture
) -> None:
    def at(delta: dt.timedelta) -> str:
        return (now() + delta).strftime("%b %e %H:%M:%S %Y GMT")

    certificate: dict[str, Any] = {
        "subjectAltName": (("DNS", "node-2"),),
        "notBefore": at(lifetime[0]),
        "notAfter": at(lifetime[1]),
    }

    async def scenario() -> None:
        watch = expiry.CertificateWatch(asyncio.get_running_loop())
        watch.connected(certificate)
        watch.connected(certificate)

    run(scenario())
    expected = [f"the certificate of node-2 expires on {certificate['notAfter']}: renew it"]
    assert caplog.messages == (expected if warned else [])


@pytest.mark.slow
def test_certificate_error_includes_hint(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "authority")
    expired = authority.ca.issue_cert("node-2", not_after=now() - DAY)
    certificate, key = tmp_path / "expired.pem", tmp_path / "expired.key"
    expired.cert_chain_pems[0].write_to_path(certificate)
    expired.private_key_pem.write_to_path(key)

    async def scenario() -> None:
        nodes = free_addresses(2)
        shown = {1: authority.of_node(1), 2: tls_contexts(certificate, key, authority.file)}
        async with with_tls(nodes, shown) as started:
            assert "certificate has expired): renew it" in await refusal(started[1], 2)

    run(scenario())


def test_server_only_certificate_is_diagnosed() -> None:
    error = ssl.SSLCertVerificationError(1, "certificate verify failed")
    error.verify_code, error.verify_message = 26, "unsuitable certificate purpose"
    assert str(tls_failure("node", error)).endswith(
        "(unsuitable certificate purpose): issue it for servers and clients: a node is both"
    )
