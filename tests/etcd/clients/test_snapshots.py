"""Snapshots move between totora and real servers: etcd 3.6, and the one of the system, which is 3.4 on Debian 12."""

import json
import random
import subprocess
from contextlib import contextmanager

import pytest

from support.etcd import ETCD, ETCDUTL, Etcd
from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import Cluster, totora
from tests.etcd.clients.etcdctl import Etcdctl
from tests.etcd.clients.servers import find_program
from tests.etcd.recorded.requests import put, ranged
from tests.etcd.snapshot_files import change, exported, imported, random_request, random_store, visible
from totora.etcd.snapshots import writer
from totora.etcd.wire.gateway_json import plain
from totora.etcd.wire.kv import CompactionRequest

pytestmark = pytest.mark.slow

PATHS = {
    "put": "kv/put",
    "txn": "kv/txn",
    "delete_range": "kv/deleterange",
    "compact": "kv/compaction",
    "grant": "lease/grant",
    "revoke": "lease/revoke",
}

ROOT, ANN = ("--user", "root:secret"), ("--user", "ann:pässword")


@pytest.fixture(params=["3.6", "system"])
def programs(request):
    """The server, and the tool that restores snapshots."""
    if request.param == "3.6":
        return str(ETCD), str(ETCDUTL)
    etcd = find_program("etcd", "etcd-server")
    is_old = b"Version: 3.4" in subprocess.check_output([etcd, "--version"])
    return etcd, find_program("etcdctl", "etcd-client") if is_old else str(ETCDUTL)


@contextmanager
def running_etcd(folder, programs, file=None, *options, user=None):
    folder.mkdir()
    server = Etcd(folder, programs[0], 1)
    if file is not None:
        peer = "http://{}:{}".format(*server.peers[1])
        member = "--name", "m1", "--initial-cluster", f"m1={peer}", "--initial-advertise-peer-urls", peer
        # `status` checks the structure of the trees.
        for words in (("status", file), ("restore", file, "--data-dir", folder / "1", *member, *options)):
            ended = subprocess.run(
                [programs[1], "snapshot", *words], capture_output=True, timeout=HANG_S, check=False
            )
            assert ended.returncode == 0, ended.stderr
    try:
        server.start(1)
        if user:
            eventually_in_thread("etcd accepts the user", lambda: server.log_in(*user))
        server.wait_until_served()
        yield server, Etcdctl(server.endpoints)
    finally:
        server.stop()


def saved(etcdctl, file):
    etcdctl.run("snapshot", "save", str(file))
    return file.read_bytes()


def test_etcd_continues_with_an_exported_store(tmp_path, programs, monkeypatch):
    """The same requests change the store and etcd. They split and merge the nodes of a deep tree with large values."""
    monkeypatch.setattr(writer, "NODE_BYTES", 300)
    rng = random.Random(1)
    store = random_store(rng, 300, 1_000_000)
    (file := tmp_path / "out.db").write_bytes(exported(store))
    with running_etcd(tmp_path / "etcd", programs, file) as (server, etcdctl):
        assert visible(imported(saved(etcdctl, tmp_path / "first.db"))) == visible(store)
        requests = [random_request(rng, store.latest + number // 2) for number in range(80)]
        for method, request in requests:
            if method in PATHS and not change(store, method, request).code:
                server.post(1, PATHS[method], plain(request), HANG_S)
        assert visible(imported(saved(etcdctl, tmp_path / "second.db"))) == visible(store)
        etcdctl.run("put", "a", "")
        etcdctl.run("compact", "--physical", str(etcdctl.revision()))
        change(store, "compact", CompactionRequest(revision=put(store, b"a").revision))
        assert visible(imported(saved(etcdctl, tmp_path / "third.db"))) == visible(store)


def test_revision_that_etcdutl_has_raised_is_kept(tmp_path):
    store, options = random_store(random.Random(2), 30), ("--bump-revision", "1000", "--mark-compacted")
    revision = put(store, b"a").revision
    (file := tmp_path / "out.db").write_bytes(exported(store))
    with running_etcd(tmp_path / "etcd", (str(ETCD), str(ETCDUTL)), file, *options) as (_, etcdctl):
        bumped = imported(saved(etcdctl, tmp_path / "in.db"))
    assert bumped.revision == revision + 1_000
    assert visible(bumped) == visible(imported(file.read_bytes(), bump=1_000))
    assert ranged(bumped).kvs == ranged(store).kvs


def test_users_move_to_totora_and_back(tmp_path, programs, monkeypatch):
    monkeypatch.setenv("ETCD_BCRYPT_COST", "4")

    def check(etcdctl):
        """Returns the keys."""
        assert "authentication failed" in etcdctl.fail("get", "a", "--user", "ann:wrong")
        assert "permission denied" in etcdctl.fail("get", "b", *ANN)
        assert etcdctl.run("get", "a", "--print-value-only", *ANN) == "1\n"
        assert "Roles: reader" in etcdctl.run("user", "get", "certified", *ROOT)
        found = json.loads(etcdctl.run("get", "", "--prefix", "--write-out", "json", *ROOT))
        return found["header"]["revision"], found["kvs"]

    first, second = tmp_path / "first.db", tmp_path / "second.db"
    with running_etcd(tmp_path / "before", programs) as (_, etcdctl):
        lease = etcdctl.run("lease", "grant", "3600").split()[1]
        for command in (
            f"put a 1 --lease {lease}",
            "put b 2",
            "user add root:secret",
            "user add ann:pässword",
            "user add certified --no-password",
            "role add reader",
            "role grant-permission reader read a",
            "user grant-role ann reader",
            "user grant-role certified reader",
            "auth enable",
        ):
            etcdctl.run(*command.split())
        before = check(etcdctl)
        etcdctl.run("snapshot", "save", str(first), *ROOT)

    endpoint = "{}:{}".format(*free_addresses(1)[1])
    cluster, etcdctl = Cluster(tmp_path, 1, ("--etcd", endpoint), "serve"), Etcdctl(endpoint)
    assert totora("restore", first, "--data", cluster.data_dir(1), *cluster.others(1), "--write").code == 0
    try:
        cluster.start()
        eventually_in_thread("totora serves", lambda: etcdctl.succeeds("get", "a", *ROOT))
        assert check(etcdctl) == before
        assert "permission denied" in etcdctl.fail("snapshot", "save", str(second), *ANN)
        etcdctl.run("put", "c", "3", *ROOT)
        after = check(etcdctl)
        etcdctl.run("snapshot", "save", str(second), *ROOT)
        assert not [each for each in cluster.events(1) if "not_exported" in each["event"]]
    finally:
        cluster.abandon()

    with running_etcd(tmp_path / "after", programs, second, user=("root", "secret")) as (_, etcdctl):
        assert check(etcdctl) == after
        assert "attached keys([a])" in etcdctl.run("lease", "timetolive", lease, "--keys", *ROOT)
