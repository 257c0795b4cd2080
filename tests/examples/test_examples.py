"""Every example as processes of its own, with one of them killed where that is what it is about."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from support.waiting import eventually_in_thread
from tests.cli.shell import running_cluster
from tests.examples.process import Process, printed, running

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with running_cluster(tmp_path_factory.mktemp("served"), command="serve") as cluster:
        yield cluster.node_list


def steps(worker: Process) -> list[int]:
    return [int(line.split()[1].rstrip(",")) for line in worker.lines if line.startswith("step ")]


def test_killed_worker_is_replaced(served: str, tmp_path: Path) -> None:
    with running(tmp_path / "one", "examples.elected_worker", served) as one:
        eventually_in_thread("it works", lambda: len(steps(one)) >= 3)
        with running(tmp_path / "two", "examples.elected_worker", served) as two:
            one.end()
            two.says("step ")
            # The kill, and each lost lease, can come between a step and its line.
            unprinted = 1 + sum("not in office" in line for line in one.lines + two.lines)
            assert 1 <= steps(two)[0] - steps(one)[-1] <= 1 + unprinted


def test_jobs_are_done_though_a_worker_is_killed(tmp_path: Path) -> None:
    """On a cluster of its own: a job of a dead worker comes back after its lease."""
    jobs = [f"mail {number}" for number in range(12)]
    with running_cluster(tmp_path, 1, command="serve") as cluster, ExitStack() as stack:
        words = ("examples.job_queue", cluster.node_list)
        assert len(printed(*words, "put", *jobs).splitlines()) == len(jobs)
        one = stack.enter_context(running(tmp_path / "one", *words, "work"))
        one.says("done by")
        two = stack.enter_context(running(tmp_path / "two", *words, "work"))
        one.end()

        def done() -> bool:
            return {line.partition(":")[0] for line in [*one.lines, *two.lines]} == set(jobs)

        eventually_in_thread("all jobs are done", done)


def test_notebook_runs() -> None:
    assert "{1: 4, 2: 4, 3: 4} now" in printed("examples.notebook")
