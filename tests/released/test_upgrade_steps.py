"""A program that an upgrade step concerns is refused, and runs after that step."""

import sys
from types import ModuleType

import pytest

from tests.released.upgrade_steps import upgraded
from totora import ConfigurationError, InvalidRequest

HEADER = """
from dataclasses import dataclass
from totora import Service
"""
PROGRAMS = {
    "snapshot_is_copy": """
class Machine:
    is_storage_failure = None
    index = 0
    def open(self, directory): ...
    def applied_index(self): return self.index
    def apply(self, command: str, index: int) -> str:
        self.index = index
        return command
    def query(self, _: None) -> None: ...
    def snapshot(self): return [b"%d" % self.index]
    def restore(self, parts): self.index = int(next(parts))

command = "JPY"
""",
    "applied_index": """
class Machine:
    def applied_index(self): return 0
    def apply(self, command: str) -> str: return command[self.applied_index():]
    def query(self, _: None) -> None: ...

command = "JPY"
""",
    "currency is no field": """
@dataclass
class Payment:
    currency = "EUR"
    cents: int

class Machine:
    def apply(self, command: Payment) -> str: return command.currency
    def query(self, _: None) -> None: ...

command = Payment(900)
command.currency = "JPY"
""",
}
END = """
service = Service(machine=Machine)
with service.testing():
    assert service.wait(service.apply, command) == "JPY"
"""


@pytest.mark.slow
@pytest.mark.parametrize("refusal", PROGRAMS)
def test_step_makes_a_refused_program_run(refusal, monkeypatch):
    def run(source):
        module = ModuleType("released_program")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(source, vars(module))  # noqa: S102 - The steps edit source.

    source = HEADER + PROGRAMS[refusal] + END
    with pytest.raises((ConfigurationError, InvalidRequest), match=refusal):
        run(source)
    run(upgraded(source))
