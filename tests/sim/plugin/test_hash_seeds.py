"""The second runs find a dependence on the hash seed, and disturb no other test, however pytest was started."""

import subprocess
import sys
import xml.etree.ElementTree as ET

import pytest

from support.waiting import HANG_S
from tests.sim.plugin.runs import HEAD, printed, run, run_pytest

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.ci

__all__ = ["run"]

CORRECT = """
@pytest.mark.simulate(seeds=1, size=1)
def test_correct(cluster):
    cluster.propose("a")
"""
WRONG = """
class TestHash:
    @pytest.mark.xdist_group("group")
    @pytest.mark.parametrize("key", ["a::b c"])
    @pytest.mark.simulate(seeds=1, size=1)
    def test_wrong(self, cluster, key):
        cluster.propose(str(hash(key)))
"""
NAME = "test_wrong[a::b c]"
DIFFERS = "seed 0 is another run"
NOT_REPEATED = "not repeated with another PYTHONHASHSEED: "

SHARED = """
import pytest

@pytest.fixture(scope="session", autouse=True)
def shared(pytestconfig):
    run = "second" if pytestconfig.getoption("simulate_digests") else "first"
    with open("events", "a", buffering=1) as events:
        events.write(f"{run} begins\\n")
        yield
        events.write(f"{run} ends\\n")
"""


@pytest.mark.parametrize("options", [(), ("-n2", "--dist=loadgroup", "-v")], ids=["alone", "xdist"])
def test_second_runs_come_last_and_their_failure_is_reported_everywhere(run, pytester, options):
    pytester.makeconftest(SHARED)
    result = run(CORRECT + WRONG + "\ndef test_plain(): pass", "--junitxml=junit.xml", *options)
    events = (pytester.path / "events").read_text().splitlines()
    assert events[events.index("second begins") :] == 2 * ["second begins", "second ends"]
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    assert f"FAILED test_it.py::TestHash::{NAME}" in printed(result)
    (case,) = ET.parse(pytester.path / "junit.xml").findall(".//testcase[failure]")
    assert case.get("name").startswith(NAME)
    assert DIFFERS in case.find("failure").text
    assert NAME in (pytester.path / ".pytest_cache/v/cache/lastfailed").read_text()


def test_first_failure_ends_the_second_runs_and_can_be_repeated(run):
    result = run(WRONG + CORRECT, "-x")
    result.assert_outcomes(passed=2, failed=1)
    assert f"{NOT_REPEATED}1 of the passed tests" in printed(result)
    run(WRONG + CORRECT, "--lf").assert_outcomes(passed=1, failed=1)


@pytest.mark.parametrize(("error", "code"), [("KeyboardInterrupt", 2), ("ValueError", 1)])
def test_no_second_run_follows_an_early_stop(run, pytester, error, code):
    pytester.makeconftest(SHARED)
    result = run(f"{CORRECT}\ndef test_stop(): raise {error}", "-x")
    assert result.ret == code
    assert "second" not in (pytester.path / "events").read_text()
    assert f"{NOT_REPEATED}1 of the passed tests" in printed(result)


OPTIONS = """
def pytest_addoption(parser):
    parser.addoption("--slow", action="store_true")
    parser.addoption("--database", required=True)

def pytest_runtest_setup(item):
    assert (item.config.option.slow, item.config.option.database) == (True, "for tests")
"""
UNRELATED = """
import logging, os
assert "LEFT_BEHIND" not in os.environ

def test_unrelated():
    logging.warning("of the first run")
    os.environ["LEFT_BEHIND"] = "1"
    os.chdir("..")
"""


def test_second_run_has_the_options_of_the_project_and_keeps_the_log(pytester):
    pytester.makeini("[pytest]\naddopts = --ff -m 'not simulate' -k nothing\nlog_file = log")
    pytester.makepyfile(**{"a/conftest": OPTIONS, "a/test_it": HEAD + WRONG + UNRELATED})
    result = run_pytest(pytester, "--slow", "a", "-m", "", "--database", "for tests", "-k", "test")
    assert DIFFERS in printed(result)
    assert "of the first run" in (pytester.path / "log").read_text()


@pytest.mark.parametrize("imports_from_folder", [True, False])
def test_second_run_has_the_folder_and_the_import_path_of_the_first(pytester, imports_from_folder):
    check = f"""
import importlib.util, os, sys
assert "pytest" in sys.argv[0]
assert os.path.exists("shop.py") and bool(importlib.util.find_spec("shop")) == {imports_from_folder}
"""
    pytester.makeini("[pytest]")
    pytester.makepyfile(**{"backend/shop": "", "backend/tests/test_it": HEAD + check + WRONG})
    python = [sys.executable] if imports_from_folder else [sys.executable, "-P"]
    command = [*python, "-m", "pytest", f"--basetemp={pytester.path / 'basetemp'}"]
    ended = subprocess.run(
        command, cwd="backend", capture_output=True, text=True, timeout=HANG_S, check=False
    )
    assert f"pytest 'tests/test_it.py::TestHash::{NAME}' --simulate-seed 0" in ended.stdout


def test_second_run_knows_its_worker_and_a_skip_there_is_noted(run):
    source = """
import os
assert os.environ["PYTEST_XDIST_WORKER_COUNT"] == "1"
pytestmark = pytest.mark.skipif("config.option.simulate_digests")
"""
    result = run(source + CORRECT, "-n1")
    result.assert_outcomes(passed=1)
    assert f"{NOT_REPEATED}test_it.py::test_correct" in printed(result)


def test_endless_second_run_fails_its_test(run):
    result = run("from totora.sim.plugin import hash_seeds\nhash_seeds.HANG_S = 0\n" + CORRECT)
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    assert "does not end within 0 s" in printed(result)
