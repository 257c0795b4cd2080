"""The commands of `totora` with a `Service` that has a state machine."""

import shutil
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import started, totora

pytestmark = pytest.mark.slow

STATE = """
import msgspec
from totora import LocalFailure, Service, Settings, SqliteMachine

class Add(msgspec.Struct, tag=True):
    number: int

class Fail(msgspec.Struct, tag=True):
    pass

class Total(SqliteMachine):
    tables = "CREATE TABLE numbers (number INTEGER CHECK (number >= 0))"

    def apply(self, command: Add | Fail) -> int:
        if isinstance(command, Fail):
            raise LocalFailure("the disk is gone")
        self.db.execute("INSERT INTO numbers VALUES (?)", (command.number,))
        return self.query(None)

    def query(self, _: None) -> int:
        return self.db.execute("SELECT sum(number) FROM numbers").fetchone()[0]

service = Service(machine=Total(), settings=Settings(request_timeout_s=60))
"""

METHODS = """
from totora import Service, Settings, SqliteMachine, command
from totora.sqlite import SqlDatabase

class Total(SqliteMachine):
    tables = "CREATE TABLE numbers (number)"

    @command
    def add(self, number: int) -> None:
        self.db.execute("INSERT INTO numbers VALUES (?)", (number,))

total = Total()
service = Service(machine=total, settings=Settings(request_timeout_s=60))
"""

FORKING = """
import os, sys
from state import Add, service

service.wait(service.apply, Add(1))
if not os.fork():
    service.wait(service.apply, Add(2))
    os._exit(0)
os.wait()
print(service.wait(service.query, None), "totora.classes" in sys.modules)
"""


@pytest.fixture
def project(tmp_path):
    Path(tmp_path, "state.py").write_text(STATE)
    return {"PYTHONPATH": str(tmp_path), "TOTORA_NODES": "1={}:{}".format(*free_addresses(1)[1])}


@pytest.mark.parametrize("options", [["--id", "1"], ["--dev"]], ids=["production", "dev"])
def test_forked_workers_are_served_and_the_data_is_checked(project, tmp_path, options):
    data = tmp_path / "data"
    ended = totora(
        "run", "state:service", "--data", data, *options, "--", sys.executable, "-c", FORKING, **project
    )
    assert (ended.code, ended.out) == (0, "3 False\n"), ended.err
    source = data / "dev" if "--dev" in options else data
    checked = totora("check-upgrade", "--data", source, "--objects", "state:service", **project)
    assert "starts with the same state" in checked.out, checked.err


@pytest.mark.parametrize(
    "words",
    ["state --data .", "export", "import -", "undo --from 2 --to 3", "timers", "failed-timers"],
)
def test_command_for_objects_says_so(project, words):
    line = totora(*words.split(), "--objects", "state:service", **project).failed()
    assert "only for replicated objects, and Total is a state machine" in line


@pytest.mark.parametrize("has_methods", [False, True])
def test_log_accepts_the_service_of_a_state_machine(project, tmp_path, has_methods):
    call = ("Total.add", "7") if has_methods else ("apply", '{"type": "Add", "number": 7}')
    if has_methods:
        Path(tmp_path, "state.py").write_text(METHODS)
    named = "--timeout", "60", "--objects", "state:service"
    with started("run", "state:service", "--id", "1", "--data", tmp_path / "data", **project):
        assert totora("call", *named, *call, **project).code == 0
        printed = totora("log", *named, **project)
        assert (printed.code, printed.out) == (0, totora("log", "--timeout", "60", **project).out)
        assert "7" in printed.out


def test_dev_advises_to_delete_its_data_after_an_edit_of_the_tables(project, tmp_path):
    def run_with(source):
        Path(tmp_path, "state.py").write_text(source)
        words = "run", "state:service", "--dev", "--data", tmp_path / "data"
        return totora(*words, "--", sys.executable, "-c", "from state import *; total.add.wait(1)", **project)

    assert run_with(METHODS).code == 0
    edited = METHODS.replace("(number)", "(number INTEGER)")
    refused = run_with(edited)
    assert f"the tables of {tmp_path / 'data' / 'dev'} " in refused.err
    assert (refused.code, "With --dev, you can instead delete that directory" in refused.err) == (1, True)
    shutil.rmtree(tmp_path / "data" / "dev")
    assert run_with(edited).code == 0


def test_advice_of_sql_reads_and_corrects_the_rows_of_a_sqlite_machine(project, tmp_path):
    def sql(*words):
        return totora("sql", "--timeout", "60", "--objects", "state:service", *words, **project)

    Path(tmp_path, "state.py").write_text(METHODS)
    node = "run", "state:service", "--id", "1", "--data", tmp_path / "data"
    with started(*node, **project):
        totora("call", "--timeout", "60", "--objects", "state:service", "Total.add", "7", **project)
        line = sql("SELECT * FROM numbers").failed()
        assert ("`totora export --sqlite FILE`" in line, "(SqlDatabase, since=N)" in line) == (True, True)
        assert totora("export", "--timeout", "60", "--sqlite", tmp_path / "plain.db", **project).code == 0
    with closing(sqlite3.connect(tmp_path / "plain.db")) as plain:
        assert plain.execute("SELECT * FROM numbers").fetchall() == [(7,)]
    Path(tmp_path, "state.py").write_text(METHODS.replace("(SqliteMachine)", "(SqlDatabase, since=2)"))
    with started(*node, **project):
        eventually_in_thread("version 2", lambda: sql("--write", "UPDATE numbers SET number = 8").code == 0)
        assert sql("SELECT * FROM numbers").out.split()[-1] == "8"


def test_call_says_that_a_command_without_a_result_has_taken_effect(project, tmp_path):
    Path(tmp_path, "state.py").write_text(STATE.replace("return self.query(None)", "return 2**70"))
    call = "call", "--timeout", "60", "--objects", "state:service"
    with started("run", "state:service", "--id", "1", "--data", tmp_path / "data", **project):
        line = totora(*call, "apply", '{"type": "Add", "number": 3}', **project).failed()
        assert line.startswith("totora call: apply has taken effect, so do not repeat it: ")
        assert "raised" not in line
        assert totora(*call, "query", "null", **project).out == "3\n"


def test_call_applies_and_queries_until_the_node_fails(project, tmp_path):
    def call(*words, timeout="60"):
        return totora("call", "--timeout", timeout, "--objects", "state:service", *words, **project)

    with started("run", "state:service", "--id", "1", "--data", tmp_path / "data", **project) as node:
        assert call("apply", '{"type": "Add", "number": 3}').out == "3\n"
        assert "IntegrityError" in call("apply", '{"type": "Add", "number": -1}').failed()
        for words in (
            ["apply", '{"type": "Add", "number": 1, "misspelled": 2}'],
            ["apply", '{"type": "Add", "number": 1}', "--key", "once"],
            ["add", "1"],
        ):
            refused = call(*words)
            assert (refused.code, len(refused.err.splitlines())) == (2, 1), refused
        assert call("Total.query", "null").out == "3\n"
        assert call("apply", '{"type": "Fail"}', timeout="3").code == 1
        assert node.wait(HANG_S) == 1
