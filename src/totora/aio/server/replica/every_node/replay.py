"""Reaches the state of a checkpoint by executing the log, because the file may not contain all data.

    the state that the program began with -> its commands -> compare with the checkpoint -> restore that if it differs

This happens before the node listens. Afterwards it continues as if it had restored the checkpoint.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import cast

from .....config import Settings
from .....core.log import RaftLog
from .....machines.objects import Objects
from .....machines.replicated import Replicated
from .....machines.snapshots.capture import Capture
from .....machines.snapshots.comparison import are_same
from .....machines.snapshots.footer import changed_since
from .....ports import Ports
from .....types import LogIndex
from ....system.worker import on_worker
from ...apply.applier import Applier, Surroundings
from ...apply.local_machine import AnyLocalMachine
from ...apply.reading import LogReader
from ..opening import Opened
from ..restoring import Replay, explained


async def replay(
    plan: Replay,
    local: AnyLocalMachine,
    opened: Opened,
    ports: Ports,
    settings: Settings,
    log: Callable[..., None],
) -> None:
    """Give a state machine that has not started the state of the checkpoint. Raises the errors of `restore()`."""
    log("info", "replaying", first_index=plan.base_index + 1, last_index=plan.last_index)
    temporary, replayed = local.duplicate(), None
    with suppress(Exception):  # The checkpoint replaces whatever a failed attempt has left.
        if plan.read_base is not None:
            await on_worker(ports.keeper, partial(temporary.state.restore, plan.read_base()))
        await _execute(plan, temporary, opened, ports, settings, log)
        replayed = await _parts(temporary, ports)
    saved = await on_worker(ports.keeper, lambda: list(local.state.restore_head(plan.read_checkpoint())))
    local.state.size_bytes = sum(map(len, saved))
    objects = cast("Objects", local.machine).objects if local.signature.has_objects else None
    if replayed is not None and await on_worker(ports.keeper, partial(_are_same, objects, replayed, saved)):
        return
    with explained(opened.checkpoints):
        await _restore(plan, local, replayed, ports, log)
    if objects is not None:
        local.state.not_restored = await on_worker(ports.keeper, partial(changed_since, objects, saved[-1]))


def _are_same(objects: Mapping[str, Replicated] | None, replayed: list[bytes], saved: list[bytes]) -> bool:
    """objects: None for a custom state machine. The last part of objects is their footer."""
    return replayed == saved if objects is None else are_same(objects, replayed, saved[:-1])


async def _restore(
    plan: Replay, local: AnyLocalMachine, replayed: list[bytes] | None, ports: Ports, log: Callable[..., None]
) -> None:
    """Restore the checkpoint. A failure is only logged if it has left the replayed state intact."""
    try:
        await on_worker(ports.keeper, partial(local.state.restore, plan.read_checkpoint()))
    except Exception as error:
        if replayed is None or replayed != await _parts(local, ports):
            raise
        log("warning", "not_restorable", cause=f"it cannot restore its own checkpoint: {error!r:.200}")


async def _execute(
    plan: Replay,
    local: AnyLocalMachine,
    opened: Opened,
    ports: Ports,
    settings: Settings,
    log: Callable[..., None],
) -> None:
    done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def fail(error: BaseException) -> None:
        if not done.done():
            done.set_exception(error)

    def guard(work: Callable[[], None]) -> None:
        try:
            if not done.done():
                work()
        except Exception as error:
            fail(error)

    def on_applied(index: LogIndex) -> None:
        if index >= plan.last_index and applier.is_between_batches:
            done.set_result(None)

    reader = LogReader(RaftLog(opened.recovered), opened.store, ports.reader, ports.clock, fail, _ignore)
    version = opened.recovered.summary.machine_version
    around = Surroundings(reader, ports.clock, guard, on_applied=on_applied, latest_version=lambda: version)
    applier = Applier(local, around, settings)
    applier.long_calls.start(ports.calls, log)
    applier.start(plan.base_index)
    applier.committed(plan.last_index)
    try:
        await done
    finally:
        applier.long_calls.stop()
        await reader.finish()


async def _parts(local: AnyLocalMachine, ports: Ports) -> list[bytes]:
    capture = local.state.capture().capture
    if isinstance(capture, Capture):
        return await on_worker(ports.keeper, lambda: list(capture.parts()))
    return list(capture.parts())  # A custom `snapshot()` always runs on the event loop.


def _ignore(*_: object, **__: object) -> None:
    """The events were logged at the first execution."""
