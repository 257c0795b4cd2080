"""Runs the deploys of many seeds in several processes."""

from __future__ import annotations

import gc
import time
from collections import Counter
from concurrent.futures import FIRST_COMPLETED, wait
from dataclasses import dataclass, field
from functools import cache
from itertools import islice, takewhile

from tests.classes.deploys.deploy import run


@dataclass(frozen=True)
class Outcome:
    """What one seed has shown. kind, text: those of its failure; empty: it has passed."""

    seed: int
    kind: str = ""
    text: str = ""
    counts: Counter = field(default_factory=Counter)
    processor_s: float = 0.0


@cache
def reduce_garbage_collection():
    """Collections would otherwise examine all imported modules again and again. This is never undone."""
    gc.freeze()
    gc.set_threshold(50_000)


def outcome_of(plan_of, seed):
    """This runs in a worker process."""
    reduce_garbage_collection()
    began_s = time.process_time()
    report = run(plan_of(seed))
    # The cluster is full of cycles. Without this, it would survive until a full collection, which is rare.
    gc.collect(1)
    processor_s = time.process_time() - began_s
    if report.failure is None:
        return Outcome(seed, counts=report.counts, processor_s=processor_s)
    return Outcome(seed, report.failure.kind, str(report.failure), report.counts, processor_s)


def until(seconds, seeds, clock=time.monotonic):
    """Return the seeds that are asked for within this time."""
    deadline = clock() + seconds
    return takewhile(lambda _: clock() < deadline, seeds)


def search(submit, seeds, jobs):
    """Yield the outcome of each seed when its run ends. submit: starts the run of a seed, and returns its future.

    A seed is taken only when a process is free, so there may be any number of them.
    """
    seeds = iter(seeds)
    running = {}
    while True:
        for seed in islice(seeds, jobs - len(running)):
            running[submit(seed)] = seed
        if not running:
            return
        for future in wait(running, return_when=FIRST_COMPLETED).done:
            seed = running.pop(future)
            if error := future.exception():
                yield Outcome(seed, "run crashed", f"run crashed: {error!r}")
            else:
                yield future.result()
