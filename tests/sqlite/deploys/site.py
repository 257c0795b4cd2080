"""`Site`: three simulated hosts under a hold, each with a node and a caller of the same release."""

from collections import Counter
from itertools import count

from tests.sqlite.deploys.edits import migration, release
from totora import Client, ConfigurationError, RaftError, Settings
from totora.sim import Host, World


def run(scenario, *, seed=1, size=3, hold=True, **settings):
    """Return the result of `scenario(site)`."""

    async def main(world):
        site = Site(world)
        try:
            return await scenario(site)
        finally:
            await site.stop_callers()
            await world.stop_all()

    return World(seed, size=size, settings=Settings(hold=hold, segment_bytes=1 << 20, **settings)).run(main)


class Site:
    """Restarts hosts with other releases, and notes what the callers see.

    problems: each failed request and each wrong result.
    """

    def __init__(self, world):
        self.world = world
        self.problems, self.requests = [], 0
        self._acknowledged, self._callers, self._releases = {}, {}, {}
        self._names = (f"request {number}" for number in count())

    # -- nodes

    async def start(self, module):
        for id in self.world.nodes:
            await self._start_node(id, module)
        await self.world.elected()
        await self.world.sleep(0.5)

    async def _start_node(self, id, module):
        self.world.machine = module.Store
        await self.world.hosts[id].start()
        self._releases[id] = module

    async def restart(self, id, module, *, kills=False):
        """Restart a host. If its node refuses the release, start the former one again and raise that error."""
        has_caller = await self._stop_caller(id)
        self.world.hosts[id].kill() if kills else await self.world.hosts[id].stop()
        await self.world.sleep(0.5)
        try:
            await self._start_node(id, module)
        except ConfigurationError:
            await self._start_node(id, self._releases[id])
            raise
        finally:
            await self.world.elected()
            if has_caller:
                self.start_caller(id, self._releases[id])
            await self.world.sleep(0.6)

    async def deploy(self, module, leader_position=-1, *, kills=False, pause_s=0):
        """Restart one host after the other. leader_position: how many others restart before the leader."""
        leader = (await self.world.elected()).id
        order = [id for id in self.world.nodes if id != leader]
        order.insert(leader_position % len(self.world.nodes), leader)
        for id in order:
            await self.restart(id, module, kills=kills)
            await self.world.sleep(pause_s)

    async def join(self, module):
        """Start a fourth host with an empty directory, and add it. Returns whether it has become a voter."""
        world, leader = self.world, await self.world.elected()
        world.addresses[4] = "host-4", world.addresses[1][1]
        world.hosts[4] = world.hosts.get(4) or Host(world, 4)
        world.hosts[4].joins = True
        await self._start_node(4, module)
        try:
            await leader.running.members.add(4, world.addresses[4], timeout_s=5)
        except RaftError:
            await world.hosts[4].stop()
            await leader.running.members.remove(4, timeout_s=5)
            return False
        return True

    async def lead(self, id):
        if (leader := await self.world.elected()).id != id:
            await leader.running.transfer(id)
        await self.world.sleep(0.5)

    async def finalize(self):
        _, client = self.client(self._releases[1])
        async with client:
            await client.finalize(timeout_s=30)
        await self.world.sleep(0.5)

    # -- callers

    def client(self, module, first=1):
        ports, store = self.world.client_ports(self.world.fork()), module.Store()
        nodes = dict(sorted(self.world.addresses.items(), key=lambda item: item[0] != first))
        return store, Client(nodes, machine=store, ports=lambda: ports)

    async def outcome(self, module, call, first=1):
        """Return the result of `call(store)` in a new client of this release, or its error."""
        store, client = self.client(module, first)
        try:
            async with client:
                return await call(store)
        except RaftError as error:
            return error

    def start_caller(self, id, module):
        self._callers[id] = self.world.task(self._call(id, module))

    async def _call(self, id, module):
        store, client = self.client(module, id)
        async with client:
            while id in self._callers:
                self.requests += 1
                try:
                    await module.request(store, next(self._names), self._acknowledged)
                except (AssertionError, RaftError) as error:
                    self.problems.append(repr(error))
                await self.world.sleep(0.5)

    async def _stop_caller(self, id):
        if (caller := self._callers.pop(id, None)) is not None:
            await caller
        return caller is not None

    async def stop_callers(self):
        for id in list(self._callers):
            await self._stop_caller(id)

    async def check(self):
        """Assert that no request has failed, and that each acknowledged booking is stored once."""
        expected = dict(self._acknowledged)
        rows = await self.outcome(self._releases[1], lambda store: store.rows())
        assert expected
        assert not self.problems, Counter(self.problems)
        assert expected.items() <= set(rows)
        assert len(dict(rows)) == len(rows)


async def deploy_and_go_back(site, first, edits, positions, *, has_old_worker=True, **how):
    """Deploy these edits as the guide says, and take their code back, while callers of both releases go on.

    first: the replacements that give the first release.
    positions: the place of the leader among the restarts, for the deploy and for the way back.
    has_old_worker: a caller of the first release, on none of the hosts, runs all the time.
    how: the options of `Site.deploy`.
    """
    await site.start(release(*first))
    for id in (0, *site.world.nodes)[not has_old_worker :]:
        site.start_caller(id, release(*first))
    await site.world.sleep(0.5)
    if script := "; ".join(each.script for each in edits if each.script):
        first = (*first, migration(2, script))
        await site.deploy(release(*first), positions[0], **how)
        await site.finalize()
    new = release(*first, *(pair for each in edits for pair in each.replacements))
    for module, position in zip((new, release(*first)), positions, strict=True):
        await site.deploy(module, position, **how)
        await site.check()
