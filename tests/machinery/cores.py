"""Counts the cores that the tests can use."""

import math
import os
from pathlib import Path

__all__ = ["usable_cores"]


def usable_cores(quota: Path = Path("/sys/fs/cgroup/cpu.max")) -> int:
    """Return the number of cores. A container sees all those of its host, so its quota of time counts too."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    try:
        allowed_us, period_us = map(int, quota.read_text().split())
    except OSError, ValueError:  # Without a quota, the file is missing or says "max".
        return cores
    return min(cores, math.ceil(allowed_us / period_us))
