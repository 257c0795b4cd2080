"""Tests of invalid requests at all interfaces.

Each one gets the exact error and appends nothing, and the next request succeeds.
"""

import asyncio
import logging
import re
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

import msgspec
import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.machinery.logs import events
from tests.machinery.nodes import QUICK, running
from totora import (
    Client,
    Entry,
    EntryTooLarge,
    Err,
    InvalidRequest,
    LogMismatch,
    Node,
    OutOfRange,
    Response,
    append_request,
)
from totora.facade.log_api import LogApi
from totora.raft.core.batch import HEADER_BYTES

pytestmark = pytest.mark.slow

ENTRY_MAX: Final = QUICK.entry_max_bytes
"""The maximum size of an entry. Batches have the same limit here, so a request above the limit needs two entries."""

LARGEST: Final = QUICK.batch_max_bytes - HEADER_BYTES - 4

type Call = Callable[[LogApi[str]], Awaitable[Any]]


@asynccontextmanager
async def apis(folder: Path) -> AsyncGenerator[dict[str, LogApi[str]]]:
    """Provide the leader of three nodes, a follower, and a client that is connected to the other follower."""
    nodes = free_addresses(3)
    async with running(nodes, folder) as started:
        await started[1].propose("first")
        leader = await eventually("one leads", lambda: started[1].status().leader)
        follower, other = (id for id in nodes if id != leader)
        async with Client({other: nodes[other]}, entry_type=str, settings=QUICK) as client:
            yield {"leader": started[leader], "follower": started[follower], "client": client}


def appends(entries: Any, **prev: Any) -> Call:
    return lambda api: api.append(entries, **prev)


def reads(start: Any, end: Any) -> Call:
    return lambda api: api.index_range(start, end)


def proposes(entry: Any) -> Call:
    return lambda api: api.propose(entry)


async def first_of(api: LogApi[str], start_index: int) -> object:
    return await anext(api.entries(start_index))


