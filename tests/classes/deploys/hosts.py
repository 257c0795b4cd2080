"""Simulated hosts and workers, each with any release. Only this module starts nodes and clients."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from dataclasses import replace
from functools import partial

from totora import Client, ConfigurationError, DecodeFailed, RaftError, Settings
from totora.machines import Objects
from totora.sim import Host, World
from totora.sim.env.disk import MemoryDisk

try:
    from totora.offline import restoring
    from totora.offline.backup import BackupWriter, open_backup
    from totora.offline.download import back_up
except ModuleNotFoundError:  # This also runs with release 0.7.0.
    from totora.aio.remote.backup import back_up
    from totora.storage import restoring
    from totora.storage.backup import BackupWriter, open_backup

# Heartbeats are rare, because they would take most of the processor time.
SETTINGS = Settings(
    segment_bytes=64 << 10, heartbeat_s=2, election_min_s=5, election_max_s=7, request_timeout_s=30
)


async def _events(events, last_position):
    """All events. One that is missing makes the listener wait, and the model then reports it."""
    found, position, stream = [], 0, events.listen(after=0)
    with suppress(TimeoutError):
        async with asyncio.timeout(SETTINGS.request_timeout_s):
            while position < last_position:
                event = await anext(stream)
                position = event.position
                found.append(event.value)
    return found


class Hosts:
    """members: the IDs of the nodes. processes: the objects of each node, from its last start."""

    def __init__(self, plan, load):
        self.world = World(
            plan.seed, size=plan.size, settings=replace(SETTINGS, hold=plan.holds), limit_s=5_000
        )
        self.load = load
        self.members = list(self.world.hosts)
        self.processes, self._workers = {}, {}

    def __getitem__(self, id):
        return self.world.hosts[id]

    def program(self, id):
        return self.processes[id].program

    def running(self):
        return [id for id in self.members if self[id].up]

    def leader(self):
        return next((id for id in self.members if self[id].role == "leader"), None)

    def any_node(self):
        return self[self.leader() or self.running()[0]].running

    def version(self):
        return self.any_node().status().upgrade.version_in_force

    def last_error(self):
        return next(
            (fields["cause"] for *_, event, fields in reversed(self.world.log) if event == "failed"), None
        )

    def new_host(self):
        id = len(self.world.hosts) + 1
        self.world.addresses[id] = f"host-{id}", self.world.addresses[1][1]
        self.world.hosts[id] = Host(self.world, id)
        return id

    async def set_members(self, members):
        self.members = members
        self.world.nodes = {id: self.world.addresses[id] for id in members}
        await self.stop_workers()

    async def start(self, id, program):
        """Returns why the release is refused, or None."""
        # The simulator ends the run when a node stops, unless it expects a fault. Here that may be a refusal.
        self[id].fail_next("no operation")
        try:
            process = self.load(program)
            machine = Objects(process.service)
            self.world.machine = [machine].pop
            machine.bind(await self[id].start())
        except ConfigurationError as error:
            return str(error)
        self.processes[id] = process
        return None

    async def until(self, condition, within_s=40):
        """Returns whether the condition became true."""
        waited_s = 0
        while not condition():
            if waited_s > within_s:
                return False
            await self.world.sleep(step_s := min(0.05 + waited_s, 2))
            waited_s += step_s
        return True

    async def catch_up(self):
        """Wait until the running members have a leader, and have applied its log."""

        def is_done():
            if (leader := self.leader()) is None:
                return False
            found = {id: self[id].running.status() for id in self.running()}
            return all(
                each.leader == leader
                and each.applied_index == found[leader].last_index
                and not each.verifying
                for each in found.values()
            )

        await self.world.sleep(0.3)
        return await self.until(is_done)

    def _client(self, objects=None):
        ports = self.world.client_ports(self.world.fork())
        return Client(self.world.nodes, objects=objects, settings=SETTINGS, ports=lambda: ports)

    async def worker(self, program):
        """A client, which stays connected during later steps."""
        if program.number not in self._workers:
            process = self.load(program)
            client = self._client(process.service)
            await client.start()
            self._workers[program.number] = client, process
        return self._workers[program.number][1]

    async def stop_workers(self):
        while self._workers:
            await self._workers.popitem()[1][0].stop()

    async def finalize(self):
        async with self._client() as client:
            await client.finalize(timeout_s=40)

    async def snapshot(self, id):
        with suppress(RaftError):
            await self[id].running.snapshot()

    async def restored_host(self, source):
        """A new host, whose disk is restored from a backup of a node."""
        world, folder, id = self.world, MemoryDisk(), self.new_host()
        ports = world.client_ports(world.fork())
        await back_up([world.addresses[source]], ports, partial(BackupWriter, folder, "backup"), 30)
        with open_backup(folder, "backup") as backup:
            plan = restoring.plan(backup, id, world.addresses[id])
            restoring.restore(
                backup, plan, self[id].disk, world.fork(), SETTINGS.segment_bytes, ports.clock.wall_ns()
            )
        self[id].joins = False
        return id

    async def view(self, id):
        """All that a node answers. Raises RaftError if it refuses. "error": it answers from data that it cannot read."""
        process = self.processes[id]
        view = json.loads(await process.shop.view())
        if "error" in view:
            return view
        values = view["values"]
        for key in values:
            if key.startswith("calls"):
                values[key] = {number: json.loads(text) for number, text in values[key].items()}
        if view["release"] != process.program.number:
            return view
        for slot in process.program.of("Shop", "Service"):
            try:
                if slot.kind == "events":
                    events = await _events(getattr(process.shop, slot.name), view["events"][slot.id])
                    values[slot.id] = process.plain(dict(enumerate(events)))
                elif slot.kind == "Notes":
                    values[slot.id] = process.plain(
                        await getattr(process.objects[slot.id], f"all_{slot.id}")()
                    )
                elif slot.owner == "Service" and slot.added <= view["version"]:
                    items = [each async for each in process.objects[slot.id].items()]
                    if slot.kind == "Queue":
                        items = enumerate(job for _, job in sorted(items))
                    values[slot.id] = process.plain(
                        {n: n for n in items} if slot.kind == "Set" else dict(items)
                    )
            except DecodeFailed as error:
                if slot.kind != "Dict":  # A caller may put a value of any release there.
                    view["waiting jobs" if slot.kind == "Queue" else "error"] = f"{slot.id}: {error!r}"
        return view
