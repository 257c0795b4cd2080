"""No write fails while all links are impaired: a table of transports, sizes, callers, networks and events."""

import pytest

from tests.raft.node.simulated.networks import NETWORKS, Blobs, Writer, impair, run, started

pytestmark = pytest.mark.slow

BURSTS = {10: 500, 1_000: 200, 44_000: 12}
"""The number of entries of each size in a burst. The narrow network needs less than their timeout for them."""


async def restart(world, writer, host):
    """Start a stopped host, and write until it has everything that it has missed."""
    missed = len(writer.written)
    async with writer.writing():
        await host.start()
        await world.until(lambda: len(host.machine.parts) > missed, within_s=20)


async def burst(world, writer, caller, others):
    await writer.write(BURSTS[writer.size_bytes])


async def catch_up(world, writer, caller, others):
    await others[-1].stop()
    await burst(world, writer, caller, others)
    await restart(world, writer, others[-1])


async def snapshot(world, writer, caller, others):
    await others[-1].stop()
    await burst(world, writer, caller, others)
    for _ in range(4):
        await writer.write(BURSTS[writer.size_bytes] // 4)
        await world.leader().running.snapshot()
    await restart(world, writer, others[-1])
    assert any(event == "snapshot_installed" for _, _, event, _ in world.log)


async def rolling_restart(world, writer, caller, others):
    for host in *others, caller:
        if host is caller:
            writer.caller = others[0].running
        await host.stop()
        for _ in range(8):
            await writer.write()
        await restart(world, writer, host)


@pytest.mark.parametrize("event", [burst, catch_up, snapshot, rolling_restart])
@pytest.mark.parametrize("network", NETWORKS)
@pytest.mark.parametrize("at", ["leader", "follower"])
@pytest.mark.parametrize("size_bytes", BURSTS)
@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_writes_continue(transport, size_bytes, at, network, event):
    async def scenario(world):
        impair(world, **NETWORKS[network])
        others = list(await started(world))
        caller = others.pop(0 if at == "leader" else 1)
        writer = Writer(world, caller.running, size_bytes)
        await event(world, writer, caller, others)
        await writer.write()
        expected = [b"first", *writer.written]
        await world.until(
            lambda: all(host.machine.parts == expected for host in world.hosts.values()), within_s=10
        )

    run(scenario, transport, Blobs)
