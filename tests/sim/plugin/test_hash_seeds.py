"""The second runs find a dependence on the hash seed, and disturb no other test, however pytest was started."""

import subprocess
import sys
import xml.etree.ElementTree as ET

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.sim.plugin.runs import HEAD, printed, run, run_pytest

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.slow

__all__ = ["run"]

CORRECT = """
@pytest.mark.simulate(seeds=1, size=1)
def test_correct(cluster):
    cluster.propose("a")
"""
WRONG = """
class TestHash:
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


@pytest.mark.parametrize("options", [(), ("-n2", "-v")], ids=["alone", "xdist"])
def test_second_runs_come_last_and_their_failure_is_reported_everywhere(run, pytester, options):
    pytester.makeconftest(SHARED)
    result = run(CORRECT + WRONG + "\ndef test_plain(): pass", "--junitxml=junit.xml", *options)
    events = (pytester.path / "events").read_text().splitlines()
    assert events[events.index("second begins") :] == 2 * ["second begins", "second ends"]
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    assert f"FAILED test_it.py::TestHash::{NAME}" in printed(result)
    (case,) = ET.parse(pytester.path / "junit.xml").findall(".//testcase[failure]")
    assert case.get("name") == f"{NAME}[second run]"
    assert DIFFERS in case.find("failure").text
    assert f'{NAME}"' in (pytester.path / ".pytest_cache/v/cache/lastfailed").read_text()


HASHING = """
class Shards:
    def apply(self, key: str) -> int:
        return hash(key)
    def query(self, _: None) -> None:
        pass

@pytest.mark.simulate(seeds=1, size=1, machine=Shards)
def test_shards(cluster):
    cluster.apply("a")
"""


def test_failure_names_the_line_that_calls_hash(run):
    line = (HEAD + HASHING).strip().splitlines().index("        return hash(key)") + 1
    assert f"test_it.py:{line}: hash() of a string is different in each process" in printed(run(HASHING))


AT_TEARDOWN = """
outcomes = []

def pytest_runtest_logreport(report):
    outcomes.append(report.outcome)
    if report.when == "teardown":
        with open("results", "a") as results:
            print(*outcomes, file=results)
        outcomes.clear()
"""


def test_failure_reaches_a_plugin_that_waits_for_the_teardown(run, pytester):
    """pytest-html is such a plugin."""
    pytester.makeconftest(AT_TEARDOWN)
    run(WRONG).assert_outcomes(passed=1, failed=1)
    assert (pytester.path / "results").read_text().splitlines()[-1] == "passed failed passed"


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
import socket

def pytest_addoption(parser):
    parser.addoption("--shard", type=int)
    parser.addoption("--mock-port", type=int)
    parser.addoption("--results")

def pytest_configure(config):
    global server, results
    server = config.option.mock_port and socket.create_server(("127.0.0.1", config.option.mock_port))
    results = config.option.results and open(config.option.results, "w", buffering=1)

def pytest_collection_modifyitems(config, items):
    del items[: config.option.shard or 0]

def pytest_runtest_logreport(report):
    if results:
        print(report.nodeid, file=results)
"""
UNRELATED = """
import logging, os
assert "LEFT_BEHIND" not in os.environ

def test_of_another_shard(): pass

def test_unrelated():
    logging.warning("of the first run")
    os.environ["LEFT_BEHIND"] = "1"
    os.chdir("..")
"""


def test_second_run_repeats_no_effect_of_an_option(pytester):
    pytester.makeini("[pytest]\naddopts = -m 'not simulate' -k nothing\nlog_file = log")
    pytester.makepyfile(conftest=OPTIONS, test_it=HEAD + UNRELATED + WRONG)
    options = "--shard=1", "--results=results", f"--mock-port={free_addresses(1)[1][1]}"
    assert DIFFERS in printed(run_pytest(pytester, *options, "-m", "", "-k", "test"))
    assert "test_unrelated" in (pytester.path / "results").read_text()
    assert "of the first run" in (pytester.path / "log").read_text()


ONLY_FIRST = """
def test_unrelated(pytestconfig):
    assert not pytestconfig.getoption("simulate_digests")

@pytest.mark.xdist_group("database")
@pytest.mark.simulate(seeds=1, size=1)
def test_other(cluster):
    cluster.propose("b")
"""


@pytest.mark.parametrize(
    "configured",
    ["--ff", "--strict-config\ncache_dir = cache", ".", "test_it.py", "-n1 --dist loadgroup"],
    ids=["failed_first", "cache", "folder", "file", "groups"],
)
def test_correct_tests_pass_with_configured_options(run, pytester, configured):
    pytester.makeini(f"[pytest]\naddopts = {configured}")
    run(CORRECT + ONLY_FIRST).assert_outcomes(passed=3)


