"""Random loads that a simulated cluster can serve, except during one to three disturbances."""

import random
from contextlib import suppress

from tests.promises.offering import Case, Trial
from totora import RaftError, Settings
from totora.sim.world import CLIENT_HOST

DISTURBANCES = (
    "burst",
    "surge",
    "slow",
    "slow",
    "kill",
    "freeze",
    "isolate",
    "distance",
    "syncs",
    "narrow",
    "large",
    "snapshot",
)

ENTRY_BYTES = 10_000
"""The mean size of a call to a log. Such a call executes nothing, so its cost is its time on a narrow link."""


class Load:
    """A steady stream of calls or a fixed number of workers, and their disturbances. It depends only on the seed.

    Each stream and each disturbance has its own random generator, so that two runs make the same calls even if the
    cluster answers differently.

    fitting: the number of calls that the cluster serves in one timeout.
    share: the part of the possible rate that the steady stream uses.
    acknowledged: the names of the calls that have succeeded, except those of workers.
    worker_count: the number of successful calls of workers. They begin when earlier ones end, so they cannot be paired.
    """

    def __init__(self, seed):
        self.seed = seed
        self._chance = chance = random.Random(seed)
        kind = chance.choice(["log", "log", "memory", "stored", "stored", "stored", "methods"])
        self.timeout_s = chance.choice([2, 3, 5])
        self.fitting = chance.choice([12, 20, 30])
        self.cost_s = self.timeout_s / self.fitting
        place = chance.choice(["client", "client", "leader", "follower"])
        self.case = Case(
            kind,
            place,
            senders=chance.choice([1, 1, 3]) if place == "client" else 1,
            trip_ms=chance.choice([1, 1, 50, 200]),
            sync_ms=chance.choice([2, 2, 50]),
            bytes_per_s=round(1.1 * ENTRY_BYTES / self.cost_s) if kind == "log" else None,
        )
        self.share = chance.uniform(0.2, 0.85)
        self.workers = round(self.fitting * chance.uniform(0.6, 0.95)) if chance.random() < 0.25 else 0
        self.has_mixed_timeouts = chance.random() < 0.4
        self.has_mixed_costs = chance.random() < 0.4
        self.has_proposals = kind in ("memory", "stored") and chance.random() < 0.2
        self.acknowledged, self.worker_count = set(), 0
        settings = Settings(segment_bytes=1 << 18)
        self._trial = Trial(self.case, seed=seed, settings=settings, knows_all_nodes=True)
        self._world, self._began_s, self._calls = self._trial.world, 0, {}

    def play(self):
        """Play the load once, and return it with its results."""
        self._trial.run(self._scenario)
        self.acknowledged = {name for name, task in self._calls.items() if task.result() == "acknowledged"}
        return self

    async def _scenario(self, trial):
        for sender in range(self.case.senders):
            await self._call(f"first {sender}", sender, 60, 0.02)
        self._began_s, end_s = trial.now_s, 8 * self.timeout_s
        parts = [self._work(worker, end_s) for worker in range(self.workers)]
        parts.append(self._stream("steady", 0.03 if self.workers else self.share, 0, end_s))
        for number, kind in enumerate(self._chance.sample(DISTURBANCES, self._chance.choice([1, 2, 2, 3]))):
            at_s = round(self._chance.uniform(0.5, 3) * self.timeout_s, 2)
            parts.append(self._disturb(f"{kind}{number}", kind, at_s))
        for task in [self._world.task(part) for part in parts]:
            await task

    # -- calls

    def _call(self, name, sender, timeout_s, weight, *, is_proposal=False, size_bytes=0):
        """Begin a call that costs `weight` times the mean, and return its task. The calls of workers have no name."""
        size_bytes = size_bytes or (round(ENTRY_BYTES * weight) if self.case.kind == "log" else 0)
        task = self._trial.call(
            timeout_s,
            cost_ms=weight * self.cost_s * 1_000,
            sender=sender,
            picture=random.Random(1).randbytes(size_bytes),
            is_proposal=is_proposal,
        )
        if name is not None:
            self._calls[name] = task
        return task

    def _random_call(self, name, sender, chance):
        timeout_s = self.timeout_s * (chance.choice([0.2, 1, 1, 1, 1, 4]) if self.has_mixed_timeouts else 1)
        weight = chance.choice([0.02, 0.02, 0.96, 3]) if self.has_mixed_costs else 1
        self._call(name, sender, timeout_s, weight, is_proposal=self.has_proposals and chance.random() < 0.3)

    async def _until(self, at_s):
        if (wait_s := self._began_s + at_s - self._trial.now_s) > 0:
            await self._world.sleep(wait_s)

    async def _stream(self, name, share, at_s, end_s):
        chance, number = random.Random(f"{self.seed} {name}"), 0
        while (at_s := at_s + chance.expovariate(share / self.cost_s)) < end_s:
            await self._until(at_s)
            number += 1
            self._random_call(f"{name} {number}", number, chance)

    async def _work(self, worker, end_s):
        await self._until(worker * self.cost_s / 2)
        while (at_s := self._trial.now_s - self._began_s) < end_s:
            if await self._call(None, worker, self.timeout_s, 1) == "acknowledged":
                self.worker_count += 1
            await self._until(at_s + self.cost_s)

    # -- disturbances

    async def _disturb(self, name, kind, at_s):
        chance = random.Random(f"{self.seed} {name}")
        lasts_s = chance.uniform(0.3, 1.5) * self.timeout_s
        await self._until(at_s)
        if kind == "burst":
            gap_s = chance.choice([0, 0.004])
            for number in range(round(self.fitting * chance.uniform(0.5, 2))):
                self._random_call(f"{name} {number}", 0, chance)
                await self._until(at_s + number * gap_s)
        elif kind == "surge":
            await self._stream(name, chance.uniform(1.5, 4), at_s, at_s + lasts_s / 2)
        elif kind == "slow":
            count = chance.choice([1, 2, 4])
            for number in range(count):
                self._call(f"{name} {number}", 0, 60, lasts_s / self.cost_s / count)
                await self._world.sleep(chance.uniform(0, 0.5))
        elif kind == "large":
            self._call(name, 0, 60, 1, size_bytes=round(ENTRY_BYTES * lasts_s / self.cost_s))
        else:
            await self._disturb_cluster(kind, lasts_s, chance)

    async def _disturb_cluster(self, kind, lasts_s, chance):
        trial, world, case = self._trial, self._world, self.case
        other = next(host for host in world.hosts.values() if host not in (trial.leader, trial.host))
        if kind == "kill":  # A node that sends the calls must stay alive.
            (other if case.place == "leader" else trial.leader).kill()
        elif kind == "freeze" and other.up:
            other.pause()
            await world.sleep(lasts_s)
            other.resume()
        elif kind == "isolate":
            world.isolate(trial.host.id)
            await world.sleep(lasts_s)
            world.heal()
            trial.set_links(case.trip_ms, case.bytes_per_s)
        elif kind == "distance":
            self._move_senders_away(chance.uniform(0.1, 0.7) * self.timeout_s * 1_000)
        elif kind == "syncs":
            for sync_ms in chance.uniform(100, 800), case.sync_ms:
                for host in world.hosts.values():
                    host.writer.delay_ns = (round(sync_ms * 1e6),) * 2
                await world.sleep(lasts_s)
        elif kind == "narrow" and case.bytes_per_s:
            trial.set_links(case.trip_ms, case.bytes_per_s // 3)
            await world.sleep(lasts_s)
            trial.set_links(case.trip_ms, case.bytes_per_s)
        elif kind == "snapshot" and case.kind == "memory" and trial.host.up:
            with suppress(RaftError):  # Another disturbance may kill this node meanwhile.
                await trial.host.running.snapshot()

    def _move_senders_away(self, trip_ms):
        """Lengthen the round trip for the rest of the run. Nodes stay close enough to keep their leader."""
        if self.case.place != "client":
            self._trial.set_links(min(400, trip_ms / 3), self.case.bytes_per_s)
        for host in self._world.hosts.values():
            for ends in (CLIENT_HOST, host.name), (host.name, CLIENT_HOST):
                self._world.network.set_distance(*ends, round(trip_ms * 5e5))
