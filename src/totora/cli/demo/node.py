"""A node of the demo as a separate process: `python -m totora.cli.demo.node SETUP`, with SETUP as JSON.

It writes its status to stdout ten times a second and whenever its role changes. It stops when stdin is closed, so it always
ends with its parent process.
"""

import asyncio
import contextlib
import logging
import sys
from pathlib import Path
from typing import Final

import msgspec

from ...config import Settings
from ...errors import RaftError
from ...facade.node import Node
from ...raft.system.loops import new_event_loop
from ...raft.system.streams import Source
from ...types import Address, NodeId, NodeStatus

REPORT_S: Final = 0.1


class Setup(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of the process, which is its only argument."""

    id: NodeId
    nodes: dict[NodeId, Address]
    data_dir: str
    segment_bytes: int
    join: bool = False


def _print_json(status: NodeStatus) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(status) + b"\n")
    sys.stdout.buffer.flush()


async def _stdin_ended() -> None:
    async for _ in Source(sys.stdin.fileno(), "-").chunks():
        pass


class _RoleChanges(logging.Handler):
    """Sets an event when the role of the node changes, so that the change is reported immediately."""

    def __init__(self) -> None:
        super().__init__()
        self.event = asyncio.Event()

    def emit(self, record: logging.LogRecord) -> None:
        if getattr(record, "event", "").startswith("became_"):
            self.event.set()


async def _report(node: Node[str], changes: _RoleChanges) -> None:
    while True:
        changes.event.clear()
        _print_json(node.status())
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(REPORT_S):
                await changes.event.wait()


async def _run(setup: Setup) -> None:
    settings = Settings(segment_bytes=setup.segment_bytes)
    changes = _RoleChanges()
    logger = logging.getLogger("totora")
    logger.addHandler(changes)
    logger.setLevel(logging.INFO)
    async with Node(
        setup.id,
        setup.nodes,
        entry_type=str,
        data_dir=Path(setup.data_dir),
        join=setup.join,
        settings=settings,
    ) as node:
        async with asyncio.TaskGroup() as tasks:
            report = tasks.create_task(_report(node, changes))
            failed = tasks.create_task(node.stopped())
            ended = tasks.create_task(_stdin_ended())
            await asyncio.wait([failed, ended], return_when=asyncio.FIRST_COMPLETED)
            for task in (report, failed, ended):
                task.cancel()
        if failed.done() and not failed.cancelled() and (cause := failed.result()) is not None:
            raise cause
        _print_json(node.status())


def main() -> int:
    setup = msgspec.json.decode(sys.argv[1], type=Setup, strict=False)
    try:
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            runner.run(_run(setup))
    except (RaftError, BrokenPipeError) as error:
        print(error, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