BAD: Final[list[tuple[str, Call, type[Exception], str]]] = [
    ("no entry", appends([]), InvalidRequest, "at least one entry"),
    ("text for entries", appends("text"), InvalidRequest, r"write \[entry\]"),
    ("bytes for entries", appends(b"bytes"), InvalidRequest, r"write \[entry\]"),
    ("a number for entries", appends(5), InvalidRequest, "entries is a sequence of entries, not int"),
    ("an entry of another type", appends(["fine", 7]), InvalidRequest, "an entry is of type int, not str"),
    ("None for an entry", appends([None]), InvalidRequest, "an entry is of type NoneType, not str"),
    ("a lone surrogate", appends(["\ud800"]), InvalidRequest, "an entry is not valid text"),
    ("an entry over the limit", appends(["x" * (ENTRY_MAX + 1)]), EntryTooLarge, "an entry of 262,145 bytes"),
    ("a request over the limit", appends(["x" * (ENTRY_MAX // 2)] * 2), EntryTooLarge, "a request of "),
    ("a byte too many", appends(["x" * (LARGEST + 1)]), EntryTooLarge, "a request of 262,145 bytes"),
    ("an index alone", appends(["a"], prev_log_index=1), InvalidRequest, "or neither"),
    ("a term alone", appends(["a"], prev_log_term=1), InvalidRequest, "or neither"),
    ("a negative index", appends(["a"], prev_log_index=-1, prev_log_term=0), InvalidRequest, "at least 0"),
    ("a negative term", appends(["a"], prev_log_index=1, prev_log_term=-1), InvalidRequest, "at least 0"),
    (
        "an index that no log has",
        appends(["a"], prev_log_index=1 << 63, prev_log_term=1),
        InvalidRequest,
        r"prev_log_index is a whole number, at least 0 and below 2\*\*63, not 9223372036854775808",
    ),
    (
        "a huge term",
        appends(["a"], prev_log_index=1, prev_log_term=1 << 80),
        InvalidRequest,
        "prev_log_term is a",
    ),
    (
        "a fraction",
        appends(["a"], prev_log_index=1.5, prev_log_term=1),
        InvalidRequest,
        "prev_log_index is a whole",
    ),
    ("a truth value", appends(["a"], prev_log_index=True, prev_log_term=1), InvalidRequest, "whole number"),
    (
        "a wrong condition",
        appends(["a"], prev_log_index=1, prev_log_term=1),
        LogMismatch,
        "the last entry is [0-9]+ of term",
    ),
    (
        "an entry to come",
        appends(["a"], prev_log_index=1_000_000, prev_log_term=9),
        LogMismatch,
        "the last entry is [0-9]+ of term",
    ),
    ("a range from 0", reads(0, 1), InvalidRequest, "the first index is at least 1"),
    (
        "a negative range",
        reads(-3, -1),
        InvalidRequest,
        "invalid range -3 to -1: the first index is at least 1",
    ),
    ("a reversed range", reads(3, 2), InvalidRequest, "invalid range 3 to 2"),
    ("a range beyond the log", reads(1, 1_000_000), OutOfRange, "the committed log holds indexes 1 to "),
    ("a range beyond every log", reads(1, 1 << 80), InvalidRequest, "end_index is a whole number"),
    ("a fraction of a range", reads(1, 2.5), InvalidRequest, "end_index is a whole number"),
    ("entries from 0", lambda api: first_of(api, 0), InvalidRequest, "the first index of the log is 1"),
    ("entries from below", lambda api: first_of(api, -1), InvalidRequest, "start_index is a whole number"),
    ("a single entry too large", proposes("x" * (ENTRY_MAX + 1)), EntryTooLarge, "an entry of"),
    ("a single entry of another type", proposes(7), InvalidRequest, "of type int, not str"),
]


def test_every_api_rejects_invalid_requests(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Valid requests are sent at the same time. The invalid ones stop no node and break no link."""
    caplog.set_level(logging.INFO, "totora")

    async def scenario() -> None:
        async with apis(tmp_path) as found:
            expected = ["first"]
            links_lost = events(caplog).count("link_lost")
            for where, api in found.items():
                for what, call, error, why in BAD:
                    good = [f"before {what}, {where}", f"behind {what}, {where}"]
                    before, wrong, behind = await asyncio.gather(
                        api.propose(good[0]), call(api), api.propose(good[1]), return_exceptions=True
                    )
                    assert type(wrong) is error, (what, where, wrong)
                    assert re.search(why, str(wrong)), (what, where, wrong)
                    assert isinstance(before, Entry), (what, where, before)
                    assert isinstance(behind, Entry), (what, where, behind)
                    expected += good
            assert [entry.value async for entry in found["leader"].entries()] == expected
            assert events(caplog).count("link_lost") == links_lost
            assert "peer_trouble" not in events(caplog)

    run(scenario())


def test_every_api_accepts_largest_request(tmp_path: Path) -> None:
    """The request has one large entry, or many entries with the same total size."""

    async def scenario() -> None:
        async with apis(tmp_path) as found:
            for api in found.values():
                for entries in (["x" * LARGEST], ["x" * ((LARGEST + 4) // 4 - 4)] * 4):
                    appended = await api.append(entries)
                    assert [entry.value for entry in appended] == entries

    run(scenario())


def test_entries_are_copied_at_call_time(tmp_path: Path) -> None:
    """The appended and returned entries are those at the time of the call."""

    async def scenario() -> None:
        async with apis(tmp_path) as found:
            for api in found.values():
                entries = ["a", "b"]
                appending = api.append(entries)
                await asyncio.sleep(0)
                entries.clear()
                appended = await appending
                assert [entry.value for entry in appended] == ["a", "b"]
                assert await api.index_range(appended[0].index, appended[1].index) == appended

    run(scenario())


def test_request_that_became_empty_is_refused(tmp_path: Path) -> None:
    """An empty batch would have an index in the log without an entry."""

    async def scenario() -> None:
        async with apis(tmp_path) as found:
            for api in found.values():
                entries = ["a"]
                request = append_request(entries)
                entries.clear()
                answers: list[Response[str]] = []
                api.submit(request, answers.append)
                (answer,) = answers
                assert isinstance(answer, Err)
                assert type(answer.error) is InvalidRequest
                await api.propose("the next one")

    run(scenario())


class Money(msgspec.Struct):
    """An entry type with a rule of its own."""

    amount: int

    def __post_init__(self) -> None:
        if self.amount < 0:
            raise ValueError("no debts")


@pytest.mark.parametrize("wrong", [7, None, {"amount": "much"}, {"amount": -1}, object(), [1]])
def test_entry_of_a_users_type_is_checked_before_it_is_appended(wrong: Any) -> None:
    """The entry is converted by msgspec, so the rules of its type apply. A dict is accepted if it can be converted."""
    nodes = free_addresses(1)

    async def scenario() -> None:
        async with Node(1, nodes, entry_type=Money, settings=QUICK, data_dir=":memory:") as node:
            with pytest.raises(InvalidRequest, match="an entry is not of type Money: "):
                await node.propose(wrong)
            with pytest.raises(InvalidRequest, match="an entry is not of type Money: "):
                await node.append([Money(1), wrong])
            entry = await node.propose(Money(5))
            assert [found async for found in node.entries()] == [entry]

    run(scenario())
