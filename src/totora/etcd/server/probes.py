"""The health checks of etcd 3.6: `/health`, `/livez`, `/readyz`, and gRPC's health service. They need no user."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from ...errors import RaftError
from ...facade.node import Node
from ..wire.health import HealthCheckRequest, HealthCheckResponse, ServingStatus
from ..wire.protobuf import decode, encode
from ..wire.status import Code, EtcdError
from .keys import Keys
from .readiness import Readiness
from .refusals import refusal_of
from .shared_task import SharedTask

WATCH_EVERY_S: Final = 0.25
"""The pause between two checks for the clients that watch the health."""


class Report(NamedTuple):
    """The response to a probe."""

    is_healthy: bool
    content_type: str
    body: bytes


Query = Mapping[str, list[str]]
Probe = Callable[[Query], Awaitable[Report]]
Check = Callable[[], Awaitable[str | None]]
"""A health check, which returns or raises the problem that it finds, and otherwise returns None."""


class Probes:
    """Answers health checks.

    by_path: the probes over HTTP.
    """

    def __init__(self, node: Node[Any, Any, Any, Any], readiness: Readiness, keys: Keys) -> None:
        self._node, self._readiness, self._keys = node, readiness, keys
        self._change: SharedTask | None = None
        # The liveness probe passes while a member is still catching up, because a restart would only delay that member.
        live: dict[str, Check] = {"serializable_read": self._check_running}
        ready: dict[str, Check] = {
            "data_corruption": self._check_state,
            "linearizable_read": readiness.catch_up,
            "serializable_read": self._check_serving,
            "non_learner": self._check_voter,
        }
        self.by_path: Final[dict[str, Probe]] = {"/health": self._health}
        for path, checks in ("/livez", live), ("/readyz", ready):
            self.by_path[path] = partial(_run_checks, checks)
            for name, check in checks.items():
                self.by_path[f"{path}/{name}"] = partial(_run_checks, {name: check})

    def close(self) -> None:
        """Stop checking."""
        if self._change is not None:
            self._change.task.cancel()

    # -- HTTP

    async def _health(self, query: Query) -> Report:
        problem = await _problem_of(partial(self._check_health, query))
        content = {"health": "false" if problem else "true", "reason": problem or ""}
        return Report(not problem, "application/json", msgspec.json.encode(content))

    async def _check_health(self, query: Query) -> str | None:
        await self._check_running()
        alarms = {"CORRUPT": self._node.has_diverged, "NOSPACE": self._keys.is_full}
        for alarm, is_active in alarms.items():
            if is_active and alarm not in query.get("exclude", ()):
                return f"ALARM {alarm}"
        if query.get("serializable") == ["true"]:
            return None
        problem = await _problem_of(self._readiness.catch_up)
        return "RAFT NO LEADER" if problem and not self._readiness.has_leader else problem

    async def _check_running(self) -> None:
        self._node.status()

    async def _check_state(self) -> str | None:
        return "alarm activated: CORRUPT" if self._node.has_diverged else None

    async def _check_serving(self) -> str | None:
        return None if self._readiness.is_serving else "the member has not caught up, or no longer serves"

    async def _check_voter(self) -> str | None:
        return "not supported for learner" if self._node.status().member in ("learner", "joining") else None

    # -- gRPC

    async def serving_status(self, request: bytes, *, follow: bool) -> AsyncGenerator[bytes]:
        """Yield the encoded status of the server for gRPC's health service, and with `follow` also each change."""
        if decode(HealthCheckRequest, request).service:
            if not follow:
                raise EtcdError(Code.NOT_FOUND, "unknown service")
            yield encode(HealthCheckResponse(ServingStatus.SERVICE_UNKNOWN))
            # Wait forever, because gRPC's health protocol keeps the watch of an unknown service open.
            await asyncio.Event().wait()
        yield encode(HealthCheckResponse(status := self._status()))
        while follow:
            while self._status() == status:
                await self._next_change()
            yield encode(HealthCheckResponse(status := self._status()))

    def _status(self) -> ServingStatus:
        return ServingStatus.SERVING if self._readiness.is_serving else ServingStatus.NOT_SERVING

    def _next_change(self) -> Awaitable[None]:
        """Wait until the serving status changes. All clients share one polling task, so idle ones cost no time."""

        async def poll(status: ServingStatus) -> None:
            while True:
                await asyncio.sleep(WATCH_EVERY_S)
                if self._status() != status:
                    return

        if self._change is None or self._change.task.done():
            self._change = SharedTask(poll(self._status()))
        return self._change.wait()


async def _problem_of(check: Check) -> str | None:
    try:
        return await check()
    except (RaftError, EtcdError) as error:
        return refusal_of(error).text


async def _run_checks(checks: Mapping[str, Check], query: Query) -> Report:
    excluded = query.get("exclude", ())
    problems = {name: await _problem_of(check) for name, check in checks.items() if name not in excluded}
    text = "".join(
        f"[-]{name} failed: {why}\n" if why else f"[+]{name} ok\n" for name, why in problems.items()
    )
    is_healthy = not any(problems.values())
    if is_healthy:
        text = f"{text}ok\n" if "verbose" in query else "ok\n"
    return Report(is_healthy, "text/plain; charset=utf-8", text.encode())
