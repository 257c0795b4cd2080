"""Tests of the benchmark of all operations."""

import asyncio
import inspect
import json
import time

import pytest

from bench.harness.steps import cost_of
from bench.tools.operations import WORKLOADS, measure
from support.waiting import run
from totora import objects
from totora.etcd import Etcd

pytestmark = pytest.mark.release

LOCAL = {
    "Locks.lock",
    "Locks.semaphore",
    "Locks.election",
    "Held.check",
    "Held.ended",
    "Held.end",
    "Held.lose",
    "Held.renewed",
    "Etcd.listen",
}
"""Methods that do not use the replicated items."""

COMPOSED = {
    "Dict.mirror",
    "Mirror.copy",
    "Mirror.items",
    "Mirror.values",
    "Mirror.refresh",
    "Once.run",
    "Once.wait",
    "Request.direct",
    "Request.wait",
}
"""Methods that read a local copy, or consist of the measured ones."""


def names_of(workload):
    return {operation.name for operation in workload.operations() + workload.bulk_operations()}


def test_every_public_method_has_a_case():
    public = {
        f"{kind.__name__}.{name}"
        for kind in (Etcd, *(getattr(objects, name) for name in objects.__all__))
        for name, value in vars(kind).items()
        if not name.startswith("_") and inspect.isroutine(value)
    }
    measured = {
        name.split()[0] for kind in WORKLOADS.values() for name in names_of(kind(1)) if ":" not in name
    }
    assert measured == public - LOCAL - COMPOSED, "add the operation in bench/workloads"


@pytest.mark.parametrize("name", WORKLOADS)
def test_every_case_runs(name, capsys):
    run(measure(name, [20], waiters=2, calls=1))
    lines = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [line for line in lines if "error" in line] == []
    measured = {line.get("operation") or line["bulk"] for line in lines if line["waiters"]}
    assert measured == names_of(WORKLOADS[name](1))


def test_blocking_work_counts_as_one_step():
    async def block():
        end_s = time.thread_time() + 0.01
        while time.thread_time() < end_s:
            pass

    assert run(cost_of(block())).step_s >= 0.01


def test_thread_that_holds_the_interpreter_counts_as_a_step():
    cost = run(cost_of(asyncio.to_thread(sum, range(5_000_000))))
    assert cost.step_s >= cost.cpu_s / 2
