"""The temporary node of a project's tests. Once a process runs tests, its new connections cannot reach the cluster."""

# pyright: basic, reportIncompatibleMethodOverride=false

from __future__ import annotations

import atexit
import sys
import threading
from contextlib import ExitStack
from typing import Any, Final, NoReturn

from django.db.backends.base.creation import BaseDatabaseCreation

from ..config import Settings
from ..errors import ConfigurationError
from ..raft.service.service import Service, _without_event
from .nodes import SqlDatabase, database

TEST_CASE_S_MAX: Final = 86_400
"""A `TestCase` is one transaction for all its tests."""


class _TestService(Service):
    def __init__(self) -> None:
        patient = Settings(command_timeout_s=TEST_CASE_S_MAX, migration_timeout_s=TEST_CASE_S_MAX)
        super().__init__(machine=SqlDatabase(), settings=patient)
        self.node: Final = ExitStack()
        for event in "slow_call", "still_running":  # Each `TestCase` would cause these warnings.
            self.node.enter_context(_without_event(event))
        self.node.enter_context(self.testing())
        atexit.register(self.node.close)  # Django destroys nothing with --keepdb.

    def _configured(self) -> NoReturn:
        """A thread or an exit handler may outlive the node."""
        raise ConfigurationError("the tests have ended, and their temporary node with them")


_starting: Final = threading.Lock()
_tests: _TestService | None = None


def database_of_process() -> SqlDatabase:
    """Django creates the database of its tests only after it has run `AppConfig.ready` and imported the tests."""
    runs_tests = sys.argv[1:2] == ["test"] or "pytest_django" in sys.modules
    tests = _tests or (_started() if runs_tests else None)
    return database if tests is None else tests.machine


def _started() -> _TestService:
    global _tests
    with _starting:
        if _tests is None or _tests._test_node is None:
            _tests = _TestService()
        return _tests


class DatabaseCreation(BaseDatabaseCreation):
    def test_db_signature(self) -> Any:
        """Each test runner calls this, even if no test declares a database. Such tests would get the real one."""
        if _tests is None:
            self.connection.close()
        _started()
        return super().test_db_signature()

    def _get_test_db_name(self) -> str:
        return "temporary totora node"

    def _create_test_db(self, verbosity: int, autoclobber: bool, keepdb: bool = False) -> None:
        _started()

    def _destroy_test_db(self, test_database_name: str, verbosity: int) -> None:
        if _tests is not None:
            _tests.node.close()
