"""The base class of the demo and of its tour: runs the steps, reports events, and stops at the first error."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Coroutine, Sequence
from typing import Any, Final

from ...errors import RaftError
from ..support.exits import Failed
from ..support.text import why
from .cluster import LocalCluster, NodeFailed
from .verify import Finding
from .views import Event, Scene, Tone, View

HANG_S: Final = 300.0
"""The maximum time for all steps. It is reached only if something hangs."""


class Script(ABC):
    """Runs steps that use node processes. Ends after the last step, after the first error, or when a node ends unexpectedly.

    All nodes are stopped at the end.
    """

    def __init__(self, scene: Scene, view: View, cluster: LocalCluster) -> None:
        self._scene = scene
        self._view = view
        self._cluster = cluster

    async def run(self) -> None:
        """Run all steps. Raises Failed if a step fails or hangs, or if a node ends unexpectedly."""
        with self._view:
            try:
                async with asyncio.timeout(HANG_S):
                    background = [*self._background(), self._cluster.guard()]
                    await together([self._steps()], background=background)
            except TimeoutError:
                self._failed(f"it did not end within {HANG_S:.0f} s")
            except (Failed, NodeFailed, RaftError) as error:
                self._failed(why(error))
            finally:
                await self._cluster.stop()

    @abstractmethod
    async def _steps(self) -> None: ...

    def _background(self) -> Sequence[Coroutine[Any, Any, None]]:
        """Return the coroutines to run in the background until the last step has ended."""
        return ()

    def _refresh(self) -> None:  # noqa: B027 - subclasses that show only events need not override it
        """Read the current state of the nodes before an event is reported."""

    def _failed(self, reason: str) -> None:
        self._report("failed", reason, "bad", ok=False, why=reason)
        raise Failed(reason) from None

    def _report(
        self, name: str, text: str, tone: Tone = "fact", at_s: float | None = None, **fields: Any
    ) -> None:
        moment = self._scene.elapsed_s if at_s is None else at_s - self._scene.began_s
        event = Event(moment, name, text, tone, fields)
        self._refresh()
        self._scene.events.append(event)
        self._view.happened(event)

    async def _stop_nodes(self) -> None:
        """Stop all running nodes. Raises NodeFailed if a node did not end cleanly."""
        unclean = await self._cluster.stop()
        if unclean:
            raise self._cluster.processes[unclean[0]].failure()

    def _report_findings(self, findings: Sequence[Finding]) -> None:
        """Report each finding about the logs. Raises Failed if there are any."""
        for finding in findings:
            self._report(
                "finding", str(finding), "bad", node=finding.node, index=finding.index, what=finding.what
            )
        if findings:
            raise Failed("the logs differ from the acknowledged lines: " + str(findings[0]))


async def together(
    steps: Sequence[Coroutine[Any, Any, None]], background: Sequence[Coroutine[Any, Any, None]] = ()
) -> None:
    """Run all coroutines until those in `steps` are done, and then cancel the others.

    The first error cancels all of them and is raised unchanged.
    """
    leading = [asyncio.ensure_future(act) for act in steps]
    tasks = [*leading, *(asyncio.ensure_future(each) for each in background)]
    try:
        while not all(task.done() for task in leading):
            done, _ = await asyncio.wait(
                [task for task in tasks if not task.done()], return_when=asyncio.FIRST_COMPLETED
            )
            for task in done:
                task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
