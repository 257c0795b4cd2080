"""The commands of `totora` with a `Service` that has a state machine."""

import sys
from pathlib import Path

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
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
    ["state --data .", "export", "import -", "undo --from 2 --to 3", "timers", "failed-timers", "log"],
)
def test_command_for_objects_says_so(project, words):
    line = totora(*words.split(), "--objects", "state:service", **project).failed()
    assert "only for replicated objects, and Total is a state machine" in line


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
