"""Tests that `totora append` writes each line once and in order, although leaders fail."""

import random
import threading
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import Cluster, started
from tests.machinery.logs import read_log
from tests.machinery.sizes import sized

pytestmark = pytest.mark.slow

CHUNK_LINES = 100


class LineWriter:
    """Writes lines to a pipe from a separate thread without a pause, and keeps them."""

    def __init__(self, pipe: IO[bytes], rng: random.Random) -> None:
        self.lines: list[bytes] = []
        self._pipe = pipe
        self._rng = rng

    @contextmanager
    def running(self) -> Generator[None]:
        enough = threading.Event()
        thread = threading.Thread(target=self._write, args=(enough,))
        thread.start()
        try:
            yield
        finally:
            enough.set()
            thread.join()

    def _write(self, enough: threading.Event) -> None:
        while not enough.is_set():
            lines = [
                # Each line occurs twice, because a repeated line must not be mistaken for a repeated request.
                b"%d " % ((len(self.lines) + n) // 2) + b"x" * self._rng.randrange(600)
                for n in range(CHUNK_LINES)
            ]
            self.lines += lines
            self._pipe.write(b"".join(b"%s\n" % line for line in lines))


def commit_index(cluster: Cluster) -> int:
    return max(status.commit_index for status in cluster.statuses().values())


def wait_for_more(cluster: Cluster) -> None:
    enough = commit_index(cluster) + CHUNK_LINES
    eventually_in_thread("lines are under way", lambda: commit_index(cluster) > enough)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path)
    try:
        cluster.start()
        cluster.wait_until_replicated()
        yield cluster
    finally:
        cluster.abandon()


def test_append_survives_kill_9_of_the_leader(cluster: Cluster) -> None:
    """In each round, the leader is killed while requests are in flight, and restarted afterwards."""
    leader, term = cluster.leader()
    with started("append", "--json", "--nodes", cluster.node_list) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stderr is not None
        writer = LineWriter(process.stdin, random.Random(7))
        for _ in range(sized(small=2, large=10)):
            with writer.running():
                wait_for_more(cluster)
                cluster.kill(leader)
                successor, new_term = cluster.leader(not_in_term=term)
                assert successor != leader
            cluster.start(leader)
            cluster.wait_until(leader, "became_follower")
            leader, term = successor, new_term
        process.stdin.close()
        assert process.wait(HANG_S) == 0, process.stderr.read()
        assert b'"appended":%d,"unknown":0,' % len(writer.lines) in process.stdout.read()
    lines = [line.decode() for line in writer.lines]
    assert [entry["value"] for entry in cluster("log", "--json").objects] == lines
    cluster.stop()
    logs = [[entry.value for entry in read_log(cluster.data_dir(id))] for id in cluster.addresses]
    assert all(log == lines[: len(log)] for log in logs)
    assert sum(log == lines for log in logs) >= 2, "a majority holds what was acknowledged"
