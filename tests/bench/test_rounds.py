"""A round that the host has disturbed does not count."""

import json
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from bench.__main__ import CASES, MINUTES
from bench.harness import loads, rounds
from bench.harness.folders import ROOT
from bench.harness.loads import Load, Measurement
from bench.harness.rounds import Rounds, Ticks
from bench.report.results import Case, Results
from bench.report.tables import machine


class Host:
    """A host on which each round takes a second and 200 ticks, of which it withholds the next of these numbers."""

    def __init__(self, stat_file, stolen):
        self.stat_file, self.stolen, self.count = stat_file, stolen, 0
        self.rounds = Rounds(lambda: self.count)

    def measure(self):
        """Run a round, and return its number."""
        self.count += 1
        stolen = sum(self.stolen[: self.count])
        # The time of guests, which is the ninth number, is already included in the first.
        self.stat_file.write_text(f"cpu {200 * self.count - stolen} 0 0 0 0 0 0 {stolen} 999 0\ncpu0 1 2 3\n")
        return self.count

    def counted(self, count):
        return [self.rounds.undisturbed(self.measure) for _ in range(count)]


def printed(capsys):
    return [json.loads(line) for line in capsys.readouterr().out.splitlines()]


@pytest.mark.parametrize(
    ("stolen", "counted", "lines"),
    [
        ([11], 9, []),
        ([12, 0], 10, [{"repeats": 1, "is_disturbed": False}]),
        ([90, 50, 0], 11, [{"repeats": 2, "is_disturbed": False}]),
        ([90, 20, 50], 10, [{"repeats": 2, "is_disturbed": True}]),
    ],
)
def test_least_disturbed_of_three_attempts_counts(stolen, counted, lines, stat_file, capsys):
    host = Host(stat_file, [0] * 8 + stolen)
    assert host.counted(9) == [*range(1, 9), counted]
    assert (host.count, printed(capsys)) == (8 + len(stolen), lines)


def test_busy_host_lengthens_a_benchmark_by_a_quarter(stat_file, capsys):
    host = Host(stat_file, [50] * 1_000)
    host.counted(100)
    lines = printed(capsys)
    assert host.count == 100 + sum(line["repeats"] for line in lines) == 126
    assert [line["is_disturbed"] for line in lines] == [True] * 100


def test_run_has_time_for_all_repetitions():
    """Some benchmarks print their figures only at their end, so they would lose them at their time limit."""
    usual_s = sum(plan.usual_s for plan in CASES.values())
    assert usual_s * (1 + rounds.REPEATS_SHARE_MAX) < MINUTES * 60


def test_repetition_hides_no_failed_request(stat_file, capsys, monkeypatch, tmp_path):
    host = Host(stat_file, [50, 0])
    monkeypatch.setattr(loads, "undisturbed", host.rounds.undisturbed)
    session = SimpleNamespace(measure=lambda *_: Measurement(host.measure(), 1, 1, failed=host.count == 1))
    system = SimpleNamespace(name="totora", start=lambda _: nullcontext(session))
    loads.measure(system, [Load("node", 16, 1)], 1, tmp_path)
    case = Case(lines=printed(capsys))
    assert (case.samples("per_s"), len(case.distinct("error"))) == ((2,), 1)


def test_kernel_reports_the_steal_time(monkeypatch):
    monkeypatch.setattr(rounds, "STAT", Path("/proc/stat"))
    ticks = Ticks.now()
    assert 0 <= ticks.stolen < ticks.total


@pytest.mark.parametrize("name", CASES)
def test_every_published_benchmark_repeats_disturbed_rounds(name):
    source = (ROOT / f"bench/cases/{name}.py").read_text()
    # The shared functions `loads.measure` and `comparison.compare` call `undisturbed` themselves.
    assert any(call in source for call in ("undisturbed(", " measure(system, loads", " compare(plan"))


def test_page_counts_the_repeated_rounds_of_a_run_that_has_looked_for_them():
    lines = [{"repeats": count, "is_disturbed": count == 0} for count in (2, 1, 0)]
    results = Results(False, "commit", "date", "hardware", [], {"shop": Case(lines=lines)})
    assert "repeated" not in machine(results)
    results.stolen_share_max = 0.05
    text = " ".join(machine(results).split())
    assert "more than 5 % of the processor time" in text
    assert "rounds repeated: 2; still disturbed: 1" in text
