"""Timers repeat, and failed ones wait for an operator."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from totora import Context, InvalidRequest, Service, Settings, Transactional, command, query
from totora.classes.declaring import schedules
from totora.classes.objects import Objects
from totora.environment import DEV_NODES
from totora.objects import Queue
from totora.sim import Cluster

pytestmark = pytest.mark.slow


class Shop(Transactional):
    runs: list[str]
    is_broken: bool
    timer: int

    @command
    def every(self, period_s: float, *, names: list[str]) -> int:
        for name in names:
            self.timer = Context(self).every(period_s, self.tick, name)
        return self.timer

    @command
    def once(self, name: str) -> int:
        return Context(self).after(1, self.tick, name)

    @command
    def cancel(self, id: int) -> bool:
        return Context(self).cancel(id)

    @command
    def set_broken(self, is_broken: bool) -> None:
        self.is_broken = is_broken

    @command
    def tick(self, name: str) -> None:
        self.runs.append(name)
        if name == "last":
            Context(self).cancel(self.timer)
        if self.is_broken:
            raise ValueError(f"{name}\x1b\ud800" * 1_000)

    @query
    def seen(self) -> list[str]:
        return self.runs


shop = Shop()
service = Service(shop)


@pytest.fixture(params=["leader", "all"])
def cluster(request):
    def machine():
        return Objects([Shop(), Queue(str, "jobs")])

    with Cluster(1, seed=1, machine=machine, settings=Settings(execute_on=request.param)) as cluster:
        yield cluster.start().settle()


def test_setting_a_timer_again_neither_doubles_nor_delays_it(cluster):
    shop, ids = cluster.attach(Shop()), set()
    for _ in range(5):
        ids.add(cluster.call(lambda _: shop.every(2, names=["a", "b", "a"])))
        cluster.advance(0.9)
    assert len(ids) == 1
    assert sorted(cluster.call(lambda _: shop.seen())) == list("aabb")


def test_command_cancels_its_own_timer(cluster):
    shop = cluster.attach(Shop())
    for period_s in 1_000, 0.5:
        cluster.call(lambda _, period_s=period_s: shop.every(period_s, names=["last"]))
    assert cluster.advance(2).call(lambda _: shop.seen()) == ["last"]
    assert not cluster.machine(1).program.schedules.periods


def test_missed_periods_run_once(cluster):
    shop = cluster.attach(Shop())
    cluster.call(lambda _: shop.every(100, names=["a"]))
    cluster.stop(1).advance(1_010).start(1)
    assert cluster.settle().advance(3).call(lambda _: shop.seen()) == ["a"]


def test_failures_are_bounded_and_saved_and_end_no_repetition(cluster, monkeypatch):
    monkeypatch.setattr(schedules, "FAILED_MAX", 2)
    shop = cluster.attach(Shop())
    cluster.call(lambda _: shop.set_broken(True))
    once = [cluster.call(lambda _: shop.once("a")) for _ in range(2)]
    repeating = cluster.call(lambda _: shop.every(1, names=["b"]))
    cluster.advance(2.3).call(lambda _: shop.set_broken(False))
    assert cluster.advance(1).call(lambda _: shop.seen()) == ["b"]
    for id in cluster.ids:
        (restored := Objects([Shop(), Queue(str, "jobs")])).restore(cluster.machine(id).snapshot())
        kept = restored.program.schedules
        assert (kept.failed_runs, dict(kept.periods)) == ({once[1]: 1, repeating: 2}, {repeating: 10**9})
        assert (
            "1 that are no longer kept), and the last one for Shop.tick raised ValueError" in kept.describe()
        )


def test_operator_lists_timers_in_pages_and_cancels_them(cluster, monkeypatch):
    monkeypatch.setattr(schedules, "PENDING_PAGE_MAX", 2)
    whole = Objects([shop := Shop(), jobs := Queue(str, "jobs")])
    operator = whole.program.schedules

    async def listed(command=""):
        pages = [await operator.pending(None, command)]
        while pages[-1].last is not None:
            pages.append(await operator.pending(pages[-1].last, command))
        return [(each.id, each.period_ns) for page in pages for each in page.timers]

    async def scenario(node):
        whole.bind(node)
        await jobs.put("later", delay_s=0.5)
        repeating = await shop.every(2, names=["r"])
        once = [await shop.once(name) for name in "abc"]
        assert await listed() == [*((id, 0) for id in once), (repeating, 2 * 10**9)]
        assert await listed("Shop.once") == []
        assert [await operator.cancel(once[0], "") for _ in range(2)] == [1, 0]
        assert await shop.cancel(once[0]) is False, "the leader's next command sees that"
        with pytest.raises(InvalidRequest, match="delayed job"):
            await operator.cancel(0, "jobs.(delays).release")
        assert (await operator.cancel(0, "Shop.tick"), await listed()) == (3, [])

    cluster.call(scenario)
    assert cluster.advance(5).call(lambda _: shop.seen()) == []
    assert cluster.call(lambda _: jobs.count()).waiting == 1
    assert not cluster.machine(1).program.schedules.periods


@pytest.mark.parametrize("period_s", [0, -1, 1e-9, float("nan"), float("inf")])
def test_wrong_period_is_refused(period_s):
    with pytest.raises(ValueError, match="seconds"):
        Shop().every.direct(period_s, names=["a"])


def totora(*words):
    line = [sys.executable, "-m", "totora", *words, "--nodes", os.environ[DEV_NODES], "--timeout=60"]
    return subprocess.run(line, capture_output=True, text=True, check=False, cwd=Path(__file__).parents[3])


@pytest.mark.filterwarnings("ignore:the timer for")
def test_operator_retries_and_discards():
    failed = "failed-timers", "--objects=tests.classes.caller.test_schedules:service"
    with service.testing():
        shop.set_broken.wait(True)
        ids = [shop.once.wait(name) for name in "abc"]
        service.advance(2)
        shop.set_broken.wait(False)
        assert "3 timers have failed, and the last one for Shop.tick" in totora("status").stdout
        assert [json.loads(line)["id"] for line in totora(*failed, "--json").stdout.splitlines()] == ids
        mistyped = totora(*failed, "--retry=Shop.tik")
        assert (mistyped.returncode, "no failed timer" in mistyped.stderr) == (1, True)
        assert 'Shop.tick(name="b") raised ValueError: b\\' in totora(*failed, f"--discard={ids[1]}").stdout
        assert totora(*failed, "--retry=Shop.tick").returncode == 0
        service.advance(1)
        assert shop.seen.wait() == ["a", "c"]
        assert "timer" not in totora("status").stdout


def test_operator_lists_and_cancels_on_the_command_line():
    timers = "timers", "--objects=tests.classes.caller.test_schedules:service"
    with service.testing():
        repeating = shop.every.wait(3_600, names=["a"])
        other = shop.every.wait(7_200, names=["b"])
        first, _ = totora(*timers).stdout.splitlines()
        assert first.startswith(f"{repeating} ")
        assert first.endswith('Shop.tick(name="a") every 3,600 s')
        assert totora(*timers, f"--cancel={repeating}").stdout == "cancelled 1 timer\n"
        listed = json.loads(totora(*timers, "--json", "--command=Shop.tick").stdout)
        assert (listed["id"], listed["every_s"]) == (other, 7_200)
        for wrong, code in ("--cancel=Shop.tik", 1), ("--command=Shop.tik", 1), (f"--cancel={2**64}", 2):
            refused = totora(*timers, wrong)
            assert (refused.returncode, "Traceback" in refused.stderr) == (code, False)
        assert json.loads(totora(*timers, "--cancel=Shop.tick", "--json").stdout) == {"cancelled": 1}
        service.advance(8_000)
        assert shop.seen.wait() == []
