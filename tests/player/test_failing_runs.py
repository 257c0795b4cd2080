"""Failing tests of the pytest plugin and failing simulations write the page of the run, and print its path."""

import json
import re
from pathlib import Path

import pytest

from tests.cli.in_process import AGAIN, SEED, InThreads, invoke
from tests.mutants.example import BROKEN, seeded_bug
from tests.player.runs import data_of
from tests.sim.plugin.runs import Run, printed, run
from totora.trace.check import check_trace

pytestmark = pytest.mark.slow

pytest_plugins = ["pytester"]

__all__ = ["run"]

FAILS = """
@pytest.mark.simulate(seeds=5, machine=KeyValue)
def test_fails(cluster):
    cluster.apply(Put("key", "<b>"))
    assert cluster.seed < 1, "it fails"
"""


def last_text(page: Path) -> str:
    data = data_of(page.read_text("utf-8"))
    return str(data["texts"][data["short"][-1]])


def test_failing_test_names_the_page_of_its_run(run: Run) -> None:
    """The page and the trace are in the temporary directory of pytest. The page shows the commands."""
    result = run(FAILS)
    result.assert_outcomes(failed=1)
    found = re.search(r"^page of the run: (.+)$", printed(result), re.MULTILINE)
    assert found is not None
    page = Path(found[1])
    assert last_text(page) == "AssertionError: it fails"
    assert any("<b>" in label for label in data_of(page.read_text("utf-8"))["labels"].values())
    with page.with_suffix(".jsonl").open("rb") as trace:
        assert check_trace(trace).refused is None


def test_replay_that_fails_writes_the_page_beside_its_trace(tmp_path: Path) -> None:
    trace = tmp_path / "run.jsonl"
    with seeded_bug():
        words = [word for word in AGAIN if word not in ("--jobs", "1")]
        result = invoke("simulate", "--replay", SEED, *words, "--trace", str(trace))
    assert f"  page of the run: {tmp_path / 'run.html'}\n" in result.stdout
    assert BROKEN in last_text(tmp_path / "run.html")


def test_campaign_writes_the_page_of_the_reduced_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("totora.cli.simulate.runs.Workers", InThreads)
    with seeded_bug():
        result = invoke("simulate", "--seeds", SEED, *AGAIN, "--cases", str(tmp_path), "--json")
    shrunk = json.loads(result.stdout.splitlines()[1])
    assert shrunk["event"] == "shrunk"
    page = Path(shrunk["page"])
    assert page.parent == tmp_path
    assert BROKEN in last_text(page)
