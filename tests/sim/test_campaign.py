"""Tests of campaigns. The summary is the same for every executor and order, and after any number of interruptions."""

import importlib.util
import json
import multiprocessing
import os
import signal
import threading
from collections.abc import Callable, Generator
from concurrent.futures import Executor, Future, ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from support.waiting import eventually_in_thread
from tests.machinery.sizes import sized
from tests.mutants.example import BREAKS, BROKEN, seeded_bug
from totora.sim import campaign as campaigns
from totora.sim.campaign import Campaign, Result, Run, Summary, play
from totora.sim.ledger import Failed, Ledger, Played, plan_key, source_hash
from totora.sim.simulation import Plan, broken_property, simulate
from totora.sim.workers import WorkerDied, Workers

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
SHORT = Plan(seed=0, seconds=sized(small=3, large=5))
SEEDS = range(sized(small=3, large=5))


class InlineExecutor(Executor):
    """An executor that runs each task immediately in the same thread and records it."""

    def __init__(self) -> None:
        self.plans: list[Plan] = []

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        self.plans += args
        future: Future[Any] = Future()
        try:
            future.set_result(fn(*args, **kwargs))
        except Exception as error:
            future.set_exception(error)
        return future


class Backwards(Executor):
    """An executor that collects `held` tasks and then runs the last one first."""

    def __init__(self, held: int) -> None:
        self.most = 0
        self._held = held
        self._tasks: list[tuple[Future[Any], Callable[..., Any], tuple[Any, ...]]] = []
        self._lock = threading.Lock()
        self._given = threading.Condition(self._lock)
        self._over = False
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = Future()
        with self._given:
            self._tasks.append((future, fn, args))
            self.most = max(self.most, len(self._tasks))
            self._given.notify()
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        with self._given:
            self._over = True
            self._given.notify()
        self._thread.join()

    def _serve(self) -> None:
        while True:
            with self._given:
                # A caller that waits for its last results submits no more tasks.
                self._given.wait_for(lambda: self._over or len(self._tasks) >= self._held, timeout=0.5)
                tasks, self._tasks = self._tasks[::-1], []
                if self._over and not tasks:
                    return
            for future, fn, args in tasks:
                future.set_result(fn(*args))


@contextmanager
def workers(count: int) -> Generator[Workers]:
    made = Workers(count)
    try:
        yield made
    finally:
        made.kill()


def played(executor: Executor, **options: Any) -> Summary:
    campaign = Campaign(SHORT, SEEDS, executor=executor, **options)
    results = list(campaign.run())
    assert len(results) == campaign.summary.played - campaign.summary.resumed
    return comparable(campaign.summary)


def comparable(summary: Summary) -> Summary:
    """Return the summary without the values that differ between runs."""
    return replace(summary, took_ms=0, resumed=0)


@pytest.fixture(scope="module")
def expected() -> Summary:
    summary = Summary()
    for seed in SEEDS:
        plan = Plan(seed=seed, seconds=SHORT.seconds)
        summary.add(plan, Played.of(plan_key(SHORT, source_hash()), simulate(plan), 0))
    return summary


# -- executors


def test_summary_is_same_with_threads(expected: Summary) -> None:
    with ThreadPoolExecutor(2) as executor:
        assert played(executor) == expected
    assert expected.ok
    assert expected.played == len(SEEDS)
    assert expected.simulated_hours > len(SEEDS) * SHORT.seconds / 3_600
    assert sum(expected.operations.values()) > 0 < sum(expected.injected.values())


def test_summary_is_same_with_process_pool(expected: Summary) -> None:
    """The example of the guide also uses a pool of processes."""
    with ProcessPoolExecutor(2, multiprocessing.get_context("spawn")) as executor:
        assert played(executor) == expected


def test_summary_is_same_with_workers(expected: Summary) -> None:
    with workers(2) as executor:
        assert played(executor) == expected


def test_summary_is_order_independent(expected: Summary) -> None:
    """The executor never has more tasks than the limit."""
    with Backwards(4) as executor:
        assert played(executor, in_flight=4) == expected
        assert 1 < executor.most <= 4


