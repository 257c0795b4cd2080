"""Tests with the usual fixtures of pytest-asyncio; `test_pytest_asyncio` knows which of them fail, and how."""

import asyncio
from collections.abc import AsyncGenerator, Generator

import pytest
import pytest_asyncio

from support.ports import free_addresses
from totora import Node


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def of_module() -> AsyncGenerator[Node[str]]:
    async with Node(1, free_addresses(1), entry_type=str, data_dir=":memory:") as node:
        yield node


@pytest_asyncio.fixture(scope="session", loop_scope="session")
async def of_session() -> AsyncGenerator[Node[str]]:
    async with Node(1, free_addresses(1), entry_type=str, data_dir=":memory:") as node:
        yield node


@pytest.fixture(scope="session")
def on_thread() -> Generator[Node[str]]:
    with Node(1, free_addresses(1), entry_type=str, data_dir=":memory:") as node:
        yield node


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize("word", ["one", "two"])
async def test_same_loop_of_module(of_module: Node[str], word: str) -> None:
    assert (await of_module.propose(word)).value == word


@pytest.mark.asyncio(loop_scope="session")
async def test_same_loop_of_session(of_session: Node[str]) -> None:
    assert (await of_session.propose("entry")).value == "entry"


def test_thread(on_thread: Node[str]) -> None:
    assert on_thread.wait(on_thread.propose, "entry").value == "entry"


@pytest.mark.asyncio
async def test_thread_and_loop(on_thread: Node[str]) -> None:
    assert (await asyncio.to_thread(on_thread.wait, on_thread.propose, "entry")).value == "entry"


@pytest.mark.asyncio
async def test_other_loop_than_module(of_module: Node[str]) -> None:
    await of_module.propose("entry")


@pytest.mark.asyncio
async def test_other_loop_than_session(of_session: Node[str]) -> None:
    await of_session.propose("entry")


@pytest.mark.asyncio
async def test_other_loop_than_thread(on_thread: Node[str]) -> None:
    await on_thread.propose("entry")
