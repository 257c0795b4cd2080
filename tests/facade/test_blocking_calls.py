"""A blocking call of any machine is sent from its caller's thread, and behaves as it does on the event loop."""

import sys

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.facade.channels.pairs import LONG_TIMEOUTS
from totora import Client, Leased, Node, SqliteMachine
from totora.errors import CommandFailed, ConfigurationError, InvalidRequest, QueryFailed
from totora.facade import own_io
from totora.raft.api.portal import Portal
from totora.raft.client import lender

pytestmark = pytest.mark.slow

PYTHON_CALLS_MAX = 45


class Divider:
    def apply(self, number: int) -> int:
        return 12 // number

    def query(self, number: int) -> int:
        return 24 // number


class StoredDivider(Divider, SqliteMachine):
    pass


@pytest.fixture(params=[Divider, StoredDivider])
def client(request, tmp_path, monkeypatch):
    monkeypatch.setattr(own_io, "OWN_WAIT_NS", int(HANG_S * 1e9))
    monkeypatch.setattr(lender, "CHECK_NS", int(10 * HANG_S * 1e9))
    nodes = free_addresses(1)
    with (
        Node(1, nodes, machine=request.param(), data_dir=tmp_path, settings=LONG_TIMEOUTS),
        Client(nodes, machine=request.param, settings=LONG_TIMEOUTS) as client,
    ):
        lend(client)
        yield client


def lend(client):
    """Make calls until the next one can do its own I/O."""

    def is_lent():
        client.wait(client.apply, 1)
        loan = client._link.lender.loan
        return loan is not None and not loan.turn.steps

    eventually_in_thread("the connection is lent", is_lent)


def python_calls(function, *args):
    events, former = [], sys.getprofile()
    sys.setprofile(lambda _frame, event, _: events.append(event))
    try:
        function(*args)
    finally:
        sys.setprofile(former)
    return events.count("call")


def test_calls_stay_in_their_thread_and_are_short(client, monkeypatch):
    with monkeypatch.context() as patch:
        patch.delattr(Portal, "_start")
        assert client.wait(client.apply, 2, timeout_s=HANG_S) == 6
        assert client.wait(client.apply, 3, timeout_s=None, key=None) == 4
        assert client.wait(client.query, 2, read=Leased(), timeout_s=HANG_S) == 12
        for method in client.apply, client.query:
            # The minimum, because the garbage collector may run finalizers.
            assert min(python_calls(client.wait, method, 1) for _ in range(5)) <= PYTHON_CALLS_MAX


def test_errors_are_those_of_the_event_loop(client):
    for method, value, options, expected in [
        (client.apply, 0, {}, CommandFailed),
        (client.query, 0, {}, QueryFailed),
        (client.apply, "text", {}, InvalidRequest),
        (client.apply, 1, {"timeout_s": "soon"}, InvalidRequest),
        (client.apply, 1, {"key": "k"}, ConfigurationError),
        (client.apply, 1, {"read": Leased()}, TypeError),
        (client.query, 1, {"key": "k"}, TypeError),
    ]:
        lend(client)
        with pytest.raises(expected):
            client.wait(method, value, **options)


def test_requests_to_the_log_keep_their_order(client):
    start = client.wait(client.read_index) + 1
    lend(client)
    client.wait(client.apply, 2)
    client.propose(3)
    client.wait(client.apply, 4)
    client.wait(client.apply, command=5)
    assert [entry.value for entry in client.wait(client.index_range, start)][-4:] == [2, 3, 4, 5]


def test_replaced_method_runs(client, monkeypatch):
    apply = Client.apply
    monkeypatch.setattr(Client, "apply", lambda self, number: apply(self, 2 * number))
    assert client.wait(client.apply, 3) == 2
