"""`make test-all` continues after an interruption or a failure, and succeeds only if all its tests have passed."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.machinery.cores import usable_cores
from tests.machinery.programs import ROOT
from tests.machinery.sample_project import create_project

SAMPLE = """
import os, time, pytest

pytestmark = pytest.mark.slow

def fault(name): return name in os.environ["FAULTS"].split()

@pytest.fixture(autouse=True)
def noted(request):
    with open("build/ran", "a") as file:
        print(request.node.name.removeprefix("test_"), file=file)
    yield
    assert not (request.node.name == "test_teardown" and fault("teardown"))

@pytest.mark.parametrize("seed", range(50))
def test_search(seed): pass

@pytest.mark.xfail
def test_expected(): assert False

def test_crash():
    if fault("crash"): os._exit(1)

def test_hang():
    if fault("hang"): time.sleep(600)

def test_call(): assert not fault("call")

def test_teardown(): pass

def test_skip():
    if fault("skip"): pytest.skip()

@pytest.mark.release
def test_surplus(): assert False

@pytest.mark.alone
def test_idle(): pass
"""

OTHER_STEPS = """
coverage test-django:
\t@echo $@ >>build/ran; case "$$FAULTS" in *$@*) exit 1; esac
"""


class Project:
    """A few tests with the real Makefile, in which the set-up and the steps without a journal are replaced."""

    def __init__(self, folder):
        self.folder = folder
        tests = create_project(folder)
        for name in ("build", "src", "tools", "tests/some"):
            (folder / name).mkdir()
        shutil.copy(ROOT / "tools/steps.py", folder / "tools")
        (folder / "Makefile").write_text((ROOT / "Makefile").read_text() + OTHER_STEPS)
        (tests / "some/test_sample.py").write_text(SAMPLE)
        (tests / "test_other.py").write_text("def test_other(): pass")
        self.journal = folder / "build/test-all/test-parallel.jsonl"

    @contextmanager
    def started(self, *words, faults=""):
        (self.folder / "build/ran").write_text("")
        no_setup = [
            f"{name}="
            for name in [
                "READY",
                "COMPILED",
                "CLIENTS",
                "RELEASED",
                "SQLITES",
                "DJANGO",
                "S3",
                "SURROUNDINGS",
            ]
        ]
        # The variables of the make that runs this test must not reach the inner one.
        env = {
            "PATH": os.environ["PATH"],
            "FAULTS": faults,
            "PYTEST_ADDOPTS": "-p xdist.plugin --basetemp=build/temporary",
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        }
        command = ["make", "test-all", f"BIN={Path(sys.executable).parent}", "WORKERS=0", *no_setup, *words]
        streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        with subprocess.Popen(command, cwd=self.folder, env=env, process_group=0, **streams) as make:
            try:
                yield make
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(make.pid, signal.SIGKILL)

    def run(self, *words, faults="", succeeds):
        with self.started(*words, faults=faults) as make:
            output, _ = make.communicate(timeout=4 * HANG_S)
        assert (make.returncode == 0) == succeeds, output
        return output

    def ran(self):
        return set((self.folder / "build/ran").read_text().split())


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


@pytest.mark.release
@pytest.mark.parametrize(
    ("send", "number"), [("killpg", "SIGINT"), ("kill", "SIGTERM"), ("killpg", "SIGKILL")]
)
def test_interrupted_run_continues(project, send, number):
    words = ["ONLY=tests/some"]
    with project.started(*words, faults="hang") as make:
        eventually_in_thread("a test hangs", lambda: "hang" in project.ran())
        getattr(os, send)(make.pid, signal.Signals[number])
        make.communicate(timeout=HANG_S)
    assert make.returncode != 0
    with project.journal.open("ab") as file:
        file.write(b'\n{"nodeid": "te\0\0\xff')  # A power failure can leave this.
    assert "tests/some" in project.run(succeeds=False), "other settings would mix two runs"
    project.run(*words, succeeds=True)
    assert project.ran() == {"hang", "call", "teardown", "skip", "idle"}


@pytest.mark.release
def test_only_failures_are_repeated(project):
    faults = "call teardown skip crash coverage"
    output = project.run("WORKERS=1", "CONTINUE=0", faults=faults, succeeds=False)
    assert "without CONTINUE=0" in output, "the same command would discard the results"
    output = project.run("WORKERS=1", succeeds=True)
    assert project.ran() == {"call", "teardown", "skip", "crash", "coverage"}
    assert "\n  tests/some/test_sample.py::test_call\n" in output
    assert "make coverage: passed, after a failed attempt" in output


@pytest.mark.release
def test_run_does_not_succeed_with_results_of_other_files(project):
    project.run(faults="call", succeeds=False)
    (project.folder / "src/new.py").write_text("# A change.")
    assert "src/new.py" in project.run(succeeds=False)
    assert not project.ran()
    assert "no failure is left" in project.run("CONTINUE=1", succeeds=False)
    assert project.ran() == {"call"}
    project.run(succeeds=True)
    assert project.ran() >= {"call", "hang", "coverage", "test-django", "idle"}


@pytest.mark.release
def test_leak_fails_each_attempt_although_another_test_reports_it(project):
    (project.folder / "tests/test_other.py").write_text(
        "import tempfile\ndef test_leak(): tempfile.mkdtemp()\ndef test_last(): pass"
    )
    for workers in "WORKERS=1", "WORKERS=0":
        assert "left behind: file" in project.run("ONLY=tests/test_other.py", workers, succeeds=False)


@pytest.mark.release
def test_saved_output_and_files_of_an_editor_are_no_changes(project):
    (project.folder / "tests/test_other.py").write_text(
        "def test_other():\n for name in 'nohup.out', 'log.txt', 'src/.a.py.swp': open(name, 'w').close()"
    )
    project.run("ONLY=tests/test_other.py", succeeds=True)


@pytest.mark.release
def test_run_does_not_succeed_without_its_tests(project):
    assert "tests/missing" in project.run("ONLY=tests/some tests/missing", succeeds=False)
    assert "no tests ran" in project.run("ONLY=tests/machinery", succeeds=False)
    (project.folder / "tests/test_other.py").write_text("import pytest; pytest.importorskip('missing')")
    for wish in "CONTINUE=0", "CONTINUE=1":
        assert "make test-parallel: FAILED" in project.run(wish, succeeds=False)


@pytest.mark.release
def test_named_file_runs_completely(project):
    project.run("ONLY=tests/some/test_sample.py", succeeds=False)
    assert "surplus" in project.ran()


@pytest.mark.parametrize(("quota", "cores"), [("max 100", 8), ("250 100", 3), ("900 100", 8), (None, 8)])
def test_usable_cores_respect_the_quota_of_a_container(tmp_path, monkeypatch, quota, cores):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(8)), raising=False)
    if quota:
        (tmp_path / "cpu.max").write_text(quota)
    assert usable_cores(tmp_path / "cpu.max") == cores
