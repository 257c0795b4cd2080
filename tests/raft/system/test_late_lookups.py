"""Lookups that succeed only after their callers have given up, as they do while the first name server is down."""

import socket
import threading
import time
from dataclasses import replace

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually, run
from tests.cli.in_process import invoke
from tests.machinery.certificates import Authority
from tests.machinery.nodes import QUICK
from totora import Client, Node
from totora.raft.system import network, resolving
from totora.raft.system.host_certificates import host_contexts
from totora.raft.system.resolving import look_up

HERE = "127.0.0.1"


class Names:
    """Replaces DNS. Each name that ends in `.test` resolves to `host` after `delay_s`, or fails if that is None."""

    def __init__(self):
        self.host, self.delay_s = HERE, 0.3
        self._real = socket.getaddrinfo

    def __call__(self, name, *rest):
        if not name.endswith(".test"):
            return self._real(name, *rest)
        host = self.host
        time.sleep(self.delay_s)
        if host is None:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return self._real(host, *rest)

    def name_of(self, *_):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")


@pytest.fixture
def names(monkeypatch):
    names = Names()
    monkeypatch.setattr(socket, "getaddrinfo", names)
    monkeypatch.setattr(socket, "getnameinfo", names.name_of)
    monkeypatch.setattr(resolving, "_late_answers", {}, raising=False)
    yield names
    run(eventually("the last lookups end", lambda: not resolving._pending))


async def host_of(name):
    """Return the answer for a name, once the lookup that this begins has ended."""
    try:
        return (await look_up((name, 1), socket.SOCK_STREAM))[0][4][0]
    except OSError:
        return None
    finally:
        await eventually("the lookup ends", lambda: not resolving._pending)


@pytest.mark.parametrize("host", ["127.0.0.2", None], ids=["moved", "removed"])
def test_late_answer_serves_until_the_next_lookup_ends(names, host):
    async def scenario():
        assert await host_of("db.test") == HERE
        names.host, names.delay_s = host, 0
        assert [await host_of("db.test"), await host_of("db.test")] == [HERE, host]

    run(scenario())


@pytest.mark.parametrize(("limit", "value"), [("KEPT_S", 0), ("LATE_ANSWERS_MAX", 1), ("LATE_S", HANG_S)])
def test_old_surplus_and_quick_answers_are_not_kept(names, limit, value, monkeypatch):
    monkeypatch.setattr(resolving, limit, value)

    async def scenario():
        await host_of("db.test")
        await host_of("other.test")
        names.host, names.delay_s = "127.0.0.2", 0
        assert await host_of("db.test") == "127.0.0.2"

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("others", [[HERE], ["a.test"], [HERE, HERE, "a.test"]])
def test_command_waits_for_slow_names_but_not_for_one_that_hangs(names, others, monkeypatch):
    may_end = threading.Event()

    def hang_for_one(name, *rest):
        if name == "lost.test":
            may_end.wait(HANG_S)
        return names(name, *rest)

    async def scenario():
        await resolving.wait_for_names([(host, 1) for host in ["lost.test", *others]], 2 * HANG_S)
        assert [arguments[0] for _, arguments in resolving._pending] == ["lost.test"]
        may_end.set()
        await eventually("the lookup ends", lambda: not resolving._pending)

    monkeypatch.setattr(socket, "getaddrinfo", hang_for_one)
    monkeypatch.setattr(resolving, "SECOND_SERVER_S", 2.0)
    run(scenario())


def named(addresses):
    return {id: (f"host{id}.test", port) for id, (_, port) in addresses.items()}


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["tcp", "udp", "host certificates"])
def test_nodes_connect_although_each_lookup_outlasts_an_attempt(names, kind, tmp_path, monkeypatch):
    # After this pause, no attempt can share the lookup of the previous one.
    monkeypatch.setattr("totora.raft.links.tcp.BACKOFF_MIN_NS", 1_000_000_000)
    names.delay_s, addresses, authority = 0.6, free_addresses(2), Authority(tmp_path / "ca")
    settings = replace(QUICK, handshake_timeout_s=0.5, transport="udp" if kind == "udp" else "tcp")

    def node(id):
        security = {"insecure_plaintext": True}
        if kind == "host certificates":
            security = {"tls": host_contexts(*authority.files(f"host{id}.test"), authority.file)}
        options = {"entry_type": str, "data_dir": ":memory:", "settings": settings, "bind": addresses[id]}
        return Node(id, named(addresses), **options, **security)

    async def scenario():
        async with node(1) as first, node(2):
            assert (await first.propose("a", timeout_s=HANG_S)).value == "a"

    run(scenario())


@pytest.mark.slow
def test_single_request_may_use_its_timeout_for_the_lookup(names, monkeypatch):
    monkeypatch.setattr(network, "CONNECT_TIMEOUT_S", 1.0)
    names.delay_s, addresses = 1.2, free_addresses(1)

    async def scenario():
        async with (
            Node(1, addresses, entry_type=str, data_dir=":memory:"),
            Client(named(addresses), entry_type=str, insecure_plaintext=True) as client,
        ):
            assert getattr((await client.statuses(timeout_s=HANG_S))[1], "id", None) == 1

    run(scenario())


@pytest.mark.slow
def test_host_check_waits_longer_than_a_handshake(names, tmp_path, monkeypatch):
    """The node must resolve the name in the certificate of a client that makes only one attempt."""
    monkeypatch.setattr(network, "HANDSHAKE_TIMEOUT_S", 1.0)
    names.delay_s, addresses, authority = 1.2, free_addresses(1), Authority(tmp_path / "ca")
    own, other = (host_contexts(*authority.files(name), authority.file) for name in (HERE, "admin.test"))

    async def scenario():
        async with (
            Node(1, addresses, entry_type=str, data_dir=":memory:", tls=own),
            Client(addresses, entry_type=str, tls=other[1]) as client,
        ):
            assert getattr((await client.statuses(timeout_s=HANG_S))[1], "id", None) == 1

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "delay_s", "code"),
    [("status", 2.2, 0), ("status --timeout 0.2", 2.2, 1), ("members list", 5.1, 0), ("log", 5.1, 0)],
)
def test_default_timeout_of_a_command_begins_after_the_lookups(names, words, delay_s, code):
    names.delay_s, addresses = delay_s, free_addresses(1)
    nodes = f"1=host1.test:{addresses[1][1]}"

    with Node(1, addresses, entry_type=str, data_dir=":memory:"):
        ended = invoke(*words.split(), "--nodes", nodes, "--insecure-plaintext")
    assert ended.exit_code == code, ended.output
