"""An annotation may name what only type checkers import, with or without `from __future__ import annotations`."""

import re
import sys
from pathlib import Path
from types import ModuleType

import pytest

import totora

HEADERS = ["from __future__ import annotations", ""]
IMPORTS = """
import asyncio
from typing import TYPE_CHECKING, ClassVar
from totora import *
from totora.sim import check_stored_machine
if TYPE_CHECKING:
    from somewhere import Unknown
"""
PROGRAMS = {
    "stored machine": """
class Count:
    is_storage_failure = None
    def open(self, directory: Unknown) -> Unknown:
        self.path = directory / "index"
    def applied_index(self) -> Unknown:
        return int(self.path.read_text()) if self.path.exists() else 0
    def apply(self, name: str, index: Unknown) -> None:
        self.path.with_suffix(".new").write_text(str(index))
        self.path.with_suffix(".new").replace(self.path)
    def query(self, _: None) -> int:
        return self.applied_index()

def make() -> Unknown:
    return Count()

check_stored_machine(make, ["a"], [None])
""",
    "leader task": """
class Echo:
    applied_index: Unknown = 0
    def apply(self, name: str) -> str:
        return name
    def query(self, _: None) -> None: ...
    def snapshot(self) -> Unknown:
        return [b""]
    def restore(self, parts: Unknown) -> None: ...

async def job(leading: Unknown) -> None:
    await asyncio.sleep(60)

service = Service(machine=Echo(), leader_task=job)
with service.testing():
    assert service.wait(service.apply, "a") == "a"
""",
    "SQLite methods": """
class Echo(SqlDatabase):
    helper: Unknown
    def upper(self, name: Unknown) -> Unknown:
        return name.upper()
    @command
    def add(self, name: str) -> str:
        return self.upper(name)

echo = Echo()
with Service(machine=echo).testing():
    assert echo.add.wait("a") == "A"
""",
    "transactional class": """
class Echo(Transactional):
    names: list[str]
    def upper(self, name: Unknown) -> Unknown:
        return name.upper()
    @migration(2)
    def convert(self) -> Unknown: ...
    @command
    def add(self, name: str) -> str:
        self.names.append(name)
        return self.upper(name)

echo = Echo()
with Service(echo).testing():
    assert echo.add.wait("a") == "A"
""",
}


@pytest.mark.slow
@pytest.mark.parametrize("header", HEADERS, ids=["future", "native"][: len(HEADERS)])
@pytest.mark.parametrize("program", PROGRAMS)
def test_unknown_name_does_no_harm_where_totora_needs_no_type(program, header, monkeypatch):
    module = ModuleType("annotated_program")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(header + IMPORTS + PROGRAMS[program], vars(module))  # noqa: S102 - The header must be the first line.


def test_signatures_are_read_in_one_place():
    root = Path(totora.__file__).parent
    reading = re.compile(
        r"inspect\.(signature|get_annotations)\(|from inspect import .*\b(signature|get_annotations)\b"
    )
    readers = {
        path.relative_to(root).as_posix()
        for path in root.rglob("*.py")
        if reading.search(path.read_text("utf-8"))
    }
    assert readers == {"sim/pytest_plugin.py"}, (
        "use schema.signatures, unless the function is one of a library"
    )
