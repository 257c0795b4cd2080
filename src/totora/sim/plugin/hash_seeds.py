"""Runs the simulated tests that have passed again, each in a second pytest with another PYTHONHASHSEED.

That process sets up and tears down shared fixtures too, which may drop the tables of a database. So the second runs
begin only after the last test of all workers, and run one at a time.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Generator
from copy import copy
from pathlib import Path
from typing import Any, Final

import pytest

from .fault_counts import add_counts

REPEATED_MAX: Final = 3
"""The maximum number of seeds that run again with another PYTHONHASHSEED."""

HANG_S: Final = 600

_ATTRIBUTE: Final = "totora_second_run"
"""The attribute of a test report that describes the second run. Workers of pytest-xdist send only reports."""

_PROJECT_ARGUMENTS: Final = pytest.StashKey[list[str]]()


def pytest_load_initial_conftests(
    early_config: pytest.Config, parser: pytest.Parser, args: list[str]
) -> None:
    """Remember the options that a `conftest.py` will define, and the paths by which pytest finds that file.

    They are the arguments that pytest does not know yet. The second pytest cannot simply get all arguments, because some
    write reports or start a debugger.
    """
    known, unknown = parser.parse_known_and_unknown_args(args)
    of_project = {*known.file_or_dir, *unknown}
    words = map(str, early_config.invocation_params.args)  # The second pytest reads `addopts` itself.
    early_config.stash[_PROJECT_ARGUMENTS] = [word for word in words if word in of_project]


def prepare_second_runs(config: pytest.Config) -> None:
    """Let the first pytest start the second runs, and limit a second pytest to its test."""
    if test := config.getoption("simulate_test"):
        config.args = [test]
    elif not hasattr(config, "workerinput"):  # A worker of pytest-xdist may end before the others.
        config.pluginmanager.register(_SecondRuns(config))


def add_digests(item: pytest.Item, reports: list[pytest.TestReport], digests: dict[int, str]) -> None:
    """Hand the hash of each seed's run to the process that compares them, after a test has passed."""
    if file := item.config.getoption("simulate_digests"):
        Path(file).write_bytes("".join(f"{seed} {digest}\n" for seed, digest in digests.items()).encode())
    elif digests:
        # The test's ID would not do: it is relative to another folder, and pytest-xdist may append a group to it.
        classes = [each.name for each in item.listchain() if isinstance(each, pytest.Class)]
        test = "::".join((str(item.path), *classes, item.name))
        # Fixtures often name their database after the worker.
        worker = {name: value for name, value in os.environ.items() if name.startswith("PYTEST_XDIST_")}
        (call,) = (report for report in reports if report.when == "call")
        setattr(call, _ATTRIBUTE, (test, worker, list(digests.items())[:REPEATED_MAX]))


