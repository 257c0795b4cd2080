"""Reaches the state of a checkpoint by executing the log, because the file may not contain all data.

    the state that the program began with -> its commands -> compare with the checkpoint -> restore that if it differs

This happens before the node listens. Afterwards it continues as if it had restored the checkpoint.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from hashlib import blake2b

from ....ports import Ports
from ....raft.core.log import RaftLog
from ....raft.node.directory.restoring import Replay, explained
from ....raft.node.node_context import NodeContext
from ....raft.node.reading import LogReader
from ....raft.system.worker import ignore, on_worker
from ....types import LogIndex
from ...apply.applier import Applier
from ...apply.local_machine import LocalMachine
from ...apply.progress import Surroundings


async def replay(plan: Replay, local: LocalMachine, node: NodeContext, kind: type[Applier]) -> None:
    """Bring a state machine that has not started to the state of its checkpoint, by executing the log.

    If that gives another state, the checkpoint is restored. Raises the errors of `restore()`.
    """
    opened, ports, log = node.opened, node.ports, node.log
    log("info", "replaying", first_index=plan.base_index + 1, last_index=plan.last_index)
    # The replay uses a second wrapper of the same state machine, with its own time and cache of command results.
    temporary = type(local)(local.machine, local.codec, local.signature)
    replayed, is_same = None, False
    # An error of the replay is ignored, because the checkpoint then replaces whatever the replay has left.
    with suppress(Exception):
        if plan.read_base is not None:
            await on_worker(ports.keeper, partial(temporary.state.restore_without_check, plan.read_base()))
        local.state.begin_replay()
        await _execute(plan, temporary, node, kind)
        is_same = await on_worker(
            ports.keeper, partial(_are_same, temporary, temporary.state.present_parts(), plan)
        )
        if not is_same:
            replayed = await _digest(temporary, ports)
    if is_same:
        await on_worker(ports.keeper, partial(local.state.continue_from, plan.read_checkpoint()))
        return
    with explained(opened.checkpoints):
        await _restore(plan, local, replayed, ports, log)
    await on_worker(ports.keeper, local.state.compare_with_file)


def _are_same(local: LocalMachine, replayed: Iterator[bytes], plan: Replay) -> bool:
    saved = local.state.parts_in(plan.read_checkpoint())
    try:
        return local.state.are_same(replayed, saved)
    finally:
        # Exhaust the iterator, because it would otherwise keep the replayed state in memory during a restore.
        deque(replayed, maxlen=0)


async def _restore(
    plan: Replay, local: LocalMachine, replayed: bytes | None, ports: Ports, log: Callable[..., None]
) -> None:
    """Restore the checkpoint, because the replay has not reached its state.

    replayed: the digest of the state after the replay. If a failed restore leaves that state intact, the node continues
        with it, and only logs the error.
    """
    try:
        await on_worker(ports.keeper, partial(local.state.restore, plan.read_checkpoint()))
    except Exception as error:
        if replayed is None or replayed != await _digest(local, ports):
            raise
        await on_worker(ports.keeper, partial(local.state.restore_metadata, plan.read_checkpoint()))
        log("warning", "not_restorable", cause=f"it cannot restore its own checkpoint: {error!r:.200}")


async def _execute(plan: Replay, local: LocalMachine, node: NodeContext, kind: type[Applier]) -> None:
    opened, ports, log = node.opened, node.ports, node.log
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

    # The replay logs no events, because the first execution has logged them.
    reader = LogReader(RaftLog(opened.recovered), opened.store, ports.reader, ports.clock, fail, ignore)
    version = opened.recovered.summary.machine_version
    around = Surroundings(reader, ports.clock, guard, on_applied=on_applied, latest_version=lambda: version)
    applier = kind(local, around, node.settings)
    applier.long_calls.start(ports.calls, log)
    applier.start(plan.base_index)
    applier.committed(plan.last_index)
    try:
        await done
    finally:
        applier.long_calls.stop()
        await reader.finish()


async def _digest(local: LocalMachine, ports: Ports) -> bytes:
    parts = local.state.present_parts()
    return await on_worker(
        ports.keeper, lambda: b"".join(blake2b(part, digest_size=16).digest() for part in parts)
    )
