"""After connections between nodes were reset, no request waits for its timeout: it ends soon after they are replaced."""

import asyncio
import errno
from itertools import cycle

import pytest

from tests.machinery import probe
from totora import Client, Settings
from totora.classes.objects import Objects
from totora.errors import TransferFailed
from totora.objects import Counter
from totora.raft.core.messages import RequestRead
from totora.sim.env.network import RETRANSMIT_NS
from totora.sim.world import PORT, World

TIMEOUT_S = 600
HOP_NS = 5_000_000
MOMENTS_S = [(hops + 0.5) * HOP_NS / 1e9 for hops in range(6)]
"""Each message of a request is in transit at one of these times."""


class Scene:
    """A leader, and a follower that gets calls from its own process and from a client.

    waiting: the host for which the first packet with the answer to each handshake is lost.
    """

    def __init__(self, world):
        self.world = world
        self.counter, self.client_counter = Counter(), Counter()
        self.leases_s = cycle((0.1, None))
        self.waiting = None
        self._streams = {}
        world.network.tap = self._written

    def find_roles(self, leader):
        # A transfer without a target chooses the lower ID, and may rightly fail if the connection to that node is reset.
        self.leader = self.world.hosts[leader.id]
        self.third, self.follower = (host for id, host in sorted(self.world.hosts.items()) if id != leader.id)
        self.node = self.follower.running
        Objects([self.counter]).bind(self.node)

    def _written(self, stream, data):
        is_answer = stream not in self._streams and not stream.peer.endswith(f":{PORT}")
        self._streams.setdefault(stream, data)
        is_lost = is_answer and self.waiting is not None and stream.peer_host == self.waiting.name
        if "client" not in (stream.host, stream.peer_host):
            self.world.network.set_distance(stream.host, stream.peer_host, HOP_NS + is_lost * RETRANSMIT_NS)

    def time_out(self, host, other):
        """Only the node that has opened the connections notices their end."""
        for stream in list(self._streams):
            if (stream.host, stream.peer) == (host.name, f"{other.name}:{PORT}"):
                stream.fail(errno.ETIMEDOUT, "timed out")

    def stream(self, host, other, role):
        """The end at `host` of its latest connection of this role to `other`."""
        address = f"{other.name}:{PORT}"
        return [
            stream
            for stream, hello in self._streams.items()
            if (stream.host, stream.peer) == (host.name, address) and role.encode() in hello
        ][-1]

    def link_events(self, host):
        logged = ((event, fields) for _, _, event, fields in self.world.log if event.startswith("link_"))
        return [event for event, fields in logged if fields["node"] == host.id]


async def refused_transfer(scene):
    with pytest.raises(TransferFailed, match="no voter"):
        await scene.node.transfer(9, timeout_s=TIMEOUT_S)


REQUESTS = {
    "read index": lambda scene: scene.node.read_index(timeout_s=TIMEOUT_S),
    "query": lambda scene: scene.counter.get.using(timeout_s=TIMEOUT_S)(),
    "command": lambda scene: scene.counter.add.using(timeout_s=TIMEOUT_S)(),
    "query of a client": lambda scene: scene.client_counter.get.using(timeout_s=TIMEOUT_S)(),
    "command of a client": lambda scene: scene.client_counter.add.using(timeout_s=TIMEOUT_S)(),
    "change": lambda scene: scene.node.members.lease(next(scene.leases_s), timeout_s=TIMEOUT_S),
    "transfer": refused_transfer,
}

RESETS = {
    "both ends": lambda scene: scene.world.network.reset(scene.leader.name, scene.follower.name),
    "at the leader": lambda scene: scene.time_out(scene.leader, scene.follower),
    "at the follower": lambda scene: scene.time_out(scene.follower, scene.leader),
}


def run(scenario):
    async def main(world):
        scene = Scene(world)
        await world.start_all()
        scene.find_roles(await world.elected())
        nodes, ports = {scene.follower.id: scene.follower.address}, world.client_ports(world.fork())
        async with Client(nodes, objects=[scene.client_counter], ports=lambda: ports):
            await scene.client_counter.get()
            await scenario(scene)

    # An election would repeat all requests, and so hide a lost one.
    settings = Settings(
        election_min_s=5,
        election_max_s=10,
        heartbeat_s=0.5,
        request_timeout_s=TIMEOUT_S,
        segment_bytes=64 << 10,
    )
    World(1, size=3, machine=lambda: Objects([Counter()]), settings=settings).run(main)


