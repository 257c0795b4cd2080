"""Tests a process without free file descriptors: its node continues to work, serves its peers, and refuses new clients."""

import gc
import os
import resource
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import run
from tests.machinery.descriptors import exhausted_descriptors, null
from tests.machinery.timeouts import times_out
from totora import Client, Node, Settings
from totora.errors import Unavailable
from totora.raft.core import log
from totora.raft.system import descriptors
from totora.raft.system.descriptors import FOR_FILES, KEPT, LIMITS, hold, opened, raise_limit, refill, release


@pytest.fixture(autouse=True)
def empty_reserve(monkeypatch):
    """Earlier tests may have left abandoned nodes, and garbage with open descriptors."""
    gc.collect()
    monkeypatch.setattr(descriptors, "_nodes", 0)
    monkeypatch.setattr(descriptors, "_held", [])


def count() -> int:
    return len(list(Path("/dev/fd").iterdir()))


def test_listening_node_reserves_descriptors() -> None:
    """The reserved descriptors are used when no others are left. Connections leave some of them for files."""
    before = count()
    assert refill()
    assert count() == before, "without a node there is nothing to keep back"
    hold()
    hold()
    assert count() == before + KEPT
    with exhausted_descriptors():
        borrowed = [opened(null, leave=FOR_FILES) for _ in range(KEPT - FOR_FILES)]
        with pytest.raises(OSError, match="Too many open files"):
            opened(null, leave=FOR_FILES)
        borrowed += [opened(null) for _ in range(FOR_FILES)]
        with pytest.raises(OSError, match="Too many open files"):
            opened(null)
        assert not refill()
        for descriptor in borrowed:
            os.close(descriptor)
        assert refill()
    release()
    assert count() == before + KEPT
    release()
    assert count() == before


def test_node_process_raises_descriptor_limit() -> None:
    """The node raises the limit of the process as far as the system allows, and never lowers it."""
    soft, hard = limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    most = max(LIMITS) if hard == resource.RLIM_INFINITY else min(max(LIMITS), hard)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(soft, 512), hard))
        raise_limit()
        assert resource.getrlimit(resource.RLIMIT_NOFILE) == (most, hard)
        raise_limit()
        assert resource.getrlimit(resource.RLIMIT_NOFILE) == (most, hard)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def test_other_errors_are_unchanged() -> None:
    hold()
    with pytest.raises(FileNotFoundError):
        opened(lambda: os.open("/nowhere/at/all", os.O_RDONLY))
    assert len(descriptors._held) == KEPT
    release()


def test_node_survives_descriptor_exhaustion(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node starts new log segments and reads old ones, and tells clients why it refuses them."""
    monkeypatch.setattr(log, "TAIL_BYTES_MAX", 10_000)
    nodes = free_addresses(1)
    settings = Settings(segment_bytes=64 << 10)

    async def scenario() -> None:
        async with Node(1, nodes, entry_type=bytes, data_dir=tmp_path, settings=settings) as node:
            first = await node.propose(b"first")
            client = Client(nodes, entry_type=bytes)
            with exhausted_descriptors():
                for _ in range(20):
                    await node.propose(bytes(20_000))
                (again,) = await node.index_range(first.index, first.index)
                assert again.value == b"first"
                async with client:
                    await times_out(
                        lambda seconds: client.propose(b"x", timeout_s=seconds),
                        Unavailable,
                        "no file descriptors for more clients",
                    )
            async with Client(nodes, entry_type=bytes) as client:
                await client.propose(b"y")

    run(scenario())
    assert len(list(tmp_path.glob("*.log"))) > 5