BLOCKS = """
import pytest

class Block(pytest.Module):  # pytest-describe has such collectors within a file.
    def _getobj(self):
        return self.parent.obj.block

def pytest_pycollect_makeitem(collector, name):
    if name == "block":
        block = Block.from_parent(collector, path=collector.path, nodeid=f"{collector.nodeid}::block")
        block.name = name
        return block
"""


def test_second_run_finds_a_nested_test_from_a_subfolder_of_a_path_with_brackets(pytester):
    (folder := pytester.path / "[work]/backend").joinpath("tests").mkdir(parents=True)
    (folder.parent / "pytest.ini").write_text("[pytest]")
    (folder / "block.py").write_text(HEAD + WRONG)
    (folder / "tests/conftest.py").write_text(BLOCKS)
    (folder / "tests/test_it.py").write_text("import block")
    command = [sys.executable, "-m", "pytest", f"--basetemp={pytester.path / 'basetemp'}", "tests"]
    ended = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=HANG_S, check=False)
    assert f"test_it.py::block::TestHash::{NAME}' --simulate-seed 0" in ended.stdout, ended.stdout


FOR_WORKERS = """
import os

def pytest_configure(config):
    if hasattr(config, "workerinput"):
        os.environ["DATABASE"] = config.workerinput["workerid"]
        os.environ["NOT_TEXT"] = chr(0xDCFF)
"""


def test_second_run_has_the_environment_of_its_worker(run, pytester):
    pytester.makeconftest(FOR_WORKERS)
    check = "import os\nassert os.environ['DATABASE'] == os.environ['PYTEST_XDIST_WORKER']\n"
    run(check + CORRECT, "-n1").assert_outcomes(passed=1)


SLOW = """
import pytest

def pytest_addoption(parser):
    parser.addoption("--slow", action="store_true")

def pytest_collection_modifyitems(config, items):
    if not config.option.slow:
        {}
"""


def test_skipped_second_run_is_reported_and_its_advice_works(run, pytester, monkeypatch):
    pytester.makeconftest(SLOW.format("items[0].add_marker(pytest.mark.skip)"))
    result = run(WRONG, "--slow", "--junitxml=junit.xml", "-v")
    result.assert_outcomes(passed=1, skipped=1)
    assert f"{NOT_REPEATED}test_it.py::TestHash::{NAME}" in printed(result)
    assert "PYTEST_ADDOPTS" in ET.parse(pytester.path / "junit.xml").find(".//skipped").text
    monkeypatch.setenv("PYTEST_ADDOPTS", "--slow")
    assert DIFFERS in printed(run(WRONG))


def test_second_run_keeps_the_configured_selection(run, pytester, monkeypatch):
    skipping = SLOW.format("items[0].add_marker(pytest.mark.skip)")
    pytester.makeconftest(skipping.replace("option.slow", "option.markexpr"))
    monkeypatch.setenv("PYTEST_ADDOPTS", "-m simulate")
    assert DIFFERS in printed(run(WRONG))


def test_second_run_without_its_test_fails(run, pytester):
    pytester.makeconftest(SLOW.format("items.clear()"))
    run(WRONG, "--slow").assert_outcomes(passed=1, failed=1)


def test_endless_second_run_fails_its_test(run):
    result = run("from totora.sim.plugin import hash_seeds\nhash_seeds.HANG_S = 0\n" + CORRECT)
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    assert "does not end within 0 s" in printed(result)


EDITOR = """
collected_tests_so_far = {}()

def pytest_report_teststatus(report):
    if report.when == "call" and report.nodeid not in collected_tests_so_far:
        collected_tests_so_far.{}(report.nodeid)
        with open("results", "a") as results:
            print(report.outcome, file=results)
"""


@pytest.mark.slow
@pytest.mark.parametrize("collection", [("list", "append"), ("set", "add")], ids=["list", "set"])
def test_failure_is_the_last_result_that_vs_code_gets(run, pytester, collection):
    """Like this stand-in, its plugin sends only a test's first result. The summary of -rA repeats all results."""
    pytester.makepyfile(vscode_pytest=EDITOR.format(*collection))
    pytester.syspathinsert()
    run(WRONG + WRONG.replace("TestHash", "TestOther"), "-p", "vscode_pytest", "-rA")
    assert (pytester.path / "results").read_text().split() == ["passed", "passed", "failed", "failed"]
