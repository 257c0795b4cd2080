"""etcdctl prints what it prints with etcd, also after the leader was killed."""

import re
from functools import partial
from pathlib import Path

import pytest

from support.etcd import Cluster
from support.waiting import eventually_in_thread
from tests.etcd.clients.etcdctl import Etcdctl

pytestmark = pytest.mark.slow


@pytest.fixture
def etcdctl(cluster: Cluster) -> Etcdctl:
    return Etcdctl(cluster.endpoints)


def test_keys(etcdctl: Etcdctl) -> None:
    assert etcdctl.run("put", "fruit/pear", "green") == "OK\n"
    assert etcdctl.run("put", "fruit/pear", "ripe", "--prev-kv") == "OK\nfruit/pear\ngreen\n"
    assert etcdctl.run("put", "fruit/plum", "blue") == "OK\n"
    assert etcdctl.run("get", "fruit/pear") == "fruit/pear\nripe\n"
    assert etcdctl.run("get", "fruit/none") == ""
    assert etcdctl.run("get", "--prefix", "fruit/", "--print-value-only") == "ripe\nblue\n"
    assert (
        etcdctl.run("get", "--prefix", "fruit/", "--order", "DESCEND", "--limit", "1") == "fruit/plum\nblue\n"
    )
    assert etcdctl.run("put", "fruit/pear", "--ignore-value") == "OK\n"
    assert etcdctl.run("del", "fruit/pear", "--prev-kv") == "1\nfruit/pear\nripe\n"
    assert etcdctl.run("del", "--prefix", "fruit/") == "1\n"
    assert etcdctl.run("del", "--prefix", "fruit/") == "0\n"
    assert etcdctl.fail("put", "fruit/pear", "--ignore-value") == "Error: etcdserver: key not found\n"


def test_versions_of_a_key(etcdctl: Etcdctl) -> None:
    for value in ("1", "2", "3"):
        etcdctl.run("put", "counted", value)
    shown = etcdctl.run("get", "counted", "--write-out", "fields")
    fields = dict(line.replace('"', "").split(" : ") for line in shown.splitlines())
    assert (fields["Key"], fields["Value"], fields["Version"]) == ("counted", "3", "3")
    revision = int(fields["ModRevision"])
    assert int(fields["CreateRevision"]) < revision <= int(fields["Revision"])
    assert etcdctl.run("get", "counted", "--rev", str(revision - 1), "--print-value-only") == "2\n"


def test_transactions(etcdctl: Etcdctl) -> None:
    absent = 'version("paid") = "0"\n\nput paid yes\nget paid\n\nget paid\n\n'
    assert etcdctl.run("txn", stdin=absent) == "SUCCESS\n\nOK\n\npaid\nyes\n"
    assert etcdctl.run("txn", stdin=absent) == "FAILURE\n\npaid\nyes\n"
    several = 'value("paid") = "yes"\nmod("paid") > "1"\n\ndel paid\nput refunded "1 EUR"\n\nput paid no\n\n'
    assert etcdctl.run("txn", stdin=several) == "SUCCESS\n\n1\n\nOK\n"
    assert etcdctl.run("get", "refunded") == "refunded\n1 EUR\n"


def test_leases(etcdctl: Etcdctl) -> None:
    granted = re.fullmatch(
        r"lease ([0-9a-f]+) granted with TTL\(60s\)\n", etcdctl.run("lease", "grant", "60")
    )
    assert granted is not None
    lease = granted[1]
    assert etcdctl.run("put", "leased", "1", "--lease", lease) == "OK\n"
    assert lease in etcdctl.run("lease", "list").splitlines()
    shown = etcdctl.run("lease", "timetolive", lease, "--keys")
    assert re.fullmatch(
        rf"lease {lease} granted with TTL\(60s\), remaining\(\d+s\), attached keys\(\[leased\]\)\n", shown
    )
    assert etcdctl.run("lease", "keep-alive", "--once", lease) == f"lease {lease} keepalived with TTL(60)\n"
    assert etcdctl.run("lease", "revoke", lease) == f"lease {lease} revoked\n"
    assert etcdctl.run("get", "leased") == ""
    assert etcdctl.run("lease", "timetolive", lease) == f"lease {lease} already expired\n"
    lost = "etcdserver: requested lease not found"
    assert etcdctl.fail("lease", "revoke", lease) == f"Error: failed to revoke lease ({lost})\n"
    assert etcdctl.fail("put", "leased", "1", "--lease", lease) == f"Error: {lost}\n"


def test_key_expires_with_its_lease(etcdctl: Etcdctl) -> None:
    with etcdctl.start("watch", "short", "--rev", str(etcdctl.revision() + 1)) as watching:
        lease = etcdctl.run("lease", "grant", "6").split()[1]
        etcdctl.run("put", "short", "1", "--lease", lease)
        assert watching.read(6) == ["PUT", "short", "1", "DELETE", "short", ""]


