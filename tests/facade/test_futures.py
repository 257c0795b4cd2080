"""Tests that each request returns a future and is sent at once, and that invalid requests return one, too."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, run
from tests.machinery.callers import KINDS, open_api
from tests.machinery.nodes import QUICK
from totora import Client, EntryTooLarge, InvalidRequest, Node, NodeStopped, RaftError
from totora.facade.log_api import LogApi

Ask = Callable[[LogApi[bytes]], "asyncio.Future[Any]"]


@KINDS
def test_requests_are_sent_eagerly_in_call_order(kind: str) -> None:
    async def scenario() -> None:
        async with open_api(kind) as api:
            one_by_one = [api.propose(b"%d" % n) for n in range(500)]
            together = api.append([b"a", b"b"])
            long_timeouts = [api.propose(b"patient", timeout_s=HANG_S) for _ in range(3)]
            last = await api.propose(b"last")
            entries = [
                *await asyncio.gather(*one_by_one),
                *await together,
                *await asyncio.gather(*long_timeouts),
                last,
            ]
            first = entries[0].index
            assert [entry.index for entry in entries] == list(range(first, first + 506))
            assert await api.index_range(first, last.index) == entries

    run(scenario())


@KINDS
def test_cancel_does_not_withdraw_request(kind: str) -> None:
    async def scenario() -> None:
        async with open_api(kind) as api:
            given_up = api.propose(b"given up")
            given_up.cancel()
            read = api.index_range(1, 1)
            read.cancel()
            last = await api.propose(b"last")
            (entry, _) = await api.index_range(last.index - 1, last.index)
            assert entry.value == b"given up"
            assert given_up.cancelled()
            assert read.cancelled()

    run(scenario())


WRONG: dict[str, tuple[Ask, type[RaftError]]] = {
    "an entry of another type": (lambda api: api.propose("text"), InvalidRequest),  # type: ignore[arg-type]
    "one of them": (lambda api: api.append([b"a", 5]), InvalidRequest),  # type: ignore[list-item]
    "no entries": (lambda api: api.append([]), InvalidRequest),
    "half a condition": (lambda api: api.append([b"a"], prev_log_index=1), InvalidRequest),
    "an entry too large": (lambda api: api.propose(bytes(2 << 20)), EntryTooLarge),
    "too large, with a deadline": (lambda api: api.propose(bytes(2 << 20), timeout_s=1), EntryTooLarge),
    "a range that begins nowhere": (lambda api: api.index_range(0, 5), InvalidRequest),
    "a range without a number": (lambda api: api.index_range(None, 5), InvalidRequest),  # type: ignore[arg-type]
}


@KINDS
def test_invalid_request_fails_its_future(kind: str) -> None:
    async def scenario() -> None:
        async with open_api(kind) as api:
            for ask, error in WRONG.values():
                asked = ask(api)
                with pytest.raises(error):
                    await asked

    run(scenario())


@pytest.mark.parametrize("ask", [ask for ask, _ in WRONG.values()], ids=list(WRONG))
def test_future_fails_when_not_running(ask: Ask) -> None:
    async def scenario() -> None:
        nodes = {1: ("127.0.0.1", 1)}
        for api in (Node(1, nodes, entry_type=bytes, data_dir=":memory:"), Client(nodes, entry_type=bytes)):
            asked = ask(api)
            with pytest.raises((NodeStopped, InvalidRequest, EntryTooLarge)):
                await asked

    run(scenario())


def test_failed_requests_get_separate_exceptions() -> None:
    """Otherwise, notes and tracebacks of one caller would appear in the errors of another one."""

    async def scenario() -> None:
        alone = {1: free_addresses(1)[1], 2: ("127.0.0.1", 1)}
        settings = replace(QUICK, request_timeout_s=0.1)
        async with Node(1, alone, entry_type=bytes, settings=settings, data_dir=":memory:") as node:
            asked: list[asyncio.Future[Any]] = [
                node.propose(b"a"),
                node.propose(b"b"),
                node.index_range(1, 1),
                node.index_range(1, 1),
            ]
            errors = await asyncio.gather(*asked, return_exceptions=True)
            assert all(isinstance(error, RaftError) for error in errors)
            assert len({id(error) for error in errors}) == len(errors)

    run(scenario())
