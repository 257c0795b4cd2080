"""totora in FastAPI, uvicorn, gunicorn, Celery and pytest-asyncio, set up as their users do."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Generator
from pathlib import Path
from typing import Any, Final

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import environment
from tests.nodes import QUICK
from totora import Address, Node
from totora.objects import Counter

PROGRAMS: Final = "tests.frameworks.programs"


class Cluster:
    """A node on a thread of this process, with the objects of `programs.counters`."""

    def __init__(self, address: Address) -> None:
        self.port = str(address[1])
        self.visits, self.workers = Counter(name="visits"), Counter(name="workers")
        self.node = Node(1, {1: address}, objects=[self.visits, self.workers], settings=QUICK)


@contextlib.contextmanager
def served(out: Path, words: str, **variables: str) -> Generator[Cluster]:
    """A cluster, and a service of two workers with a client each; it is asked to end, and must do so without an error."""
    cluster = Cluster(free_addresses(1)[1])
    env = environment(NODE_PORT=cluster.port, HOME=str(out.parent), **variables)
    with cluster.node, out.open("wb") as file:
        command = [sys.executable, "-m", *words.split()]
        service = subprocess.Popen(
            command, env=env, stdin=subprocess.DEVNULL, stdout=file, stderr=file, start_new_session=True
        )

        def is_ready() -> bool:
            assert service.poll() is None, out.read_text()
            return cluster.workers.get.wait() == 2

        try:
            eventually_in_thread("both workers have a client", is_ready)
            yield cluster
            service.terminate()
            assert service.wait(HANG_S) == 0, out.read_text()
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(service.pid, signal.SIGKILL)  # With the workers, if it did not end by itself.
            service.wait()
    assert not re.search("Traceback|Error|ERROR", out.read_text()), out.read_text()


def asked(address: Address, path: str) -> Any:
    host, port = address
    with urllib.request.urlopen(f"http://{host}:{port}/{path}", data=b"", timeout=HANG_S) as response:
        return json.load(response)


@pytest.mark.ci
def test_each_worker_of_uvicorn_has_a_client(tmp_path: Path) -> None:
    address = free_addresses(1)[1]
    words = f"uvicorn {PROGRAMS}.fastapi_service:app --port {address[1]} --workers 2"
    with served(tmp_path / "out", words) as cluster:
        assert [asked(address, "visits") for _ in range(5)] == [1, 2, 3, 4, 5]
        assert cluster.visits.get.wait() == 5


@pytest.mark.ci
def test_gunicorn_loads_the_application_before_it_forks(tmp_path: Path) -> None:
    """Clients of `post_fork` work. A node that was started before says what to do, and outlives the workers."""
    own, address = free_addresses(2).values()
    words = (
        f"gunicorn --config python:{PROGRAMS}.gunicorn_settings --bind 127.0.0.1:{address[1]} "
        f"{PROGRAMS}.wsgi_service:application"
    )
    with served(tmp_path / "out", words, OWN_PORT=str(own[1]), DATA=str(tmp_path / "data")):
        assert [asked(address, "visits") for _ in range(3)] == [1, 2, 3]
        assert "make a new Node or Client after the fork" in asked(address, "node")
    assert "from the first process" in (tmp_path / "out").read_text()


@pytest.mark.ci
def test_each_process_of_celerys_pool_has_a_client(tmp_path: Path) -> None:
    """Also if the process that it was forked from has one with the same objects."""
    words = f"celery --app {PROGRAMS}.celery_tasks worker --pool prefork --concurrency 2 --without-gossip --without-mingle"
    with served(tmp_path / "out", words) as cluster:
        eventually_in_thread("all tasks are done", lambda: cluster.visits.get.wait() == 5)


@pytest.mark.ci
def test_pytest_asyncio_fixtures_work_or_give_hint(tmp_path: Path) -> None:
    """They work on the loop of their tests; elsewhere the first request is an error."""
    (tmp_path / "pytest.ini").write_text("[pytest]\nasyncio_default_fixture_loop_scope = function\n")
    tests = Path(__file__).parent / "programs" / "fixtures.py"
    ended = subprocess.run(
        [
            *(sys.executable, "-m", "pytest", "-q", "-rA", "--tb=line", "-p", "no:cacheprovider"),
            *("-c", str(tmp_path / "pytest.ini"), "--basetemp", str(tmp_path / "tmp"), str(tests)),
        ],
        capture_output=True,
        text=True,
        check=False,
        env=environment(COLUMNS="400"),
        timeout=HANG_S,
    )
    outcomes = re.findall(r"^(PASSED|FAILED) \S+::test_(\S+)(?: - (.*))?$", ended.stdout, re.MULTILINE)
    passed = {name for outcome, name, _ in outcomes if outcome == "PASSED"}
    assert passed == {
        *("same_loop_of_module[one]", "same_loop_of_module[two]", "same_loop_of_session"),
        *("thread", "thread_and_loop"),
    }, ended.stdout
    failed = {name: why for outcome, name, why in outcomes if outcome == "FAILED"}
    assert failed.keys() == {"other_loop_than_module", "other_loop_than_session", "other_loop_than_thread"}
    assert "call it with `.wait(...)` from a thread" in failed.pop("other_loop_than_thread")
    for why in failed.values():
        assert "give the fixture and its tests the same loop_scope" in why