def test_compaction(etcdctl: Etcdctl) -> None:
    etcdctl.run("put", "old", "1")
    revision = etcdctl.revision()
    etcdctl.run("put", "old", "2")
    assert etcdctl.run("compaction", str(revision + 1)) == f"compacted revision {revision + 1}\n"
    compacted = "Error: etcdserver: mvcc: required revision has been compacted\n"
    assert etcdctl.fail("compaction", str(revision + 1)) == compacted
    assert etcdctl.fail("get", "old", "--rev", str(revision)) == compacted
    assert etcdctl.run("get", "old", "--rev", str(revision + 1)) == "old\n2\n"
    future = "Error: etcdserver: mvcc: required revision is a future revision\n"
    assert etcdctl.fail("compaction", str(revision + 1_000_000)) == future
    assert etcdctl.fail("watch", "old", "--rev", str(revision)) == (
        "watch was canceled (etcdserver: mvcc: required revision has been compacted)\n"
        "Error: watch is canceled by the server\n"
    )


def test_lock_is_held_by_one_command(etcdctl: Etcdctl, tmp_path: Path) -> None:
    """The second command runs when the first one has ended, and each one knows its key and the revision of that."""
    with etcdctl.start("lock", "nightly") as first:
        (key,) = first.read(1)
        assert key.startswith("nightly/")
        with etcdctl.start("lock", "nightly", "sh", "--", "-c", "echo $ETCD_LOCK_KEY; exit 0") as second:
            eventually_in_thread(
                "the second one waits",
                lambda: len(etcdctl.run("get", "--prefix", "nightly/", "--keys-only").split()) == 2,
            )
            assert first.interrupt() == 0
            (next_key,) = second.read(1)
    assert next_key.startswith("nightly/")
    assert next_key != key


def test_election_has_one_winner(etcdctl: Etcdctl) -> None:
    with etcdctl.start("elect", "boss", "ann") as ann, etcdctl.start("elect", "--listen", "boss") as listener:
        key, value = ann.read(2)
        assert (key[:5], value) == ("boss/", "ann")
        assert listener.read(2) == [key, value]
        with etcdctl.start("elect", "boss", "bob") as bob:
            eventually_in_thread(
                "bob is a candidate",
                lambda: len(etcdctl.run("get", "--prefix", "boss/", "--keys-only").split()) == 2,
            )
            assert ann.interrupt() == 0
            key, value = bob.read(2)
            assert value == "bob"
            assert listener.read(2) == [key, value]
            assert bob.interrupt() == 0


def test_endpoints_and_members(etcdctl: Etcdctl, cluster: Cluster) -> None:
    endpoints = sorted(cluster.endpoints.split(","))
    eventually_in_thread(
        "all members are announced", lambda: all(map(etcdctl.run("member", "list").count, endpoints))
    )
    members = [line.split(", ") for line in etcdctl.run("member", "list").splitlines()]
    assert sorted(member[4] for member in members) == [f"http://{endpoint}" for endpoint in endpoints]
    assert {(member[1], member[5]) for member in members} == {("started", "false")}
    rows = [line.split(", ") for line in etcdctl.run("endpoint", "status").splitlines()]
    assert sorted(row[0] for row in rows) == endpoints
    assert {row[1] for row in rows} == {member[0] for member in members}
    assert sorted(row[4] for row in rows) == ["false", "false", "true"], "one of them is the leader"
    assert len({row[6] for row in rows}) == 1, "all of them know the same term"
    healthy = re.compile(r"http://(\S+) is healthy: successfully committed proposal: took = \S+")
    shown = etcdctl.run("endpoint", "health", "--cluster").splitlines()
    assert sorted(found[1] for line in shown if (found := healthy.fullmatch(line))) == endpoints
    assert etcdctl.run("alarm", "list") == ""
    defragmented = etcdctl.run("defrag").splitlines()
    assert sorted(defragmented) == [
        f"Finished defragmenting etcd member[{endpoint}]" for endpoint in endpoints
    ]


def test_work_continues_when_the_leader_is_killed(etcdctl: Etcdctl, cluster: Cluster) -> None:
    """A watch misses and repeats nothing, a lock stays with its holder, and the killed server comes back."""
    watch = ("watch", "--prefix", "day/", "--rev", str(etcdctl.revision() + 1))
    with etcdctl.start(*watch) as watching, etcdctl.start("lock", "held") as holder:
        (key,) = holder.read(1)
        etcdctl.run("put", "day/0", "0")
        assert watching.read(3) == ["PUT", "day/0", "0"]
        leader = cluster.wait_for_leader()
        cluster.kill(leader)
        for day in "123":
            eventually_in_thread("a key is written", partial(_put_once, etcdctl, f"day/{day}", day))
        cluster.start(leader)
        cluster.wait_until_served()
        etcdctl.run("put", "day/4", "4")
        assert watching.read(12) == [word for day in "1234" for word in ("PUT", f"day/{day}", day)]
        restarted = Etcdctl(cluster.endpoint(leader))
        assert restarted.run("get", "--prefix", "day/", "--print-value-only").split() == list("01234")
        assert restarted.run("get", "--prefix", "held/", "--keys-only").split() == [key]
        assert holder.interrupt() == 0
    assert etcdctl.run("get", "--prefix", "held/", "--keys-only") == ""


def _put_once(etcdctl: Etcdctl, key: str, value: str) -> bool:
    """Put a new key. A request that failed may have taken effect, so the next one checks this."""
    return etcdctl.succeeds("txn", stdin=f'version("{key}") = "0"\n\nput {key} {value}\n\n\n')
