"""`deploy/check_service.py` tells the scripts whether every node executes the commands of a service."""

import subprocess
import sys

import pytest

from tests.deploy.page import DEPLOY

pytestmark = pytest.mark.slow

CLASSES = """
from totora import Replicated, Service, Settings, Transactional, command
from totora.objects import Locks
from totora.sqlite import SqlDatabase, SqliteMachine

print("Python SQLite")

class Total:
    def __init__(self):
        raise AssertionError("only a node may create the machine")

    def apply(self, amount: float) -> None: ...
    def query(self, name: str) -> float: ...

class Rows(SqliteMachine):
    def apply(self, amount: float) -> None: ...
    def query(self, name: str) -> float: ...

class Methods(SqliteMachine):
    @command
    def add(self, amount: float) -> None: ...

class Plain(Replicated):
    @command
    def add(self, amount: float) -> None: ...

class Once(Transactional):
    @command
    def add(self, amount: float) -> None: ...
"""


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("machine=Total", "Python"),
        ("machine=Rows()", "Python SQLite"),
        ("machine=Rows(), settings=Settings(mixed_versions=True)", ""),
        ("machine=Methods()", ""),
        ("machine=SqlDatabase()", ""),
        ("Once(), Plain()", "Python"),
        ("Once(), execute_on='all'", "Python"),
        ("Once(), Locks()", ""),
    ],
)
def test_dependencies_of_a_service(tmp_path, arguments, expected):
    (tmp_path / "state.py").write_text(f"{CLASSES}\nservice = Service({arguments})\n")
    ended = subprocess.run(
        ["sh", "-c", '"$0" - state:service 3>&1 >&2', sys.executable],
        input=(DEPLOY / "check_service.py").read_text(),
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )
    assert (ended.returncode, ended.stdout) == (0, expected), ended.stderr
