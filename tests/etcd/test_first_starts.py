"""Members of `totora etcd` start where those of etcd do, and a member that has lost its data does not."""

import asyncio
import itertools
import os
import random
import socket
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from support.long_timeouts import TIMEOUTS
from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.cli.in_process import invoke
from tests.etcd.flags import flags_of
from tests.etcd.serving import ask
from tests.etcd.snapshot_files import exported, random_store
from totora import ConfigurationError, Node, Settings, Unavailable
from totora.cli.etcd import command, members
from totora.cli.etcd.configuration import translate
from totora.cli.etcd.flags import parse_url
from totora.cli.etcd.listening import with_chosen_ports
from totora.cli.etcd.members import find_members
from totora.cli.support.exits import Failed, Unusable
from totora.offline import restoring
from totora.raft.storage.file_names import is_of_a_node

pytestmark = pytest.mark.slow

SETTINGS = Settings(**TIMEOUTS | {"request_timeout_s": HANG_S})
OF_TOOLS = (
    "config",
    "name",
    ".gitkeep",
    "etcd.log",
    "snapshot.db",
    "tombstone",
    "20240102030405.db",
    "snapshots/a",
)


@pytest.fixture(autouse=True)
def empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("totora.cli.etcd.configuration.Settings", lambda: SETTINGS)
    monkeypatch.setattr(members, "LOOK_S", HANG_S)  # A member that answers late would count as not running.
    # The members are asked from a thread, which cannot handle signals.
    monkeypatch.setattr("totora.cli.etcd.members.run", lambda ask, *_, **__: asyncio.run(ask()))


def free_urls(count):
    return [f"http://{host}:{port}" for host, port in free_addresses(count).values()]


def words_of(name, peers, state):
    """peers: the URLs by name."""
    own, listed = ",".join(peers[name]), ",".join(f"{each}={url}" for each in peers for url in peers[each])
    return (
        f"--name {name} --listen-peer-urls {own} --initial-advertise-peer-urls {own} "
        f"--initial-cluster {listed} --initial-cluster-state {state} --listen-client-urls http://127.0.0.1:0"
    )


@asynccontextmanager
async def started(words):
    """Run a member in this process. Gives its node, and its address for clients."""
    with with_chosen_ports(flags_of(words)) as flags:
        configuration = translate(flags)
        members = await asyncio.to_thread(find_members, flags, None)
        async with command.running_member(flags, configuration, members) as node:
            yield node, configuration.ports[0].address


async def found(stack, peers, names):
    """Start these founders, and return the first when the cluster runs."""
    first, *_ = [await stack.enter_async_context(started(words_of(name, peers, "new"))) for name in names]
    await first[0].members.list()
    return first


async def until_listed(address, field, expected):
    async with asyncio.timeout(HANG_S):
        while True:
            _, answer = await ask(address, "/v3/cluster/member/list", {})
            if [each.get(field) for each in answer.get("members", ())] == expected:
                return
            await asyncio.sleep(0.05)


def has_joined(node):
    own = [each for each in node.membership().members if each.store_id == node.status().store_id]
    return [each.role for each in own] == ["voter"] and node.status().cluster_id is not None


def leave_files(folder, *more):
    for name in (*OF_TOOLS, *more):
        Path(folder, name).parent.mkdir(parents=True, exist_ok=True)
        Path(folder, name).write_text(name)


def has_files(folder):
    return all(Path(folder, name).read_text() == name for name in OF_TOOLS)


@pytest.mark.parametrize("state", ["new", "existing"])
@pytest.mark.parametrize("kind", ["founder", "founder after a change", "added"])
@pytest.mark.usefixtures("founded_by_a_majority")
def test_member_joins_once_with_each_state(kind, state):
    """The name of an added member comes first, so that the order of names gives the ID of another one."""

    async def scenario():
        urls = free_urls(8)
        peers = {"b": urls[0:2], "c": urls[2:4], "d": urls[4:6]}
        name = "a" if kind == "added" else "d"
        async with AsyncExitStack() as stack:
            _, address = await found(stack, peers, "bcd" if kind == "added" else "bc")
            if kind != "founder":
                peers["a"] = urls[6:]
                assert (await ask(address, "/v3/cluster/member/add", {"peerURLs": peers["a"]}))[0] == 200
            leave_files(f"{name}.etcd")
            async with started(words_of(name, peers, state)) as (node, _):
                await eventually("the member votes", lambda: has_joined(node))
                assert node.status().id == "bcda".index(name) + 1
                await node.members.list()
            assert has_files(f"{name}.etcd")
            os.rename(f"{name}.etcd", "lost")
            leave_files(f"{name}.etcd")
            with pytest.raises(Failed, match="was started before with another data directory"):
                await stack.enter_async_context(started(words_of(name, peers, state)))

    run(scenario())


