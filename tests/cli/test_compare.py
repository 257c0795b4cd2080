"""Tests `totora compare` with real nodes in this process."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, contextmanager
from threading import Event

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, run
from tests.cli.in_process import invoke
from tests.machinery.nodes import QUICK
from tests.state.stored.ledgers import SavedLedger
from totora import Client, Node, Unavailable

pytestmark = pytest.mark.slow


class Labelled(SavedLedger):
    label = b"same"

    def content(self):
        return iter([("labels", self.label)])


@contextmanager
def running(machines):
    """Run the nodes in another thread, because a command handles signals in the main one. Yields the value of `--nodes`."""
    addresses = free_addresses(len(machines))
    is_ready = Event()
    may_stop = Event()

    async def serve():
        async with AsyncExitStack() as stack:
            nodes = [
                Node(id, addresses, machine=machines[id], settings=QUICK, data_dir=":memory:")
                for id in addresses
            ]
            for node in nodes:
                await stack.enter_async_context(node)
            for node in nodes:
                await node.apply("a")
            is_ready.set()
            await asyncio.to_thread(may_stop.wait)

    with ThreadPoolExecutor(1) as thread:
        serving = thread.submit(run, serve())
        try:
            assert is_ready.wait(HANG_S)
            yield ",".join(f"{id}={host}:{port}" for id, (host, port) in addresses.items())
        finally:
            may_stop.set()
            serving.result()


def test_compare_succeeds_until_a_member_differs():
    machines = {id: Labelled() for id in (1, 2, 3)}
    with running(machines) as node_list:
        as_text = invoke("compare", "--nodes", node_list)
        assert (as_text.exit_code, as_text.stdout) == (0, "all members have the same state\n")
        as_json = invoke("compare", "--nodes", node_list, "--json")
        assert (as_json.exit_code, json.loads(as_json.stdout)) == (0, {"difference": None})
        machines[2].label = b"other"
        failed = invoke("compare", "--nodes", node_list, "--json")
        assert failed.exit_code == 1
        assert "node 2 differs from a majority" in json.loads(failed.stdout)["difference"]


class Slow(SavedLedger):
    """While `may_read` is clear, a comparison cannot read the state."""

    may_read = Event()

    def content(self):
        self.may_read.wait(HANG_S)
        return iter([("labels", b"same")])


def test_comparison_that_takes_too_long_names_the_option():
    Slow.may_read.set()
    with running({id: Slow() for id in (1, 2, 3)}) as node_list:
        Slow.may_read.clear()
        try:
            failed = invoke("compare", "--nodes", node_list, "--timeout", "2")
        finally:
            Slow.may_read.set()
    assert failed.exit_code == 1
    assert "raise --timeout" in failed.stderr


def test_finalize_whose_comparison_takes_too_long_names_the_option(monkeypatch):
    async def give_up(*_, **__):
        raise Unavailable("a large state needs a longer timeout")

    monkeypatch.setattr(Client, "finalize", give_up)
    with running({1: Labelled()}) as node_list:
        failed = invoke("finalize", "--nodes", node_list)
    assert failed.exit_code == 1
    assert "raise --timeout" in failed.stderr
