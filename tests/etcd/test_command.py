"""Runs `totora etcd` as processes."""

import json
import random
import signal
import socket
import ssl
import sys
import urllib.error
import urllib.request
from base64 import b64encode
from contextlib import suppress

import pytest

from support.ports import free_addresses
from support.processes import Processes
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.in_process import invoke
from tests.cli.shell import LONG_TIMEOUTS
from tests.etcd.certificates import Authority
from tests.etcd.snapshot_files import exported, random_store

pytestmark = pytest.mark.slow

KEY = {"key": b64encode(b"color").decode()}
PUT = KEY | {"value": b64encode(b"blue").decode()}


def free_urls(count, scheme="http"):
    return [f"{scheme}://{host}:{port}" for host, port in free_addresses(count).values()]


def request(url, body=None, tls=None):
    """The status and the text of the response."""
    data = None if body is None else json.dumps(body).encode()
    try:
        response = urllib.request.urlopen(url, data, timeout=HANG_S, context=tls)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.read().decode()


def post(url, path, body, tls=None):
    status, text = request(f"{url}/v3/{path}", body, tls)
    assert status == 200, text
    return json.loads(text)


def client_tls(authority, name):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(authority.path)
    context.load_cert_chain(*authority.issue(name))
    return context


class Members(Processes):
    """Members by name. Like systemd, the test learns from a socket when they are ready."""

    def __init__(self, folder, systemd):
        super().__init__(folder)
        self.folder, self.systemd = folder, systemd

    def run(self, name, client, peer, *more):
        words = ["--name", name, "--data-dir", str(self.folder / name), "--listen-client-urls", client]
        self.start(name, [sys.executable, *LONG_TIMEOUTS, "etcd", *words, "--listen-peer-urls", peer, *more])

    def wait_until_ready(self, count=1):
        def has_notified():
            for name in self.running:
                self.assert_running(name)
            with suppress(BlockingIOError):
                return self.systemd.recv(100) == b"READY=1"

        for _ in range(count):
            eventually_in_thread("a member is ready", has_notified)


@pytest.fixture
def members(tmp_path, monkeypatch):
    name = f"totora-{free_addresses(1)[1][1]}"
    monkeypatch.setenv("NOTIFY_SOCKET", f"@{name}" if sys.platform == "linux" else str(tmp_path / name))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd, Members(tmp_path, systemd) as started:
        systemd.bind(f"\0{name}" if sys.platform == "linux" else str(tmp_path / name))
        systemd.setblocking(False)
        yield started


def test_each_url_serves_its_part_and_history_is_compacted(members):
    first, second, metrics, peer, other_peer = free_urls(5)
    more = "--listen-metrics-urls", metrics, "--auto-compaction-retention=1s", "--snapshot-count=10000"
    members.run("a", f"{first},{second}", f"{peer},{other_peer}", *more, "--advertise-client-urls", second)
    members.wait_until_ready()
    post(first, "kv/put", PUT)
    post(second, "kv/put", PUT)
    assert post(first, "cluster/member/list", {})["members"][0]["clientURLs"] == [second]
    assert "etcd_server_has_leader 1" in request(f"{metrics}/metrics")[1]
    assert request(f"{metrics}/readyz")[0] == 200
    assert request(f"{metrics}/v3/kv/range", KEY)[0] == 404
    for url in (peer, other_peer):
        socket.create_connection(("127.0.0.1", int(url.rpartition(":")[2]))).close()
    refusal = request(f"{first}/v3/cluster/member/add", {"peerURLs": free_urls(1, "https")})[1]
    assert "do not use TLS" in refusal
    eventually_in_thread(
        "the first put is compacted",
        lambda: "compacted" in request(f"{first}/v3/kv/range", KEY | {"revision": 2})[1],
    )
    assert members.kill("a", signal.SIGTERM) == 0
    assert members.stderr("a").count("--snapshot-count") == 1


def test_cluster_with_certificates_of_kubeadm_grows_and_restarts(members, tmp_path):
    authority, urls = Authority(tmp_path), free_urls(6, "https")
    clients, peers = dict(zip("bca", urls[:3], strict=True)), dict(zip("bca", urls[3:], strict=True))
    tls = client_tls(authority, "kube-apiserver-etcd-client")

    def start(name, listed, state):
        certificate, key = authority.issue(name, "localhost", "127.0.0.1")
        files = {
            "cert-file": certificate,
            "key-file": key,
            "trusted-ca-file": authority.path,
            "client-cert-auth": "true",
        }
        words = [f"--{prefix}{flag}={value}" for flag, value in files.items() for prefix in ("", "peer-")]
        words += ["--initial-cluster", ",".join(f"{each}={peers[each]}" for each in listed)]
        words += ["--initial-advertise-peer-urls", peers[name], "--initial-cluster-state", state]
        members.run(name, clients[name], peers[name], *words)

    def listed():
        return post(clients["b"], "cluster/member/list", {"linearizable": True}, tls)["members"]

    start("b", "bc", "new")
    start("c", "cb", "new")
    members.wait_until_ready(2)
    post(clients["c"], "kv/put", PUT, tls)

    start("a", "abc", "existing")
    assert members.wait("a") == 1
    assert "first run etcdctl member add" in members.stderr("a")
    post(clients["b"], "cluster/member/add", {"peerURLs": [peers["a"]]}, tls)
    start("a", "abc", "existing")
    members.wait_until_ready()
    expected = [(str(id), name, [peers[name]], [clients[name]]) for id, name in enumerate("bca", 1)]
    assert [(each["ID"], each["name"], each["peerURLs"], each["clientURLs"]) for each in listed()] == expected

    members.kill("a")
    start("a", "a", "new")  # As in etcd, these flags only count at the first start.
    members.wait_until_ready()
    assert post(clients["a"], "kv/range", KEY, tls)["kvs"][0]["value"] == PUT["value"]

    members.kill("a")
    (tmp_path / "a").rename(tmp_path / "lost")
    start("a", "abc", "existing")
    assert members.wait("a") == 1
    assert "was started before with another data directory" in members.stderr("a")


