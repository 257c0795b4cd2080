"""Processor time and memory of other processes, as reported by the kernel."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

__all__ = ["Usage", "memory_bytes", "peak_memory_bytes", "peak_mib", "reset_peaks"]

_TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")


class Usage:
    """Measures the processor time and peak memory of these processes from now on."""

    def __init__(self, ids: Iterable[int]) -> None:
        self._ids = tuple(ids)
        reset_peaks(self._ids)
        self._before_s = _processor_s(self._ids)

    def cpu_us(self, count: int) -> float:
        """Return the processor time of all processes, divided by `count`, in microseconds."""
        return round((_processor_s(self._ids) - self._before_s) * 1e6 / max(1, count), 2)

    @property
    def peak_mib(self) -> float:
        """The largest peak memory of a process, in MiB."""
        return peak_mib(self._ids)


def _processor_s(ids: Iterable[int]) -> float:
    """Return the user and system time of these processes so far, in seconds."""
    ticks = 0
    for id in ids:
        fields = Path(f"/proc/{id}/stat").read_text().rpartition(")")[2].split()
        ticks += int(fields[11]) + int(fields[12])
    return ticks / _TICKS_PER_S


def peak_memory_bytes(id: int) -> int:
    """Return the peak memory of a process since it started, or since the last `reset_peaks`."""
    return _status_bytes(id, "VmHWM:")


def memory_bytes(id: int) -> int:
    """Return the current memory of a process."""
    return _status_bytes(id, "VmRSS:")


def _status_bytes(id: int, name: str) -> int:
    for line in Path(f"/proc/{id}/status").read_text().splitlines():
        if line.startswith(name):
            return int(line.split()[1]) << 10
    return 0


def reset_peaks(ids: Iterable[int]) -> None:
    """Reset the peak memory of each process to its current memory (proc_pid_clear_refs(5)). Raises OSError."""
    for id in ids:
        Path(f"/proc/{id}/clear_refs").write_text("5")


def peak_mib(ids: Iterable[int]) -> float:
    """Return the largest peak memory of these processes, in MiB."""
    return round(max(map(peak_memory_bytes, ids)) / (1 << 20), 1)