class _SecondRuns:
    """A plugin that makes the second runs, and adds a failed report for each test that fails or differs there."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._import_path = [str(each) for each in (*sys.path, config.rootpath)]
        self._waiting: list[pytest.TestReport] = []
        self._skipped: list[str] = []

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.passed and hasattr(report, _ATTRIBUTE):
            self._waiting.append(copy(report))

    # As the innermost wrapper, this adds its failures before other plugins look at the session's result.
    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_runtestloop(self, session: pytest.Session) -> Generator[None, object, object]:
        environment = dict(os.environ)  # Unrelated tests may change it.
        result = yield
        if self._waiting and (terminal := self._config.pluginmanager.get_plugin("terminalreporter")):
            terminal.write("\nrepeating simulated tests with another PYTHONHASHSEED ", flush=True)
        while self._waiting and not (session.shouldfail or session.shouldstop):
            report = self._waiting[0]
            if why := self._difference(report, environment):
                # The first report has already counted the test's duration and faults.
                report.outcome, report.longrepr, report.duration = "failed", why, 0.0
                add_counts(report, [])
                self._config.hook.pytest_runtest_logreport(report=report)
            del self._waiting[0]
        return result

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        notes = [f"{test}, because a second pytest skips it" for test in self._skipped]
        if self._waiting:
            notes.append(f"{len(self._waiting)} of the passed tests, because pytest has stopped early")
        for note in notes:
            terminalreporter.line(f"not repeated with another PYTHONHASHSEED: {note}", yellow=True)

    def _difference(self, report: pytest.TestReport, environment: dict[str, str]) -> str | None:
        """Run a test in a second pytest. Return how it fails or differs there, or None."""
        config = self._config
        test, worker, digests = getattr(report, _ATTRIBUTE)
        hash_seed = "2" if environment.get("PYTHONHASHSEED") == "1" else "1"
        alone: int | None = config.getoption("simulate_seed")
        # The import path depends on how pytest was started: only `python -m pytest` adds the current folder.
        # `alter_sys` puts pytest into `sys.argv[0]`, by which some projects choose their settings for tests.
        program = (
            f"import pytest, runpy, sys; sys.path[:] = {self._import_path!a}; "
            "runpy.run_module('pytest', run_name='__main__', alter_sys=True)"
        )
        with tempfile.TemporaryDirectory() as folder:
            file = Path(folder, "digests")
            command = [
                *(sys.executable, "-P", "-c", program),
                *_inherited_options(config, Path(folder)),
                f"--simulate-seeds={len(digests)}" if alone is None else f"--simulate-seed={alone}",
                f"--simulate-digests={file}",
                f"--simulate-test={test}",
                *(config.stash.get(_PROJECT_ARGUMENTS, None) or config.args),
            ]
            try:
                ended = subprocess.run(
                    command,
                    cwd=config.invocation_params.dir,
                    env={**environment, **worker, "PYTHONHASHSEED": hash_seed},
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.STDOUT,
                    errors="replace",
                    timeout=HANG_S,
                    check=False,
                )
            except subprocess.TimeoutExpired:
                return f"the test passes here, but does not end within {HANG_S} s with PYTHONHASHSEED={hash_seed}"
            if ended.returncode not in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
                return (
                    f"the test passes here, but not in a process of its own with PYTHONHASHSEED={hash_seed} "
                    f"(hash_seeds=False in the mark leaves that out):\n\n{ended.stdout}"
                )
            if not file.exists():
                self._skipped.append(report.nodeid)
                return None
            there = dict(line.split() for line in file.read_text().splitlines())
        shown = test.removeprefix(f"{config.invocation_params.dir}{os.sep}")
        for seed, digest in digests:
            if there.get(str(seed)) != digest:
                return (
                    f"seed {seed} is another run in a process with PYTHONHASHSEED={hash_seed}: the order of a set, or an "
                    "address in memory, affects the state machine or the requests of the test, or the test uses random numbers "
                    "that are not from cluster.chance.\nIterate over sorted(...), or keep a dict, which has an order of its own."
                    f"\nalone: PYTHONHASHSEED={hash_seed} pytest '{shown}' --simulate-seed {seed}"
                )
        return None


def _inherited_options(config: pytest.Config, folder: Path) -> list[str]:
    """Return the options with which a second pytest runs the same test, but leaves the files of the first alone.

    folder: where it may write. It would empty a configured temporary directory, and remove earlier runs from the default.
    """
    options = [
        "-q",
        *("-m", "", "-k", ""),  # `addopts` may exclude a test that the user has asked for.
        f"--basetemp={folder / 'tmp'}",
        f"--rootdir={config.rootpath}",
        f"--import-mode={config.getoption('importmode')}",
    ]
    if config.inipath is not None:
        options += ["-c", str(config.inipath)]
    for plugin in config.getoption("plugins") or ():
        if plugin != "no:terminal":
            options += ["-p", plugin]
    for override in config.getoption("override_ini") or ():
        options += ["-o", override]
    for warning in config.getoption("pythonwarnings") or ():
        options += ["-W", warning]
    of_plugins = {
        "cacheprovider": f"--override-ini=cache_dir={folder / 'cache'}",
        "logging": f"--log-file={folder / 'log'}",
        "pytest_cov": "--no-cov",
        "xdist": "-n0",
    }
    return options + [each for name, each in of_plugins.items() if config.pluginmanager.has_plugin(name)]
