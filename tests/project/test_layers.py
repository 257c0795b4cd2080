"""What the import contracts cannot check."""

import subprocess
import sys
from pathlib import Path

import pytest

import totora

SOURCE = Path(totora.__file__).parent

SCENARIO = """
import asyncio, sys, threading
from support.ports import free_addresses
from tests.classes.effects.ledger import Ledger
from totora import Node, Replicated, command
from totora.objects import Dict, Locks, Queue

EVERY_NODE = (
    "/classes/plain/", "/user_code/completeness.py", "/fingerprint/interception.py",
    "/replica/migration_run.py", "/replica/replay.py", "/replica/tentative_migration.py",
)

class Plain(Replicated):
    count: int

    @command
    def add(self) -> None:
        self.count += 1

def cover(frame, event, _):
    code, caller = frame.f_code, frame
    if any(place in code.co_filename for place in EVERY_NODE):
        while caller and "importlib" not in caller.f_code.co_filename:
            caller = caller.f_back
        if caller is None:
            covered.add(code.co_qualname)

async def main(directory, kind):
    nodes = free_addresses(1)
    for _ in range(2):
        ledger, names = Ledger(), Dict(str, "names")
        objects = [ledger, names, Queue(str, "mails"), Locks(), *[Plain()] * (kind == "plain")]
        async with Node(1, nodes, objects=objects, data_dir=directory) as node:
            await names.put("a", "b")
            await node.snapshot()
            total = await ledger.reached(0)
            await ledger.pay.using(key=str(total))(1)
            await ledger.pay_later(1, 0)
            await ledger.reached(total + 2)
            await node.snapshot()
            await ledger.fill(10, "x")
            await ledger.all_receipts()

covered = set()
sys.settrace(cover), threading.settrace(cover)
asyncio.run(main(*sys.argv[1:]))
print(*sorted(covered))
"""


@pytest.mark.ci
@pytest.mark.parametrize("kind", ["transactional", "plain"])
def test_only_a_program_with_a_plain_class_runs_functions_of_every_node(tmp_path, kind):
    command = [sys.executable, "-c", SCENARIO, str(tmp_path / "data"), kind]
    covered = subprocess.check_output(command, cwd=Path(__file__).parents[2], text=True).split()
    assert "Scan.steps" in covered if kind == "plain" else covered == []


def test_only_classes_read_the_metadata_of_objects():
    readers = [path for path in SOURCE.rglob("*.py") if ".__totora__" in path.read_text("utf-8")]
    assert {path.relative_to(SOURCE).parts[:2] for path in readers} == {("classes", "declaring")}
