"""Gets one consistent state of a running cluster: a backup in a temporary file."""

from __future__ import annotations

import signal
from collections.abc import Generator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from ...aio.remote.backup import back_up
from ...aio.system.disk import RealDisk
from ...aio.system.real import real_ports
from ...errors import Unavailable
from ...storage.backup import BackupWriter
from .cluster_options import ClusterOptions
from .exits import Failed
from .running import run, why_failed


@contextmanager
def copy_of_cluster(options: ClusterOptions) -> Generator[Path]:
    """A backup with every entry that was acknowledged before this call. Only this user can read it.

    Raises UsageError, Failed, RaftError, OSError.
    """
    options.require_nodes()

    async def copy(folder: str) -> None:
        ports = real_ports(None, options.security.contexts())
        begin = partial(BackupWriter, RealDisk(folder), "cluster.backup")
        try:
            await back_up(list(options.nodes.values()), ports, begin, options.timeout_s)
        except Unavailable as error:
            raise Failed(await why_failed(options, error)) from error

    with TemporaryDirectory(prefix="totora-copy-") as folder:
        run(partial(copy, folder), "in order")
        with _exiting_on_sigterm():
            yield Path(folder, "cluster.backup")


@contextmanager
def _exiting_on_sigterm() -> Generator[None]:
    """By default the signal ends the process at once, which would leave a copy of all data behind."""

    def interrupt(number: int, frame: object) -> None:
        raise SystemExit(128 + number)  # A replay would take an Exception for that of a command.

    before = signal.signal(signal.SIGTERM, interrupt)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)
