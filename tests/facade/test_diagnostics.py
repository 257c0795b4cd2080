"""Failures and objects explain themselves."""

import asyncio
import warnings
from dataclasses import dataclass
from typing import NamedTuple

import msgspec
import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, run
from tests.machinery.callers import KINDS, open_api
from tests.machinery.nodes import QUICK
from totora import AppendRequest, Client, ConfigurationError, InvalidRequest, Node, RaftNode, append_request
from totora.sim import Cluster


class Failing:
    def apply(self, _: int) -> None:
        raise MemoryError

    def query(self, _: None) -> None:
        pass


def test_embedded_node_logs_the_traceback_of_its_failure(caplog):
    async def scenario():
        async with Node(
            1, free_addresses(1), machine=Failing(), settings=QUICK, cancel_on_stop=False, data_dir=":memory:"
        ) as node:
            await asyncio.gather(node.apply(1, timeout_s=HANG_S), node.stopped(), return_exceptions=True)

    run(scenario())
    (record,) = (each for each in caplog.records if getattr(each, "event", None) == "failed")
    assert "in apply\n    raise MemoryError" in caplog.handler.format(record)


@pytest.mark.slow
def test_simulated_node_shows_the_class_and_the_traceback_of_its_failure():
    class Forgetful(Failing):
        def apply(self, _: str) -> None:
            pass

        def snapshot(self):
            return [b""]

        def restore(self, parts):
            raise KeyError("total")

    with Cluster(3, machine=Forgetful) as cluster:
        cluster.start().leader()
        cluster.stop(3)
        for _ in range(4):
            cluster.apply("x" * 100_000)
            for id in 1, 2:
                cluster.call(lambda node: node.snapshot(), at=id)
        with pytest.raises(AssertionError, match="node 3 stopped by itself: KeyError: 'total'") as raised:
            cluster.start(3).advance(5)
    assert isinstance(raised.value.__cause__, KeyError)
    (fields,) = (fields for *_, event, fields in cluster.world.log if event == "failed")
    assert 'raise KeyError("total")' in fields["traceback"]


def test_node_and_client_show_their_addresses_and_their_state():
    addresses = free_addresses(1)
    address = "{}:{}".format(*addresses[1])
    node, client = Node(1, addresses, entry_type=str, settings=QUICK, data_dir=":memory:"), Client(addresses)

    def expect(state):
        assert repr(node) == f"<Node 1 at {address}, {state}>"
        assert repr(client) == f"<Client of 1={address}, {state}>"

    expect("not started")
    with node, client:
        expect("running")
    expect("stopped")


@pytest.mark.parametrize("kind", [Node, Client])
def test_repr_works_in_the_traceback_of_a_constructor(kind):
    assert kind.__name__ in repr(kind.__new__(kind))


def test_channels_show_their_node_and_its_state():
    requests, responses = RaftNode.start(
        1, free_addresses(1), entry_type=str, settings=QUICK, data_dir=":memory:"
    )
    with requests:
        assert repr((requests, responses)) == "(<Requests of node 1, open>, <Responses of node 1, open>)"
    assert not list(responses)
    assert repr((requests, responses)) == "(<Requests of node 1, stopped>, <Responses of node 1, stopped>)"


@KINDS
def test_create_task_says_that_the_request_was_sent(kind):
    async def scenario():
        async with open_api(kind) as api:
            future = api.propose(b"sent")
            with pytest.raises(
                TypeError, match=r"already sent.*create_task\(node\.run\(node\.apply, command\)\)"
            ):
                await asyncio.create_task(future)
            assert (await future).value == b"sent"
            assert "finished" in repr(future)
            assert (await asyncio.create_task(api.run(api.propose, b"advised"))).value == b"advised"

    run(scenario())


@pytest.mark.parametrize("condition", [(0, 0), (3, 1), (None, None)])
def test_append_request_in_the_order_of_the_paper_names_the_right_call(condition):
    with pytest.raises(InvalidRequest, match=r"append_request\(prev_log_index, prev_log_term, entries\)"):
        AppendRequest(*condition, ["a"])
    assert append_request(*condition, ["a"]) == AppendRequest(["a"], *condition)


@dataclass
class Buy:
    count: int


@dataclass
class Sell:
    count: int


class Tagged(msgspec.Struct, tag=True):
    count: int


class OtherTagged(Tagged):
    pass


class Pair(NamedTuple):
    count: int


class OtherPair(NamedTuple):
    count: int


@pytest.mark.slow
@pytest.mark.parametrize("place", ["command", "result", "query"])
@pytest.mark.parametrize("union", [Buy | Sell, list[Buy | Sell], Buy | Tagged, Pair | OtherPair])
def test_refused_union_of_records_names_its_remedy(union, place):
    def create(hint):
        command, result, question = (
            hint if place == each else int for each in ("command", "result", "query")
        )

        class Machine:
            def apply(self, _: command) -> result: ...
            def query(self, _: question) -> int: ...

        with warnings.catch_warnings(action="error"):
            Node(1, "1=127.0.0.1:1", machine=Machine(), data_dir=":memory:")

    with pytest.raises((ConfigurationError, RuntimeWarning), match=r"msgspec\.Struct, tag=True"):
        create(union)
    create(Tagged | OtherTagged)
