"""Measures the minimum time of a durable commit: a round trip on loopback and an fdatasync."""

import os
import socket
import statistics
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Final

import msgspec

_MESSAGE: Final = b"x" * 64
_BLOCK_BYTES: Final = 4096
_REGION_BYTES: Final = 16 << 20

_ECHO: Final = """
import socket, sys
peer = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
while data := peer.recv(4096):
    peer.sendall(data)
"""


class Floor(msgspec.Struct, frozen=True, kw_only=True):
    """Medians, in microseconds."""

    round_trip_us: float
    fdatasync_us: float
    floor_us: float


def percentile(ordered: list[float], fraction: float) -> float:
    """Return a percentile. The values must be in ascending order."""
    return ordered[min(len(ordered) - 1, int(len(ordered) * fraction))]


def round_trips_us(seconds: float) -> list[float]:
    """Measure TCP round trips to another process."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        echo = subprocess.Popen([sys.executable, "-S", "-c", _ECHO, str(listener.getsockname()[1])])
        connection, _ = listener.accept()
    samples: list[float] = []
    with connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        end = time.perf_counter() + seconds
        while (start := time.perf_counter()) < end:
            connection.sendall(_MESSAGE)
            received = 0
            while received < len(_MESSAGE):
                received += len(connection.recv(len(_MESSAGE)))
            samples.append((time.perf_counter() - start) * 1e6)
    echo.wait()
    return samples


def syncs_us(seconds: float, writers: int, folder: Path) -> list[float]:
    """Measure pwrite and fdatasync of one block in files that are filled with zeros.

    `writers` files are written at the same time.
    """
    samples: list[float] = []
    ready = threading.Barrier(writers)

    def write(path: Path) -> None:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT)
        try:
            for offset in range(0, _REGION_BYTES, 1 << 20):
                os.pwrite(descriptor, bytes(1 << 20), offset)
            os.fsync(descriptor)
            block, offset = os.urandom(_BLOCK_BYTES), 0
            ready.wait()
            end = time.perf_counter() + seconds
            while (start := time.perf_counter()) < end:
                os.pwrite(descriptor, block, offset)
                os.fdatasync(descriptor)
                samples.append((time.perf_counter() - start) * 1e6)
                offset = (offset + _BLOCK_BYTES) % _REGION_BYTES
        finally:
            os.close(descriptor)

    threads = [threading.Thread(target=write, args=(folder / f"floor{n}",)) for n in range(writers)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return samples


def measure(seconds: float, nodes: int, folder: Path) -> Floor:
    """Measure the round trips and the syncs, for `seconds` each. folder: a folder on the disk to be measured."""
    trip = statistics.median(round_trips_us(seconds))
    sync = statistics.median(syncs_us(seconds, nodes, folder))
    return Floor(round_trip_us=round(trip, 1), fdatasync_us=round(sync, 1), floor_us=round(trip + sync, 1))