def test_each_seed_runs_with_each_plan() -> None:
    executor = InlineExecutor()
    plans = [SHORT, Plan(seed=0, seconds=2, transport="udp")]
    results = list(Campaign(plans, range(3, 5), executor=executor).run())
    assert [(plan.seed, plan.seconds, plan.transport) for plan in executor.plans] == [
        (3, SHORT.seconds, None),
        (3, 2, "udp"),
        (4, SHORT.seconds, None),
        (4, 2, "udp"),
    ]
    assert [result.plan for result in results] == executor.plans


def test_simulated_hours_limit() -> None:
    """No run begins after the runs that have begun cover this time."""
    executor = InlineExecutor()
    campaign = Campaign(SHORT, range(1_000), executor=executor, hours=20 / 3_600, in_flight=2)
    list(campaign.run())
    assert 20 / 3_600 <= campaign.summary.simulated_hours < 60 / 3_600
    assert len(executor.plans) <= 4


def test_unknown_kind_of_fault_is_refused() -> None:
    with pytest.raises(ValueError, match=r"no such kind of fault: boredom; there are .*power, kill"):
        Campaign(Plan(seed=0, faults=("kill", "boredom")), range(1), executor=InlineExecutor())


def test_campaign_can_be_stopped(tmp_path: Path) -> None:
    """The ledger contains the completed runs. The others are not run."""
    with Ledger(tmp_path / "ledger") as ledger, ThreadPoolExecutor(1) as executor:
        campaign = Campaign(SHORT, range(1_000), executor=executor, ledger=ledger, in_flight=2)
        for number, _ in enumerate(campaign.run()):
            if number == 2:
                campaign.stop()
        assert 3 <= campaign.summary.played <= 5
        assert len(list(ledger.played(campaign.plans))) == campaign.summary.played


def test_example_runs_on_any_executor(tmp_path: Path, expected: Summary) -> None:
    """The example can use a Dask cluster. Here it uses threads, and then continues from the same ledger with processes."""
    spec = importlib.util.spec_from_file_location(
        "campaign_on_dask", ROOT / "examples" / "campaign_on_dask.py"
    )
    assert spec is not None
    assert spec.loader is not None
    example = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(example)
    ledger = tmp_path / "ledger"
    with ThreadPoolExecutor(2) as executor:
        example.play(executor, SEEDS[:-1], ledger, seconds=SHORT.seconds)
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as executor:
        summary = example.play(executor, SEEDS, ledger, seconds=SHORT.seconds)
    assert summary.resumed == len(SEEDS) - 1
    assert comparable(summary) == expected


# -- failures


def failures(results: list[Result]) -> dict[int, str]:
    return {r.plan.seed: r.outcome.why for r in results if isinstance(r.outcome, Failed)}


def test_killed_worker_fails_only_its_seed() -> None:
    """The worker is replaced, and the next seed runs."""
    with workers(1) as executor:
        campaign = Campaign(Plan(seed=0), range(2), executor=executor, in_flight=2)

        def kill() -> None:
            (pid,) = eventually_in_thread("a worker runs", lambda: executor.pids)
            os.kill(pid, signal.SIGKILL)

        killer = threading.Thread(target=kill)
        killer.start()
        results = list(campaign.run())
        killer.join()
    assert failures(results) == {0: "its process died of SIGKILL"}
    assert campaign.summary.played == 1
    assert not campaign.summary.ok