@pytest.mark.parametrize("state", ["new", "existing"])
def test_member_that_was_not_added_stores_nothing(state):
    async def scenario():
        own, other = free_urls(2)
        async with AsyncExitStack() as stack:
            await found(stack, {"b": [other]}, "b")
            with pytest.raises(Failed, match="first run etcdctl member add"):
                await stack.enter_async_context(started(words_of("a", {"a": [own], "b": [other]}, state)))

    run(scenario())
    assert not Path("a.etcd").exists()


def test_member_with_a_wrong_first_start_says_what_to_do(monkeypatch, caplog):
    monkeypatch.setattr(command, "JOIN_S", 0.01)

    async def scenario():
        peers = dict(zip("ab", ([url] for url in free_urls(2)), strict=True))
        async with started(words_of("a", peers, "new")):
            pass
        async with started(words_of("a", peers, "existing")):
            await eventually("the advice", lambda: "empty a.etcd" in caplog.text)

    run(scenario())


def test_all_peer_urls_are_listed():
    async def scenario():
        urls = sorted(free_urls(8))
        peers = {"a": urls[0:2], "b": urls[2:3]}
        async with AsyncExitStack() as stack:
            node, address = await found(stack, peers, "ab")

            async def listed(method, **body):
                _, answer = await ask(address, f"/v3/cluster/member/{method}", body)
                return answer.get("message") or [each["peerURLs"] for each in answer["members"]]

            await until_listed(address, "peerURLs", list(peers.values()))
            assert (await listed("add", peerURLs=[urls[4], urls[3]]))[2] == urls[3:5]
            for wanted in (urls[4:7], urls[4:5], urls[5:7]):
                assert (await listed("update", ID=3, peerURLs=wanted))[2] == wanted
                assert (await listed("list"))[2] == wanted
            for taken in urls[1], urls[6]:
                assert "already exists" in await listed("add", peerURLs=[urls[7], taken])
            assert "are invalid" in await listed("add", peerURLs=[urls[7], "http://127.0.0.1"])
            await node.members.add(3, ("127.0.0.1", int(urls[3].rpartition(":")[2])), voter=False)
            assert (await listed("list", linearizable=True))[2] == [urls[3]]
            await listed("add", peerURLs=urls[7:])
            assert [each.id for each in node.membership().members] == [1, 2, 3, 4]

    run(scenario())


def test_each_file_of_a_node_shows_that_data_was_lost():
    async def scenario():
        words = words_of("a", {"a": free_urls(1)}, "new")
        async with started(words) as (node, address):
            await ask(address, "/v3/kv/put", {"key": "YQ=="})
            await node.snapshot()
        names = set(os.listdir("a.etcd")) - {"LOCK", "IDENTITY"}
        assert len(names) > 2
        assert all(map(is_of_a_node, names))
        for number, name in enumerate({*names, "IDENTITY.bak", "AUDIT", "member"}):
            leave_files(str(number), name)
            with pytest.raises(ConfigurationError, match=f"holds {name} but no IDENTITY|directory of etcd"):
                async with started(f"{words} --data-dir {number}"):
                    pass

    run(scenario())


def test_other_nodes_need_an_empty_directory():
    async def scenario():
        leave_files("data")
        with pytest.raises(ConfigurationError, match="but no IDENTITY"):
            await Node(1, free_addresses(1), entry_type=str, data_dir="data").start()

    run(scenario())


@pytest.mark.parametrize("fails", [False, True])
def test_restore_keeps_the_files_of_tools(fails, monkeypatch):
    def fail(disk, identity):
        write(disk, identity)
        raise OSError("the disk has failed")

    write = restoring._write
    if fails:
        monkeypatch.setattr(restoring, "_write", fail)
    Path("etcd.db").write_bytes(exported(random_store(random.Random(1), 5)))
    leave_files("data")
    assert (invoke("restore", "etcd.db", "--data-dir", "data").exit_code != 0) == fails
    assert has_files("data")
    assert Path("data/IDENTITY").exists() != fails


def test_empty_store_reports_no_zero():
    """etcdctl divides by the size, and JSON omits a field that is 0."""

    async def scenario():
        async with started(words_of("a", {"a": free_urls(1)}, "new")) as (_, address):
            await ask(address, "/v3/kv/range", {"key": "YQ=="})
            for call, fields in (
                ("status", "dbSize dbSizeInUse dbSizeQuota leader raftIndex raftTerm raftAppliedIndex"),
                ("hash", "hash"),
                ("hashkv", "hash"),
            ):
                _, answer = await ask(address, f"/v3/maintenance/{call}", {})
                assert [name for name in fields.split() if not int(answer.get(name, 0))] == []

    run(scenario())


ANY = "http://127.0.0.1:0"


@pytest.mark.parametrize(
    "more",
    [
        "",
        f"--advertise-client-urls {ANY} --listen-metrics-urls {ANY}",
        f"--initial-advertise-peer-urls {ANY} --initial-cluster default={ANY}",
        "--listen-peer-urls http://localhost:00 --listen-client-urls http://127.0.0.1:",
    ],
)
def test_port_0_is_a_free_port(more):
    words = f"--listen-client-urls {ANY} --listen-peer-urls {ANY} {more}"

    async def scenario():
        for _ in range(2):
            async with started(words) as (node, client):
                await until_listed(client, "clientURLs", [[f"http://127.0.0.1:{client[1]}"]])
                assert node.address[1]

    run(scenario())


