"""Clients on separate machines of a simulated world."""

from dataclasses import replace

from totora import Client, NodeId
from totora.sim.env.clock import VirtualClock
from totora.sim.env.gate import Gate
from totora.sim.world import World


def client_of(world: World, *ids: int) -> Client[str]:
    """Return a client on a separate machine that knows these nodes."""
    return Client(
        {id: world.addresses[id] for id in ids},
        entry_type=str,
        settings=world.settings,
        ports=lambda: world.hosts[1]._ports(Gate()),
    )


def client_elsewhere(world: World, *ids: NodeId, objects=None) -> Client[str]:
    """Return a client on a separate machine, which partitions between nodes do not affect."""
    gate = Gate()
    ports = replace(
        world.hosts[1]._ports(gate),
        network=world.network.port("elsewhere", gate),
        clock=VirtualClock(world.loop, gate),
    )
    nodes = {id: world.addresses[id] for id in ids or world.nodes}
    contents = {"entry_type": str} if objects is None else {"objects": objects}
    return Client(nodes, settings=world.settings, ports=lambda: ports, **contents)