def test_commands_reach_a_member_with_the_certificate_of_a_peer(members, tmp_path):
    """Its common name is also that of a user without rights."""
    authority, (client,), (peer,) = Authority(tmp_path), free_urls(1), free_urls(1, "https")
    certificate, key = authority.issue("a", "127.0.0.1")
    files = f"--peer-cert-file={certificate}", f"--peer-key-file={key}", "--peer-cert-allowed-cn=a"
    members.run("a", client, peer, *files, f"--peer-trusted-ca-file={authority.path}")
    members.wait_until_ready()
    for name in ("root", "a"):
        post(client, "auth/user/add", {"name": name, "options": {"no_password": True}})
    post(client, "auth/user/grant", {"user": "root", "role": "root"})
    post(client, "auth/enable", {})

    def command(*words, host="127.0.0.1"):
        tls = f"--tls-cert={certificate}", f"--tls-key={key}", f"--tls-ca={authority.path}"
        return invoke(*words, f"--nodes=1={host}:{peer.rpartition(':')[2]}", f"--timeout={HANG_S}", *tls)

    assert "give --tls-hosts" in command("status").output
    assert "leader" in command("status", "--tls-hosts").stdout
    assert "not accepted" in command("status", "--tls-hosts", host="localhost").output
    assert "all checksums match" in command("backup", str(tmp_path / "backup"), "--tls-hosts").stdout


@pytest.mark.parametrize("names_users", [True, False])
def test_common_name_is_a_user_only_with_client_cert_auth(names_users, members, tmp_path):
    authority, (grpc, url), (peer,) = Authority(tmp_path), free_urls(2, "https"), free_urls(1)
    certificate, key = authority.issue("a", "127.0.0.1")
    files = f"--cert-file={certificate}", f"--key-file={key}", f"--trusted-ca-file={authority.path}"
    members.run(
        "a", grpc, peer, *files, f"--client-cert-auth={names_users}", "--listen-client-http-urls", url
    )
    members.wait_until_ready()
    tls = client_tls(authority, "root")
    assert request(f"{grpc}/v3/kv/range", KEY, tls)[0] == 404
    post(url, "auth/user/add", {"name": "root", "password": "secret"}, tls)
    post(url, "auth/role/add", {"name": "root"}, tls)
    post(url, "auth/user/grant", {"user": "root", "role": "root"}, tls)
    post(url, "auth/enable", {}, tls)
    assert (request(f"{url}/v3/kv/range", KEY, tls)[0] == 200) == names_users
    assert any(b"$2a$10$" in file.read_bytes() for file in (tmp_path / "a").iterdir()), "bcrypt is used"


def test_members_restore_a_snapshot_with_the_flags_of_etcdutl(members, tmp_path):
    store, file = random_store(random.Random(1), 50), tmp_path / "snapshot.db"
    file.write_bytes(exported(store))
    urls = free_urls(6)
    clients, peers = dict(zip("cab", urls[:3], strict=True)), dict(zip("cab", urls[3:], strict=True))
    listed = ",".join(f"{name}={url}" for name, url in peers.items())
    for name, peer in peers.items():
        words = (
            "--initial-cluster",
            listed,
            "--initial-cluster-token=t",
            "--initial-advertise-peer-urls",
            peer,
        )
        done = invoke(
            "restore", str(file), "--name", name, f"--data-dir={tmp_path / name}", *words, "--write"
        )
        assert done.exit_code == 0, done.stderr
        members.run(name, clients[name], peer, *words)
    members.wait_until_ready(3)
    assert post(clients["a"], "kv/put", PUT)["header"]["revision"] == str(store.latest + 1)
    assert post(clients["c"], "kv/range", KEY)["kvs"][0]["value"] == PUT["value"]
    found = post(clients["b"], "cluster/member/list", {"linearizable": True})["members"]
    assert [(each["name"], each["peerURLs"]) for each in found] == [(name, [peers[name]]) for name in "abc"]


def test_restore_without_members_makes_a_cluster_of_one(members, tmp_path):
    file, (client, peer, other) = tmp_path / "snapshot.db", free_urls(3)
    file.write_bytes(exported(random_store(random.Random(1), 5)))
    words = "restore", str(file), "--data-dir", str(tmp_path / "a"), "--write"
    assert "give either --id" in invoke(*words, "--id=1", "--name=a").stderr
    assert "a new cluster of 1 node" in invoke(*words).stdout
    members.run(
        "a", client, peer, f"--initial-cluster=a={peer},b={other}", "--initial-advertise-peer-urls", peer
    )
    members.wait_until_ready()
    eventually_in_thread("the node warns", lambda: "began with fewer members" in members.stderr("a"))
