"""Each port has its own trust, and a restricted user cannot use the node's own port."""

import asyncio
import ssl

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.etcd.serving import ask
from tests.http.clients import connected
from tests.machinery import probe
from tests.machinery.certificates import Authority
from totora import (
    Client,
    ConfigurationError,
    Node,
    RaftError,
    Settings,
    Stale,
    Unavailable,
    tls_server_context,
)
from totora.etcd import Etcd
from totora.objects import Counter
from totora.raft.system.host_certificates import HostCheck
from totora.raft.system.tls import adjusted_pair

pytestmark = pytest.mark.slow

LONG = Settings(request_timeout_s=HANG_S)


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path / "ca")


def named(authority, name):
    context = authority.without_certificate()
    authority.ca.issue_cert(f"{name}.example", common_name=name).configure_cert(context)
    return context


async def enable_users(kv):
    async with kv.listen("127.0.0.1:0") as address:
        for path, body in (
            ("user/add", {"name": "root", "options": {"no_password": True}}),
            ("user/grant", {"user": "root", "role": "root"}),
            ("user/add", {"name": "app", "options": {"no_password": True}}),
            ("enable", {}),
        ):
            assert (await ask(address, f"/v3/auth/{path}", body))[0] == 200


REQUESTS = {
    "command": lambda client, counter: counter.add(1),
    "query": lambda client, counter: counter.get(),
    "log": lambda client, counter: client.index_range(1, 2),
    "stale log": lambda client, counter: client.index_range(1, 2, read=Stale(60)),
    "members": lambda client, counter: client.members.list(),
}


async def is_served(nodes, tls, request):
    async with Client(nodes, objects=[Etcd(), counter := Counter()], tls=tls, settings=LONG) as client:
        try:
            await REQUESTS[request](client, counter)
        except RaftError as error:
            assert "lacks the role root" in str(error)  # noqa: PT017
            return False
        return True


def test_own_port_refuses_restricted_users(authority):
    async def scenario():
        nodes, app = free_addresses(1), named(authority, "app")
        async with (
            Node(1, nodes, objects=[kv := Etcd(), Counter()], tls=authority.of_node(1), data_dir=":memory:"),
            Client(nodes, objects=[Etcd(), counter := Counter()], tls=app),
        ):
            await counter.add(1)
            await enable_users(kv)
            with pytest.raises(ConfigurationError, match="'app' lacks the role root"):
                await counter.get()
            for name in "app", "root", "no-user":
                tls = named(authority, name)
                for request in REQUESTS:
                    assert await is_served(nodes, tls, request) == (name != "app"), (name, request)

    run(scenario())


@pytest.mark.parametrize("name", ["app", "root"])
def test_own_port_decides_after_catching_up(authority, name):
    """The clients connect to a new member, whose empty store has no users."""

    async def scenario():
        nodes = free_addresses(2)
        first = Node(
            1, {1: nodes[1]}, objects=[kv := Etcd(), Counter()], tls=authority.of_node(1), data_dir=":memory:"
        )
        second = Node(
            2,
            nodes,
            objects=[Etcd(), Counter()],
            tls=authority.of_node(2),
            join=True,
            settings=LONG,
            data_dir=":memory:",
        )
        tls = named(authority, name)
        async with first, second:
            await enable_users(kv)
            # The member forwards requests to the leader, but applies nothing.
            probe.applier(second).suspend()
            await first.members.add(2, nodes[2], voter=False)
            await eventually("a leader", lambda: second.status().leader)
            answers = [asyncio.create_task(is_served({2: nodes[2]}, tls, each)) for each in REQUESTS]
            await eventually("waiting requests", lambda: probe.applier(second).calls.count >= len(REQUESTS))
            probe.applier(second).restored(0)
            assert set(await asyncio.gather(*answers)) == {name == "root"}

    run(scenario())


@pytest.mark.parametrize(("name", "answer"), [("app", "lacks the role root"), ("root", "not another member")])
def test_quarantined_node_accepts_repair_requests(authority, name, answer):
    async def scenario():
        nodes = free_addresses(1)
        async with Node(
            1, nodes, objects=[kv := Etcd()], tls=authority.of_node(1), data_dir=":memory:"
        ) as node:
            await enable_users(kv)
            probe.applier(node).gate.restrict(refusal="it is quarantined", is_held=False)
            with pytest.raises(RaftError, match=answer):
                async with Client(nodes, objects=[Etcd()], tls=named(authority, name)) as client:
                    await client.repair(1, source=2)

    run(scenario())


