"""Follows the tutorial: runs its counter in three processes, and kills one with `kill -9`."""

from __future__ import annotations

import re
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from support.waiting import eventually_in_thread
from tests.examples.process import Process
from tests.pages import ROOT, with_free_ports

PAGE = (ROOT / "docs/guide/tutorial.md").read_text()


def numbers(processes: list[Process]) -> list[int]:
    text = "\n".join(line for process in processes for line in process.lines)
    return [int(number) for number in re.findall(r"the counter is at (\d+)", text)]


@pytest.mark.ci
def test_counter_survives_kill_9(tmp_path: Path) -> None:
    (code,) = re.findall(r"^```py\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)
    assert len([line for line in code.splitlines() if line.strip()]) <= 20, "a reader types it"
    (tmp_path / "counter.py").write_text(code.replace("time.sleep(1)", "time.sleep(0.1)"))
    (nodes,) = re.findall(r"TOTORA_NODES=(.*)", with_free_ports(PAGE))
    (command,) = re.findall(r"totora (run .*) \\$", PAGE, re.MULTILINE)
    with ExitStack() as stack:

        def start(id: int, run: int = 1) -> Process:
            words = command.replace("$1", str(id)).replace("python", sys.executable).split()
            process = Process(
                tmp_path / f"{id}-{run}", "totora.cli", *words, cwd=tmp_path, TOTORA_NODES=nodes
            )
            stack.callback(process.end)
            return process

        three = [start(id) for id in (1, 2, 3)]
        for process in three:
            process.says("the counter is at")
        three[0].end()
        before = max(numbers(three))
        eventually_in_thread("the others go on", lambda: max(numbers(three)) > before + 10)
        again = start(1, run=2)
        again.says("the counter is at")
        assert min(numbers([again])) > before, "it has caught up"
        counted = numbers([*three, again])
        assert len(set(counted)) == len(counted), "no number twice"
