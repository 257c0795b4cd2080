"""Traces for the tests of the run player."""

import json
import re
from typing import Any, Final

from tests.mutants.example import BREAKS, seeded_bug
from totora.sim.simulation import Simulation
from totora.trace.records import Record, dump_record

__all__ = ["HOSTILE", "data_of", "hostile_trace", "trace_with_a_violation"]

HOSTILE: Final = "</script><script>document.title = 'owned'</script><img src=x onerror=\"document.title='owned'\"> '\"&amp;"
"""A text that changes the page if it is used as HTML."""


def trace_with_a_violation() -> list[bytes]:
    """The trace of a short run with a seeded bug. Its last step is not allowed."""
    lines: list[bytes] = []

    def record(what: Record) -> None:
        lines.append(dump_record(what))

    with seeded_bug():
        assert Simulation(BREAKS, record=record).run().violation is not None
    return lines


def hostile_trace() -> list[bytes]:
    """One node elects itself and appends an entry. The name of the node and the content of the entry are hostile."""
    step = {
        "type": "step",
        "t_ns": 1,
        "node": 1,
        "role": "leader",
        "term": 1,
        "voted_for": 1,
        "commit_index": 0,
    }
    last = {"last_index": 1, "last_term": 1}
    records: list[dict[str, Any]] = [
        {"type": "header", "voters": [1], "run": {"names": {"1": HOSTILE}}},
        {"type": "started", "t_ns": 0, "node": 1, "term": 0, "voted_for": None, "commit_index": 0, "log": []},
        step
        | {"event": "tick", "role": "candidate", "last_index": 0, "last_term": 0}
        | {"wrote": {"token": 1, "hard_state": [1, 1]}},
        step
        | last
        | {"event": "persisted", "token": 1}
        | {"wrote": {"token": 2, "batches": [[1, 1, 1, 0, 7]]}, "entries": {"1": HOSTILE}},
        step | last | {"event": "persisted", "token": 2, "commit_index": 1},
    ]
    return [json.dumps(record).encode() for record in records]


def data_of(page: str) -> dict[str, Any]:
    """The data in a page."""
    found = re.search(r'<script type="application/json" id="run">(.*?)</script>', page, re.DOTALL)
    assert found is not None
    data: dict[str, Any] = json.loads(found[1])
    return data
