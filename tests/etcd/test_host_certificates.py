"""Tests which certificates without node IDs the port of a node accepts."""

import asyncio
import socket

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.etcd.certificates import Authority
from totora import Node
from totora.cli.etcd.flags import Flags
from totora.cli.etcd.security import peer_contexts
from totora.raft.client.client_stream import status_of
from totora.raft.system.host_certificates import HostCheck
from totora.raft.system.loops import new_event_loop
from totora.raft.system.real import real_ports
from totora.types import NodeStatus

HERE, ELSEWHERE = "127.0.0.1", "127.0.0.9"


@pytest.mark.slow
@pytest.mark.parametrize("use_uvloop", [False, True])
@pytest.mark.parametrize(
    ("node_host", "hosts", "flags", "refusal"),
    [
        (HERE, [HERE], {}, None),
        (HERE, ["localhost"], {}, None),
        (HERE, [], {}, "names no host"),
        (HERE, [], {"peer-skip-client-san-verification": "true"}, "names no host"),
        (HERE, [], {"peer-cert-allowed-cn": "other,caller"}, None),
        (HERE, [HERE], {"peer-cert-allowed-cn": "other"}, "not an allowed common name"),
        (HERE, [HERE, "*.db.test"], {"peer-cert-allowed-hostname": "a.db.test"}, None),
        (HERE, [HERE, "*.db.test"], {"peer-cert-allowed-hostname": "a.b.db.test"}, "not for an allowed host"),
        (HERE, [ELSEWHERE], {}, "not for its address 127.0.0.1"),
        (HERE, [ELSEWHERE], {"experimental-peer-skip-client-san-verification": "true"}, None),
        (ELSEWHERE, [HERE], {}, "issue it for that address"),
    ],
)
def test_certificate_must_be_that_of_a_peer(node_host, hosts, flags, refusal, use_uvloop, tmp_path, caplog):
    authority, address = Authority(tmp_path), free_addresses(1)[1]

    def contexts(name, hosts, flags):
        names = "peer-cert-file", "peer-key-file", "peer-trusted-ca-file"
        files = map(str, (*authority.issue(name, *hosts), authority.path))
        return peer_contexts(Flags(dict(zip(names, files, strict=True)) | flags))

    async def ask():
        async with Node(
            1, {1: address}, entry_type=str, tls=contexts("node", [node_host], flags), data_dir=":memory:"
        ):
            return await status_of(real_ports(None, contexts("caller", hosts, {})), address, HANG_S)

    with asyncio.Runner(loop_factory=lambda: new_event_loop(use_uvloop=use_uvloop)) as runner:
        answer = runner.run(ask())
    assert isinstance(answer, NodeStatus) == (refusal is None)
    assert refusal is None or refusal in f"{answer} {caplog.text}"


@pytest.mark.parametrize(
    ("name", "is_accepted"),
    [("db.test", True), ("*.pods.test", True), ("other.test", False), ("*.test", False)],
)
def test_names_are_resolved_in_both_directions(name, is_accepted, monkeypatch):
    def addresses(host, port, *_):
        if host != "db.test":
            raise socket.gaierror("unknown")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (HERE, port))]

    monkeypatch.setattr(socket, "getaddrinfo", addresses)
    monkeypatch.setattr(socket, "getnameinfo", lambda *_: ("a.pods.test", "0"))
    certificate = {"subjectAltName": [("DNS", "unknown.test"), ("DNS", name)]}
    assert (asyncio.run(HostCheck().refusal(certificate, HERE)) is None) == is_accepted