def test_broken_pool_ends_campaign() -> None:
    """The pool cannot tell which task killed it. All of its tasks count as failed, and the campaign does not hang."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as executor:
        executor.submit(os._exit, 1)
        campaign = Campaign(SHORT, range(1_000), executor=executor, in_flight=3)
        results = list(campaign.run())
    assert 1 <= len(results) <= 4
    assert len(failures(results)) == len(results)
    assert "terminated abruptly" in failures(results)[0]


def test_results_of_other_version_are_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    def elsewhere(plan: Plan) -> Run:
        return Run(report=simulate(plan), source="0123", took_s=0)

    monkeypatch.setattr(campaigns, "play", elsewhere)
    results = list(Campaign(SHORT, range(1), executor=InlineExecutor()).run())
    assert "another version of the source: 0123" in failures(results)[0]


# -- workers


def test_workers_pass_results_and_errors() -> None:
    with workers(2) as executor:
        assert list(executor.map(pow, [2, 3], [5, 2])) == [32, 9]
        with pytest.raises(ZeroDivisionError):
            executor.submit(divmod, 1, 0).result()
        with pytest.raises(Exception, match=r"pickle|local object"):
            executor.submit(lambda: 1).result()
        with pytest.raises(RuntimeError, match="pickle"):
            executor.submit(threading.Lock).result()
        with pytest.raises(WorkerDied, match="exit code 3"):
            executor.submit(os._exit, 3).result()
        assert executor.submit(len, "abc").result() == 3


def ignores_sigint() -> bool:
    return signal.SIGINT in signal.pthread_sigmask(signal.SIG_BLOCK, [])


def test_workers_ignore_sigint() -> None:
    """This applies to all workers from their start. The process that started them gets the interrupt."""
    with workers(2) as executor:
        assert all(future.result() for future in [executor.submit(ignores_sigint) for _ in range(4)])
    assert not ignores_sigint()


def test_error_of_a_task_is_not_taken_for_a_closed_pipe() -> None:
    with workers(1) as executor:
        for error in ValueError, OSError, EOFError, ConnectionError, BrokenPipeError:
            assert type(executor.submit(exec, f"raise {error.__name__}").exception()) is error


def test_workers_end_when_they_are_shut_down() -> None:
    """Killed workers complete no further task, and waiting tasks are cancelled."""
    executor = Workers(1)
    forever = executor.submit(signal.pause)
    waiting = executor.submit(len, "")
    eventually_in_thread("it runs", lambda: executor.pids)
    executor.kill()
    assert isinstance(forever.exception(), WorkerDied)
    assert waiting.cancelled()
    assert executor.pids == []
    with pytest.raises(RuntimeError, match="shut down"):
        executor.submit(len, "")
    with Workers(1) as executor:
        last = executor.submit(len, "ab")
    assert last.result() == 2


# -- ledgers


def test_ledger_resumes(tmp_path: Path, expected: Summary) -> None:
    """Only the missing seeds run. The summary is the same as without an interruption."""
    path = tmp_path / "ledger"
    with Ledger(path) as ledger:
        list(Campaign(SHORT, SEEDS[:2], executor=InlineExecutor(), ledger=ledger).run())
    executor = InlineExecutor()
    with Ledger(path) as ledger:
        assert played(executor, ledger=ledger) == expected
    assert [plan.seed for plan in executor.plans] == list(SEEDS[2:])
    with Ledger(path) as ledger:
        again = Campaign(SHORT, SEEDS, executor=executor, ledger=ledger)
        assert list(again.run()) == []
        assert again.summary.resumed == len(SEEDS)
        assert comparable(again.summary) == expected


def test_torn_ledger_line_is_ignored(tmp_path: Path) -> None:
    """The ledger may be truncated at any byte. It keeps the complete lines and continues."""
    path = tmp_path / "ledger"
    with Ledger(path) as ledger:
        list(Campaign(SHORT, range(2), executor=InlineExecutor(), ledger=ledger).run())
    whole = path.read_bytes()
    begins = whole[:-1].rfind(b"\n") + 1
    for end in (begins + 1, (begins + len(whole)) // 2, len(whole) - 1):
        path.write_bytes(whole[:end])
        executor = InlineExecutor()
        with Ledger(path) as ledger:
            list(Campaign(SHORT, range(2), executor=executor, ledger=ledger).run())
        assert [plan.seed for plan in executor.plans] == [1]
        lines = map(json.loads, path.read_text().splitlines())
        assert [line["seed"] for line in lines if line["type"] == "played"] == [0, 1]


def test_invalid_ledger_is_rejected_unchanged(tmp_path: Path) -> None:
    path = tmp_path / "ledger"
    with Ledger(path) as ledger:
        list(Campaign(SHORT, range(1), executor=InlineExecutor(), ledger=ledger).run())
    newer = path.read_bytes().replace(b'"version":1', b'"version":2')
    for content, why in (
        (b"a diary\n", "line 1: JSON is malformed"),
        (b'{"type":"played"}\n', "line 1: .*required"),
        (newer, "line 1: version 2 of the format"),
    ):
        path.write_bytes(content)
        with pytest.raises(ValueError, match=f"ledger: {why}"):
            Ledger(path)
        assert path.read_bytes() == content


def test_ledger_is_locked(tmp_path: Path) -> None:
    with Ledger(tmp_path / "ledger"), pytest.raises(BlockingIOError, match="another campaign writes to it"):
        Ledger(tmp_path / "ledger")
    Ledger(tmp_path / "ledger").close()


def test_new_plan_version_or_seed_is_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The order of the fault names does not matter."""
    path = tmp_path / "ledger"

    def seeds_played(plan: Plan, seeds: range) -> list[int]:
        executor = InlineExecutor()
        with Ledger(path) as ledger:
            list(Campaign(plan, seeds, executor=executor, ledger=ledger).run())
        return [plan.seed for plan in executor.plans]

    plan = Plan(seed=0, seconds=2, faults=("kill", "cut"))
    assert seeds_played(plan, range(2)) == [0, 1]
    assert seeds_played(Plan(seed=9, seconds=2, faults=("cut", "kill")), range(1, 3)) == [2]
    assert seeds_played(Plan(seed=0, seconds=2, faults=("cut",)), range(1)) == [0]
    assert seeds_played(Plan(seed=0, seconds=2, faults=("kill", "cut"), size=3), range(1)) == [0]
    monkeypatch.setattr(campaigns, "source_hash", lambda: "another")
    assert seeds_played(plan, range(2)) == [0, 1]


