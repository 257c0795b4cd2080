"""Reaches the state of a checkpoint by executing the log, because the file may not contain all data.

    the state that the program began with -> its commands -> compare with the checkpoint -> restore that if it differs

This happens before the node listens. Afterwards it continues as if it had restored the checkpoint.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from itertools import chain, pairwise, starmap, zip_longest
from operator import eq
from typing import cast

from .....config import Settings
from .....core.log import RaftLog
from .....machines.objects import Objects
from .....machines.replicated import Replicated
from .....machines.snapshots.capture import Capture
from .....machines.snapshots.comparison import are_same
from .....machines.snapshots.reading import short_parts
from .....machines.snapshots.table_sums import tables_in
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
    temporary, replayed, is_same = local.duplicate(), None, False
    objects = cast("Objects", local.machine).objects if local.signature.has_objects else None
    with suppress(Exception):  # The checkpoint replaces whatever a failed attempt has left.
        if plan.read_base is not None:
            await on_worker(ports.keeper, partial(temporary.state.restore_unchecked, plan.read_base()))
        for _, _, store in tables_in(objects or {}):
            store.forget_checksums()
        await _execute(plan, temporary, opened, ports, settings, log)
        is_same = await on_worker(
            ports.keeper, partial(_are_same, temporary, objects, _parts(temporary), plan)
        )
        if not is_same:
            replayed = await _digest(temporary, ports)
    if is_same:
        await on_worker(ports.keeper, partial(local.state.continue_from, plan.read_checkpoint()))
        return
    with explained(opened.checkpoints):
        await _restore(plan, local, replayed, ports, log)
    await on_worker(ports.keeper, local.state.compare_with_file)


def _are_same(
    local: AnyLocalMachine, objects: Mapping[str, Replicated] | None, replayed: Iterator[bytes], plan: Replay
) -> bool:
    """Compare part by part, so that neither is in memory as a whole.

    objects: None for a custom state machine. The last part of objects is their footer.
    """
    saved = local.state.parts_in(plan.read_checkpoint())
    try:
        if objects is None:
            return all(starmap(eq, zip_longest(replayed, saved)))
        return are_same(objects, replayed, (part for part, _ in pairwise(saved)))
    finally:
        deque(replayed, maxlen=0)  # The rest would keep this state in memory during a restore.


async def _restore(
    plan: Replay, local: AnyLocalMachine, replayed: bytes | None, ports: Ports, log: Callable[..., None]
) -> None:
    """Restore the checkpoint. A failure is only logged if it has left the state with this digest intact."""
    try:
        await on_worker(ports.keeper, partial(local.state.restore, plan.read_checkpoint()))
    except Exception as error:
        if replayed is None or replayed != await _digest(local, ports):
            raise
        await on_worker(ports.keeper, partial(local.state.note_file, plan.read_checkpoint()))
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


def _parts(local: AnyLocalMachine) -> Iterator[bytes]:
    """The parts of the state, for the worker."""
    capture = local.state.capture().capture
    if isinstance(capture, Capture):
        fragments = chain.from_iterable(map(Capture.unverified_fragments, [capture]))
        return short_parts(cast("Objects", local.machine).objects, fragments)
    return iter(list(capture.parts()))  # A custom `snapshot()` always runs on the event loop.


async def _digest(local: AnyLocalMachine, ports: Ports) -> bytes:
    parts = _parts(local)
    return await on_worker(
        ports.keeper, lambda: b"".join(blake2b(part, digest_size=16).digest() for part in parts)
    )


def _ignore(*_: object, **__: object) -> None:
    """The events were logged at the first execution."""
