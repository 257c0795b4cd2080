"""Builds the `Ports` through which a node reaches the real operating system: network, disk, clock, random numbers and
threads.
"""

import asyncio
import logging
import random
import socket
import ssl
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from os import PathLike, fspath, getpid
from pathlib import Path
from typing import Any, Final, cast

from ...ports import Ports
from ...types import Address, NodeId
from ..wire.texts import printable
from .clock import LoopClock
from .descriptors import has_spare, is_half_free
from .disk import RealDisk, without_links
from .expiry import certificates_in_use
from .log_messages import WarningAges, log_event
from .machine_directory import FreeBytes, disk_usage, machine_directory
from .network import AsyncioNetwork
from .platforms import IS_POSIX, boot_id
from .worker import RealMachineThread, ThreadWorker
lazy from .call_threads import RealCallThreads
lazy from .crash_note import FileNote
lazy from .interpreter import stopwatch
lazy from .node_disk import NodeDisk

_LEVELS: Final = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}


def _log(level: str, event: str, fields: dict[str, Any]) -> None:
    error = fields.pop("exc_info", None)
    log_event(_LEVELS[level], event, fields, error=error)


class _Held:
    """The resources of this process that a node uses while it runs on `loop`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, ports: Ports) -> None:
        self.loop = loop
        self._network = cast(AsyncioNetwork, ports.network)
        self._disk = cast("RealDisk | None", ports.disk)
        self._calls = ports.calls
        # The state machine's thread is closed last, because the other workers may be waiting for it.
        workers = ports.writer, ports.reader, ports.keeper, ports.machine_thread
        self._workers = [cast(ThreadWorker, worker) for worker in workers]

    @property
    def is_released(self) -> bool:
        return self._workers[0].is_closed  # Every node closes its workers when it stops.

    def release(self) -> None:
        """Release the resources without the event loop.

        The workers end first, because they may still write to the directory.
        """
        if self._calls is not None:
            self._calls.close()
        for worker in self._workers:
            worker.finish()
        self._network.close_ports()
        if self._disk is not None:
            self._disk.unlock()


_held: Final[list[_Held]] = []


def release_abandoned() -> None:
    """Release the directories and ports of nodes whose event loop was closed while they ran.

    A test that fails before it stops its node closes the event loop. Nothing of the node runs after that, but its directory and
    port would be in use until the process ends.
    """
    for held in list(_held):
        if held.is_released or held.loop.is_closed():
            try:
                _held.remove(held)
            except ValueError:
                # A node that is starting in another thread has already taken this item, and releases it.
                continue
            if not held.is_released:
                held.release()


def node_ports(
    data_dir: str | PathLike[str] | None,
    tls: tuple[ssl.SSLContext, ssl.SSLContext] | None,
    other_addresses: Sequence[Address] = (),
    hidden: frozenset[str] = frozenset(),
) -> Ports:
    """Create `real_ports`, with the additions that only a node needs.

    If the event loop is closed while the node runs, `release_abandoned` releases them.
    """
    release_abandoned()
    loop = asyncio.get_running_loop()
    if data_dir is not None and not IS_POSIX:
        log_event(logging.WARNING, "development_only", {"path": fspath(data_dir)})
    ports = real_ports(data_dir, tls, other_addresses=other_addresses, hidden=hidden)
    note = None if ports.disk is None else FileNote(ports.disk.path)
    ports = replace(
        ports,
        calls=RealCallThreads(loop),
        crash_note=note,
        stopwatch=stopwatch,
        disk_usage=None if ports.disk is None else partial(disk_usage, Path(ports.disk.path)),
        free_bytes=None if ports.disk is None else FreeBytes(ports.disk.path),
        certificates=certificates_in_use,
        warnings=WarningAges(),
    )
    _held.append(_Held(loop, ports))
    return ports


def real_ports(
    data_dir: str | PathLike[str] | None,
    tls: tuple[ssl.SSLContext, ssl.SSLContext] | None,
    nodes: Mapping[NodeId, Address] | None = None,
    other_addresses: Sequence[Address] = (),
    hidden: frozenset[str] = frozenset(),
) -> Ports:
    """Create the real network, clock, disk and threads for the running event loop. Logs go to the logger `totora`.

    nodes, other_addresses: see `AsyncioNetwork`.
    hidden: see `RealDisk`.
    """
    loop = asyncio.get_running_loop()
    disk = None
    if data_dir is not None:
        disk = NodeDisk(without_links(data_dir), hidden)
    return Ports(
        network=AsyncioNetwork(tls, nodes, other_addresses),
        clock=LoopClock(loop),
        # `SystemRandom` would be too slow, because a follower draws an election timeout for each message of its leader.
        random=random.Random(),
        disk=disk,
        writer=ThreadWorker(loop, "totora-writer", use_pipe=True),
        reader=ThreadWorker(loop, "totora-reader"),
        keeper=ThreadWorker(loop, "totora-keeper"),
        log=_log,
        has_room=has_spare,
        may_invite=is_half_free,
        missing_file=None if disk is None else disk.missing_file,
        machine_thread=RealMachineThread(loop, "totora-machine"),
        machine_directory=partial(machine_directory, None if disk is None else disk.path),
        process=f"process {getpid()} on {printable(socket.gethostname())}",
        boot_id=boot_id(),
    )