def test_failed_seed_is_rerun(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def breaks(plan: Plan) -> Run:
        raise OSError("no room")

    with Ledger(tmp_path / "ledger") as ledger:
        with monkeypatch.context() as patch:
            patch.setattr(campaigns, "play", breaks)
            results = list(Campaign(SHORT, range(1), executor=InlineExecutor(), ledger=ledger).run())
            assert failures(results) == {0: "no room"}
        campaign = Campaign(SHORT, range(1), executor=InlineExecutor(), ledger=ledger)
        list(campaign.run())
    assert campaign.summary.played == 1
    assert campaign.summary.ok


def test_source_change_changes_version() -> None:
    assert source_hash() == source_hash()
    assert play(Plan(seed=0, seconds=1)).source == source_hash()
    assert len(source_hash()) == 16


# -- bugs that a campaign finds


def test_seeded_bug_is_found_and_recorded(tmp_path: Path) -> None:
    """A campaign that continues with the ledger reports the violation again. A new run of its seed violates the same property."""
    seeds = range(BREAKS.seed - 1, BREAKS.seed + 2)
    with seeded_bug(), Ledger(tmp_path / "ledger") as ledger:
        with ThreadPoolExecutor(2) as executor:
            campaign = Campaign(BREAKS, seeds, executor=executor, ledger=ledger)
            results = list(campaign.run())
        found = {r.plan.seed: r.report for r in results if r.report is not None and r.report.violation}
        report = found[BREAKS.seed]
        assert report is not None
        assert report.broken == BROKEN
        assert report.last
        again = simulate(report.plan)
        assert (again.violation, again.at_s) == (report.violation, report.at_s)
        resumed = Campaign(BREAKS, seeds, executor=InlineExecutor(), ledger=ledger)
        assert not resumed.summary.ok
        assert {plan.seed for plan, _ in resumed.summary.violations} == set(found)
        assert resumed.summary.violations[0][1].broken == BROKEN


@pytest.mark.parametrize(
    ("violation", "broken"),
    [
        ("Violation: Election Safety: node 1 and node 2 both lead term 7", "Election Safety"),
        ("AssertionError: an acknowledged entry is lost: 17", "an acknowledged entry is lost"),
        ("AssertionError: a condition (3, 4) did not hold at 12", "a condition (N, N) did not hold at N"),
        ("AssertionError: node 2 stopped by itself: disk", "node N stopped by itself"),
        ("AssertionError: key 'x' is odd", "key '..' is odd"),
        ("AssertionError: ", "AssertionError"),
        ("KeyError: 17", "KeyError: N"),
        ("Endless", "Endless"),
    ],
)
def test_property_names_are_stable(violation: str, broken: str) -> None:
    assert broken_property(violation) == broken
