"""A connection ends when its CA is removed from the CA file, on each kind of port."""

import asyncio
from contextlib import suppress

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.cli.in_process import invoke
from tests.http.clients import connected
from tests.machinery.certificates import Authority, run_on
from totora import Client, Node, RaftError, tls_contexts, tls_server_context
from totora.etcd import Etcd
from totora.monitoring import Monitor
from totora.raft.system import expiry
from totora.raft.system.tls import current_context, has_lost_authority

pytestmark = pytest.mark.slow


@pytest.fixture
def authorities(tmp_path, monkeypatch):
    """Two CAs. The file of each has both."""
    monkeypatch.setattr(expiry, "CHECK_EVERY_S", 0.01)
    kept, removed = Authority(tmp_path / "kept"), Authority(tmp_path / "removed")
    for each in kept, removed:
        each.file.write_bytes(kept.ca.cert_pem.bytes() + removed.ca.cert_pem.bytes())
    return kept, removed


def trust_only_itself(authority):
    authority.ca.cert_pem.write_to_path(new := authority.file.with_suffix(".new"))
    new.replace(authority.file)


@pytest.mark.parametrize("uvloop", [False, True])
def test_client_of_a_removed_authority_loses_its_access(authorities, uvloop):
    kept, removed = authorities

    async def is_refused(client):
        try:
            await client.read_index(timeout_s=0.5)
        except RaftError:
            return True
        return False

    async def scenario():
        nodes = free_addresses(1)
        async with (
            Node(1, nodes, entry_type=str, tls=kept.of_node(1), data_dir=":memory:"),
            Client(nodes, entry_type=str, tls=kept.contexts("client")[1]) as trusted,
            Client(nodes, entry_type=str, tls=removed.contexts("client")[1]) as former,
        ):
            for client in trusted, former:
                await client.propose("before", timeout_s=HANG_S)
            trust_only_itself(kept)
            while not await is_refused(former):
                pass
            entry = await trusted.propose("secret", timeout_s=HANG_S)
            with pytest.raises(RaftError):
                await former.index_range(entry.index, timeout_s=1)

    run_on(uvloop, scenario())


@pytest.mark.parametrize("port", ["etcd", "monitor"])
def test_http_connection_ends_with_its_authority(authorities, port):
    kept, removed = authorities

    async def scenario():
        tls = tls_server_context(*kept.files("127.0.0.1"), kept.file)
        guest = removed.without_certificate()
        guest.load_cert_chain(*removed.files("guest"))
        async with (
            Node(1, free_addresses(1), objects=[kv := Etcd()], data_dir=":memory:") as node,
            (kv if port == "etcd" else Monitor(node)).listen("127.0.0.1:0", tls=tls) as address,
            connected(address, guest) as (reader, writer),
        ):
            writer.write(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n")
            assert b"HTTP/1.1" in await reader.readline()
            trust_only_itself(kept)
            # The requests keep the connection from being closed as an idle one.
            with suppress(ConnectionError):
                while await reader.read(1 << 16):
                    writer.write(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n")
                    await asyncio.sleep(0.05)

    run_on(False, scenario())


def test_renewed_or_added_authority_ends_no_connection(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert invoke("certs", "node-1").exit_code == 0
    context, _ = tls_contexts("certs/node-1.pem", "certs/node-1.key", "certs/ca.pem")
    assert invoke("certs", "--renew", "ca").exit_code == 0
    with open("certs/ca.pem", "ab") as file:
        file.write(Authority(tmp_path / "added").ca.cert_pem.bytes())
    assert set(context.get_ca_certs(True)).isdisjoint(current_context(context).get_ca_certs(True))
    assert not has_lost_authority(context)