@pytest.mark.parametrize("has_authority", [False, True])
def test_client_certificates_are_optional(authority, has_authority):
    async def is_answered(address, tls):
        async with connected(address, tls) as (reader, writer):
            writer.write(b"GET /version HTTP/1.1\r\nhost: a\r\n\r\n")
            try:
                return b"200" in await reader.readline()
            except ssl.SSLError, ConnectionError:
                return False

    async def scenario():
        tls = tls_server_context(*authority.files("127.0.0.1"), authority.file if has_authority else None)
        async with (
            Node(1, free_addresses(1), objects=[kv := Etcd()], data_dir=":memory:"),
            kv.listen("127.0.0.1:0", tls=tls) as address,
        ):
            assert await is_answered(address, named(authority, "app"))
            assert await is_answered(address, authority.without_certificate()) != has_authority

    run(scenario())


@pytest.mark.parametrize("trusted", ["same", "intermediate", "other", "none"])
def test_own_port_refuses_guests_if_they_may_have_its_authority(authority, tmp_path, trusted):
    files = {
        "same": authority.file,
        "other": Authority(tmp_path / "other").file,
        "intermediate": tmp_path / "child.pem",
    }
    authority.ca.create_child_ca().cert_pem.write_to_path(files["intermediate"])
    port = tls_server_context(*authority.files("127.0.0.1"), files.get(trusted))
    guests = named(authority, "no-user"), authority.contexts("no-common-name")[1]

    async def scenario():
        nodes = free_addresses(1)
        async with (
            Node(1, nodes, objects=[kv := Etcd(), Counter()], tls=authority.of_node(1), data_dir=":memory:"),
            kv.listen("127.0.0.1:0", tls=port),
        ):
            assert await is_served(nodes, guests[0], "command"), "there are no users yet"
            await enable_users(kv)
            for request in REQUESTS:
                for tls in named(authority, "root"), authority.of_node(2)[1]:
                    assert await is_served(nodes, tls, request)
                for tls in guests:
                    assert await is_served(nodes, tls, request) == (trusted in ("other", "none"))

    run(scenario())


def test_guests_wait_until_the_node_knows_the_authority_of_etcds_clients(authority, tmp_path):
    def node(kv):
        return Node(1, nodes, objects=[kv], tls=authority.of_node(1), data_dir=tmp_path / "data")

    async def scenario():
        async with node(kv := Etcd()):
            await enable_users(kv)
        async with node(kv := Etcd()) as own, Client(nodes, tls=named(authority, "no-user")) as client:
            await own.read_index(timeout_s=HANG_S)
            with pytest.raises(Unavailable, match="lacks the role root"):
                await client.index_range(1, 2, timeout_s=1)
            async with kv.listen("127.0.0.1:0"):
                await client.index_range(1, 2, timeout_s=HANG_S)

    nodes = free_addresses(1)
    run(scenario())


@pytest.mark.parametrize(
    ("name", "allowed", "is_shared", "is_admitted"),
    [
        ("guest", (), True, False),
        (None, (), True, False),
        ("guest", (), False, True),
        ("root", (), True, True),
        ("127.0.0.1", (), True, True),
        ("peer", ("own", "peer"), True, True),
    ],
)
def test_certificate_for_a_host_does_not_make_a_guest_a_member(
    authority, tmp_path, name, allowed, is_shared, is_admitted
):
    def contexts(name):
        issued = authority.ca.issue_cert("127.0.0.1", common_name=name)
        issued.private_key_and_cert_chain_pem.write_to_path(path := tmp_path / f"{name}.pem")
        return adjusted_pair((path, path), (path, path), authority.file, HostCheck(allowed).apply_to)

    async def scenario():
        nodes = free_addresses(1)
        port = tls_server_context(*authority.files("127.0.0.1"), authority.file if is_shared else None)
        async with (
            Node(1, nodes, objects=[kv := Etcd(), Counter()], tls=contexts("own"), data_dir=":memory:"),
            kv.listen("127.0.0.1:0", tls=port),
        ):
            await enable_users(kv)
            assert await is_served(nodes, contexts(name)[1], "query") == is_admitted

    run(scenario())