LISTENING = "listen-client-urls", "listen-client-http-urls", "listen-metrics-urls", "listen-peer-urls"


@pytest.mark.parametrize(("first", "second"), list(itertools.combinations_with_replacement(LISTENING, 2)))
@pytest.mark.parametrize(
    "urls",
    [
        ("http://127.0.0.1:9", "https://127.0.0.1:9"),
        ("http://0.0.0.0:9", "http://127.0.0.1:9"),
        ("http://[::]:9", "http://127.0.0.1:9"),
        ("http://127.0.0.1:9", "http://localhost:9"),
    ],
)
def test_conflict_of_own_urls_names_both(first, second, urls):
    words = f"--{first} {','.join(urls)}" if first == second else f"--{first} {urls[0]} --{second} {urls[1]}"
    if first == second == "listen-peer-urls" and "localhost" in urls[1]:
        translate(flags_of(words))  # One listener opens these, and each address only once.
        return
    with pytest.raises(Unusable) as refused:
        translate(flags_of(words))
    assert all(part in str(refused.value) for part in (*urls, first, second))


def test_one_port_on_different_hosts_is_no_conflict():
    urls = "http://127.0.0.1:9,http://127.0.0.2:9,http://[::1]:9"
    assert len(translate(flags_of(f"--listen-client-urls {urls}")).ports) == 3


@pytest.mark.parametrize(
    ("name", "value", "same_as"),
    [
        *(
            ("log-level", change_case(level), level)
            for level in ("debug", "info", "warn", "error", "panic", "fatal")
            for change_case in (str.upper, str.title)
        ),
        ("log-level", "DPanic", "panic"),
        ("log-level", "warning", "warn"),
        ("listen-client-urls", "HTTP://me@127.0.0.1:09?a#b", "http://127.0.0.1:9"),
        ("bcrypt-cost", "0", "10"),
        ("bcrypt-cost", "32", "10"),
        ("auth-token-ttl", str(1 << 40), "10000000"),
        ("auto-compaction-retention", "+2", "2h"),
    ],
)
def test_values_are_read_as_etcd_reads_them(name, value, same_as):
    Path("a.yml").write_text(f"{name}: '{value}'")
    variable = {f"ETCD_{name.upper().replace('-', '_')}": value}
    for flags in flags_of(f"'--{name}={value}'"), flags_of(**variable), flags_of("--config-file a.yml"):
        assert translate(flags) == translate(flags_of(f"--{name}={same_as}"))


def doubling(line):
    return "k0: &k0 {a: b}\n" + "".join(line.format(n=n + 1, last=f"*k{n}") + "\n" for n in range(40))


@pytest.mark.parametrize(
    "text",
    [
        doubling("k{n}: &k{n} {{<<: [{last}, {last}]}}"),
        doubling("k{n}: &k{n} {{<<: {last}, <<: {last}}}"),
        doubling("k{n}: &k{n} [{last}, {last}]"),
        doubling("k{n}: &k{n} {{? {last} : {last}}}"),
        f"a: &a {'x' * 10_000}\nname: [{'*a,' * 200}]",
        "name: &a [*a]",
        "&a {<<: *a}",
    ],
    ids=["merged list", "merged twice", "lists", "keys", "long text", "cycle", "merged cycle"],
)
def test_aliases_have_a_budget(text):
    Path("a.yml").write_text(text)
    with pytest.raises(Unusable, match=r"the aliases in a\.yml expand"):
        flags_of("--config-file a.yml")


def test_refusal_of_a_founder_names_the_other_state(monkeypatch):
    def unanswered(*_, **__):
        raise Unavailable("no leader")

    monkeypatch.setattr(members, "_ask", unanswered)
    peers = dict(zip("ab", ([url] for url in free_urls(2)), strict=True))

    async def scenario():
        with pytest.raises(Failed, match="can use the state `new`"):
            async with started(words_of("a", peers, "existing")):
                pass

    run(scenario())


@pytest.mark.slow
def test_failed_first_start_decides_no_address():
    async def scenario():
        wrong, right = ({"a": [a], "b": [b]} for a, b in (urls[:2], urls[2:]))
        for name, (url,) in wrong.items():
            address = parse_url(url).address
            with socket.create_server(address), pytest.raises(ConfigurationError, match="cannot listen"):
                async with started(words_of(name, wrong, "new")):
                    pass
        assert not find_members(flags_of(words_of("a", right, "new")), None).join
        async with started(words_of("a", right, "new")) as (node, _), started(words_of("b", right, "new")):
            stored = (await node.members.list()).members
            assert [f"http://{each.host}:{each.port}" for each in stored] == urls[2:]
        # Like etcd, a member with a log ignores --initial-cluster.
        assert find_members(flags_of(words_of("a", right, "new")), None).join

    urls = free_urls(4)
    run(scenario())
