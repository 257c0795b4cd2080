"""Processor time, memory and I/O of other processes, as reported by the kernel."""

import ctypes
import os
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

__all__ = [
    "Usage",
    "family_processor_s",
    "io_bytes",
    "memory_bytes",
    "peak_memory_bytes",
    "peak_mib",
    "reset_peaks",
]

_LIBC: Final = ctypes.CDLL(None)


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
    total_s, clock = 0.0, ctypes.c_int()
    for id in ids:
        # The times in /proc have steps of 10 ms, which is too coarse for short rounds with many processes.
        if code := _LIBC.clock_getcpuclockid(id, ctypes.byref(clock)):
            raise OSError(code, os.strerror(code))
        total_s += time.clock_gettime(clock.value)
    return total_s


def family_processor_s(ids: Iterable[int]) -> float:
    """Return the processor time so far of these processes and their children, in seconds.

    Children that have ended count too, in steps of 10 ms, because PostgreSQL has one for each connection.
    """
    parents, total_s = set(ids), 0.0
    for id in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with suppress(OSError):  # The process has ended.
            fields = Path(f"/proc/{id}/stat").read_text().rpartition(")")[2].split()
            parent, cutime, cstime = (int(fields[number - 3]) for number in (4, 16, 17))  # proc_pid_stat(5)
            if id in parents or parent in parents:
                total_s += _processor_s([id]) + (cutime + cstime) / os.sysconf("SC_CLK_TCK")
    return total_s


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


class IoBytes(NamedTuple):
    read: int
    written: int


def io_bytes(id: int) -> IoBytes:
    """Return how many bytes a process has read and written so far, whether or not they were in the cache (proc_pid_io(5))."""
    counters = dict(line.split(": ") for line in Path(f"/proc/{id}/io").read_text().splitlines())
    return IoBytes(int(counters["rchar"]), int(counters["wchar"]))


def reset_peaks(ids: Iterable[int]) -> None:
    """Reset the peak memory of each process to its current memory (proc_pid_clear_refs(5)). Raises OSError."""
    for id in ids:
        Path(f"/proc/{id}/clear_refs").write_text("5")


def peak_mib(ids: Iterable[int]) -> float:
    """Return the largest peak memory of these processes, in MiB."""
    return round(max(map(peak_memory_bytes, ids)) / (1 << 20), 1)