async def outcome_despite(reset, scene, request, moment_s):
    future = asyncio.ensure_future(request)
    await scene.world.sleep(moment_s)
    RESETS[reset](scene)
    await scene.world.sleep(0.5)
    await scene.world.until(future.done, within_s=3, step_s=0.1)
    return await future


@pytest.mark.slow
@pytest.mark.parametrize("third_node", ["up", "down"])
@pytest.mark.parametrize("reset", RESETS)
@pytest.mark.parametrize("kind", REQUESTS)
def test_request_ends_soon_after_a_reset(kind, reset, third_node):
    """Either node may be the last whose connections are ready. Without the third node, each commit needs the follower."""

    async def scenario(scene):
        if third_node == "down":
            scene.third.kill()
        for host in scene.leader, scene.follower:
            scene.waiting = host
            for moment_s in MOMENTS_S:
                await outcome_despite(reset, scene, REQUESTS[kind](scene), moment_s)
        assert await scene.counter.get() == (2 * len(MOMENTS_S) if "command" in kind else 0)

    run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("reset", RESETS)
@pytest.mark.parametrize("moment_s", MOMENTS_S[:3])
@pytest.mark.parametrize("is_named", [True, False])
def test_repeated_transfer_reports_its_success(is_named, moment_s, reset):
    """The former leader refuses the second copy, and the follower may get that answer before it hears the new leader."""

    async def scenario(scene):
        scene.world.network.hold(scene.third.name, scene.follower.name)
        scene.world.loop.call_later_ns(400_000_000, scene.world.heal)
        request = scene.node.transfer(scene.third.id if is_named else None, timeout_s=TIMEOUT_S)
        term = scene.node.status().term
        leader_id = await outcome_despite(reset, scene, request, moment_s)
        assert leader_id == scene.world.leader().id == scene.third.id
        assert scene.node.status().term == term + 1

    run(scenario)


@pytest.mark.slow
def test_messages_that_wait_for_a_handshake_are_limited(monkeypatch):
    async def scenario(scene):
        monkeypatch.setattr("totora.raft.links.streams.BUFFERED_BYTES_MAX", 1_000)
        scene.waiting, links = scene.leader, probe.links(scene.leader.running)
        scene.time_out(scene.leader, scene.follower)
        await scene.world.sleep(0.1)
        taken = [links.send(scene.follower.id, RequestRead(number, False)) for number in range(1_000)]
        assert taken[0]
        assert not taken[-1]
        monkeypatch.undo()
        await scene.node.read_index(timeout_s=3)

    run(scenario)


@pytest.mark.parametrize("noticed_by", ["both", "the opener"])
@pytest.mark.parametrize("role", ["control", "bulk"])
def test_both_nodes_report_a_replaced_connection_as_a_new_link(role, noticed_by):
    """Each of them may wait for an answer that was in it, for example for a chunk of a snapshot."""

    async def scenario(scene):
        for host, other in (scene.leader, scene.follower), (scene.follower, scene.leader):
            scene.world.log.clear()
            stream = scene.stream(host, other, role)
            for end in (stream, stream.other) if noticed_by == "both" else (stream,):
                end.fail(errno.ECONNRESET, "reset")
            await scene.world.sleep(0.5)
            assert scene.link_events(host) == scene.link_events(other) == ["link_lost", "link_up"]

    run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("role", "is_replaced"), [("control", False), ("control", True), ("bulk", False)])
def test_loss_of_one_inbound_connection_is_noticed(role, is_replaced):
    """The peer does not connect again. An earlier connection that still looks open must not hide the loss."""

    async def scenario(scene):
        if is_replaced:
            scene.stream(scene.third, scene.follower, role).fail(errno.ETIMEDOUT, "timed out")
            await scene.world.sleep(0.5)
        scene.world.log.clear()
        scene.stream(scene.third, scene.follower, role).other.fail(errno.ECONNRESET, "reset")
        assert scene.link_events(scene.follower) == ["link_lost"]

    run(scenario)
