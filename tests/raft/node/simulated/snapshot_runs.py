"""Simulated runs in which nodes take snapshots."""

from collections.abc import Awaitable, Callable
from typing import Any

from totora import Settings
from totora.sim.workloads.key_value import Command, KeyValue, Put
from totora.sim.world import Host, World

SETTINGS = Settings(segment_bytes=8 << 10, snapshot_bytes=8 << 10)
VALUE = "x" * 500


def play[R](scenario: Callable[[World], Awaitable[R]], settings: Settings = SETTINGS, **options: Any) -> R:
    chosen: dict[str, Any] = {"machine": KeyValue, "entry_type": Command, "settings": settings, **options}
    return World(1, **chosen).run(scenario)


async def fill(world: World, times: int = 60, keys: int = 5) -> None:
    """Overwrite a few keys, so that the log grows but the state does not."""
    leader = await world.until(world.leader)
    for number in range(times):
        await leader.running.apply(Put(f"key {number % keys}", f"{number} {VALUE}"))


def events(world: World, host: Host, name: str) -> list[dict[str, Any]]:
    return [fields for _, _, event, fields in world.log if event == name and fields["node"] == host.id]


async def settled(world: World) -> None:
    """Wait until all nodes have applied the same entries and no write is in progress."""
    last = max(host.running.status().commit_index for host in world.hosts.values() if host.up)
    await world.until(
        lambda: all(h.running.status().applied_index >= last for h in world.hosts.values() if h.up)
    )
    await world.sleep(1)
