"""Lets totora's own servers look at all objects of a running node at one position of its log."""

import asyncio
from collections.abc import Callable
from typing import Any

from ...facade.node import Node
from ..objects import Objects


async def between_commands[T](node: Node[Any, Any, Any, Any], read: Callable[[Objects], T]) -> T:
    """Call `read` when no command and no restore is unfinished, and return its result.

    It must be quick and change nothing.

    Unlike a query, it needs no encoding, so clients cannot call it. The caller must cancel the wait if the node stops.
    """
    applier = node._applier
    assert applier is not None, "the node has objects"
    result: asyncio.Future[T] = asyncio.get_running_loop().create_future()

    def call() -> None:
        if applier.progress.applied_index < applier.progress.former_index:
            # A repair has meanwhile reset the state to an earlier entry, so wait until the node has caught up.
            applier.at(applier.progress.former_index, call)
        elif not result.done():
            try:
                result.set_result(read(applier.local.machine))
            except Exception as error:
                result.set_exception(error)

    applier.at(0, call)
    return await result
