"""A node keeps its certificate files only if they work for it, and the renewed ones do not."""

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from support.ports import free_addresses
from support.waiting import HANG_S, run
from tests.machinery.expiring import PEM, Files, made
from totora import Client, Node
from totora.cli.etcd.flags import Flags
from totora.cli.etcd.security import peer_contexts
from totora.raft.system import tls

pytestmark = pytest.mark.slow

FLAWS = {
    "other name": ({"name": "node-2"}, "not for node-1"),
    "other CA": ({"issuer": "other"}, "one authority"),
    "expired": ({"days": (-10, -1)}, "renew it"),
    "not yet valid": ({"days": (1, 100)}, "or wait"),
    "only for servers": ({"purpose": ExtendedKeyUsageOID.SERVER_AUTH}, "a node is both"),
    "only for clients": ({"purpose": ExtendedKeyUsageOID.CLIENT_AUTH}, "a node is both"),
}


def renew(files, name="node-1", issuer="ca", **options):
    (new := files.folder / "new").write_bytes(made(name, issuer, files._key, **options).public_bytes(PEM))
    new.replace(files.folder / "node-1")


def context_of_node(files):
    return Node(1, free_addresses(1), entry_type=str, tls=files.pair("node-1"), data_dir=":memory:").tls[0]


@pytest.mark.parametrize("flaw", FLAWS)
def test_unusable_renewal_is_reported_at_once_until_it_is_corrected(flaw, tmp_path):
    files, nodes, (options, words) = Files(tmp_path), free_addresses(1), FLAWS[flaw]

    async def faults():
        async with Client(nodes, entry_type=str, tls=files.pair("client")[1]) as client:
            return (await client.statuses(timeout_s=HANG_S))[1].faults

    async def scenario():
        async with Node(1, nodes, entry_type=str, tls=files.pair("node-1"), data_dir=":memory:") as node:
            renew(files, **options)
            (fault,) = await faults()
            assert words in fault
            assert tls.current_context(node.tls[0]) is node.tls[0]
            renew(files)
            assert await faults() == ()
            assert tls.current_context(node.tls[0]) is not node.tls[0]

    run(scenario())


@pytest.mark.parametrize("name", ["node-1", "node-3"])
def test_files_that_do_not_work_are_never_kept(name, tmp_path):
    renew(files := Files(tmp_path), "node-2")
    context = context_of_node(files)
    renew(files, name)
    assert tls.current_context(context) is not context


@pytest.mark.parametrize("flaw", FLAWS)
def test_node_with_the_flags_of_etcd_tries_a_renewal_for_its_host(flaw, tmp_path):
    renew(files := Files(tmp_path), "localhost")
    given = {
        "peer-cert-file": tmp_path / "node-1",
        "peer-key-file": files.key,
        "peer-trusted-ca-file": files.ca,
    }
    pair = peer_contexts(Flags(given))
    Node(1, {1: ("localhost", 7000)}, entry_type=str, tls=pair, data_dir=":memory:")
    renew(files, **{"name": "localhost"} | FLAWS[flaw][0])
    assert all(tls.current_context(each) is each and tls.why_not_renewed(each) for each in pair)
    renew(files, "localhost")
    assert not any(tls.current_context(each) is each for each in pair)


@pytest.mark.parametrize("flag", ["peer-cert-allowed-cn", "peer-cert-allowed-hostname"])
def test_renewal_needs_a_name_that_the_flags_of_etcd_allow(flag, tmp_path):
    renew(files := Files(tmp_path), "localhost")
    (tmp_path / "server").write_bytes((tmp_path / "node-1").read_bytes())
    given = {
        "peer-cert-file": tmp_path / "server",
        "peer-client-cert-file": tmp_path / "node-1",
        "peer-key-file": files.key,
        "peer-client-key-file": files.key,
        "peer-trusted-ca-file": files.ca,
        flag: "localhost,allowed",
    }
    context = Node(
        1, {1: ("localhost", 7000)}, entry_type=str, tls=peer_contexts(Flags(given)), data_dir=":memory:"
    ).tls[1]
    renew(files, "other")
    assert tls.current_context(context) is context
    assert "an allowed" in tls.why_not_renewed(context)
    renew(files, "allowed")
    assert tls.current_context(context) is not context


def test_client_takes_any_renewal(tmp_path):
    context = (files := Files(tmp_path)).pair("node-1")[1]
    renew(files, "shop", purpose=ExtendedKeyUsageOID.CLIENT_AUTH)
    assert tls.current_context(context) is not context


@pytest.mark.parametrize(("every_s", "is_repeated"), [(0, True), (3_600, False)])
def test_failed_trial_is_repeated_after_a_while(every_s, is_repeated, tmp_path, monkeypatch):
    monkeypatch.setattr(tls, "TRIAL_EVERY_S", every_s)
    context = context_of_node(files := Files(tmp_path))
    renew(files, days=(1, 100))
    assert tls.current_context(context) is context
    monkeypatch.setattr(tls, "_why_unusable", lambda *_: None)  # The certificate has become valid.
    assert (tls.current_context(context) is not context) == is_repeated
