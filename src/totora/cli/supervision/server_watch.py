"""`ServerWatch`: runs the command of `totora run`, and tells its node whether the command works."""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any, Final

from ...facade.node import Node
from ...raft.node.health.program import RESTARTING, ProgramState
from ...raft.system.log_messages import log_event
from ..support import ctrl_c
from ..support.exits import Failed
from ..support.text import why
from .children import first_of
from .server_probe import ServerProbe
from .server_start import ignoring_server_signals, until_ready, until_restart_request

PAUSE_S_MIN: Final = 1.0
PAUSE_S_MAX: Final = 30.0
"""The longest pause before a failed command is started again. The pause doubles while it does not stay up."""

PROBE_EVERY_S: Final = 2.0
PROBE_FAILURES_MAX: Final = 2
"""How many probes in a row a server that has worked may fail, so that a single error does not make the host unready."""


class ServerWatch:
    """Runs the user's command beside the node of `totora run`, and publishes in `state` whether the command works.

    run: runs the command to its end, and returns its exit code.
    settle_s: the command works once it has run for this time. A wrong import ends a web server only after its start.
    probe: a request that the command must also answer, if any. A failure ends neither the command nor the node.
    restarts: start the command again when it ends. The node outlives it, so a broken release costs the cluster no
        voter.
    restart_drain_s: after SIGURG, the host is unready for this time, and then the command restarts. With None, that
        signal is ignored. SIGURG is used because the usual signals belong to the command.
    """

    def __init__(
        self,
        run: Callable[[Node[Any]], Coroutine[Any, Any, int]],
        settle_s: float,
        probe: ServerProbe | None,
        *,
        restarts: bool,
        restart_drain_s: float | None = None,
    ) -> None:
        self._run = run
        self._settle_s = settle_s
        self._probe = probe
        self._restarts = restarts
        self._restart_drain_s = restart_drain_s
        self._pause_s = PAUSE_S_MIN
        self.state: Final = ProgramState()

    async def __call__(self, node: Node[Any]) -> int:
        """Run the command once the node is ready, and restart it as needed.

        Returns its exit code when totora should end. Raises Failed or OSError if the last run has raised them.
        """
        with ignoring_server_signals():
            while True:
                await until_ready(node)
                try:
                    code = await self._run_once(node)
                except (Failed, OSError) as error:
                    if self._is_last_run():
                        raise
                    cause = why(error)
                else:
                    if code is None and not ctrl_c.was_asked_to_stop():
                        continue
                    if self._is_last_run():
                        return code or 0
                    cause = f"it ended with the exit code {code}"
                await self._pause(node, cause)

    async def _run_once(self, node: Node[Any]) -> int | None:
        """Run the command once, and watch whether it works. Return its exit code, or None if it was stopped for a
        restart.
        """
        # After a failure, the status keeps showing that failure, which tells an operator more than this text.
        if not self.state.failures:
            self.state.problem = f"its command has not run for {self._settle_s:g} s yet (--settle)"
        watching = asyncio.create_task(self._watch())
        try:
            if self._restart_drain_s is None:
                return await self._run(node)
            # SIGURG requests a restart of the user's command, so listen for it before the command starts.
            # Otherwise a request could be lost although the command has already entered its working directory.
            return await first_of(self._drain_on_request(watching, self._restart_drain_s), self._run(node))
        finally:
            watching.cancel()
            self.state.problem = "its command has ended"
            self.state.delay = None

    async def _drain_on_request(self, watching: asyncio.Task[None], drain_s: float) -> None:
        await until_restart_request()
        watching.cancel()
        self.state.problem = RESTARTING
        await asyncio.sleep(drain_s)

    async def _watch(self) -> None:
        await asyncio.sleep(self._settle_s)
        self._pause_s = PAUSE_S_MIN
        if self._probe is None:
            self.state.problem = None
        else:
            await self._keep_probing(self._probe)

    async def _keep_probing(self, probe: ServerProbe) -> None:
        has_succeeded = False
        failures_left = 0
        while True:
            failure = await probe.failure()
            if failure is None:
                self.state.problem = None
                self.state.delay = None
                has_succeeded = True
                failures_left = PROBE_FAILURES_MAX
            elif failure.is_timeout and has_succeeded:
                self.state.delay = f"its command is overloaded or hangs: --probe got {failure.words}"
            elif failures_left:
                failures_left -= 1
            else:
                self.state.problem = f"its command runs, but fails the request of --probe: {failure.words}"
            await asyncio.sleep(PROBE_EVERY_S)

    def _is_last_run(self) -> bool:
        """Whether totora should end with the command, instead of starting it again.

        This checks for SIGTERM and SIGINT, because those are only passed on to the command while it runs.
        """
        return ctrl_c.was_asked_to_stop() or not self._restarts

    async def _pause(self, node: Node[Any], cause: str) -> None:
        pause_s = self._pause_s
        self._pause_s = min(2 * pause_s, PAUSE_S_MAX)
        self.state.failures += 1
        self.state.problem = f"its command has failed, and has not stayed up since: {cause}"
        fields = {"node": node.status().id, "cause": cause, "pause_s": pause_s}
        log_event(logging.ERROR, "program_failed", fields)
        await asyncio.sleep(pause_s)
